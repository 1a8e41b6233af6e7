// The SDK's view of the cluster. It keeps a link (a reconnecting channel) to each member, tracks
// the member list, and chooses the node for each request.
//
// 1. `open` dials the user's endpoints. Each link gets a `NodeState`, so several of those can stand
//    for the same server until the duplicates are dropped.
// 2. A link completes its handshake. `#onWelcome` rejects a node of another cluster, and drops
//    duplicate links.
// 3. `#adoptMemberList` computes each partition's replicas, and dials the other members.
// 4. `route` picks a connected node for each request.
// 5. `onPong` and `checkForMovedMembers` reread the member list when it may have changed.

import { backoffMs, NO_JITTER } from '../../../core/load/backoff.js';
import { KvError } from '../../../core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../core/limits.js';
import { createPlacement, partitionOf, type Placement } from '../../../core/cluster/placement.js';
import { NO_ADDRESS } from '../../../core/members/addresses.js';
import type { Link, Linker, LinkState, NodePong, Welcome } from '../../../io/messages/link.js';
import type { CancelTimer, Timers } from '../../../io/ports/timers.js';
import { WriteBatching } from '../routing/write-batching.js';
import type { ClusterView, MemberView, RefusedEndpoint } from '../../api/types/options.js';
import { computeCoordinatorOrder } from './coordinator-order.js';
import { NodeState } from '../nodes/node-state.js';
import { findClusterMismatch, findReplacementCluster } from './foreign-nodes.js';
import { computeRouteCost, NON_REPLICA_COST, type RouteRequest } from '../routing/route-cost.js';
import { FAR_NODE_THRESHOLD } from '../tuning.js';

/** How long a node that left the cluster has to respond to the calls in flight. */
const REMOVED_NODE_GRACE_MS = 1_000;
/**
 * The maximum number of links that connect to one endpoint at once. More than one is allowed
 * because a load balancer may pick a frozen node.
 */
const MAX_PENDING_LINKS = 2;
/** The backoff for rereading the member list, in case disconnected members have new addresses. */
const MEMBER_REFRESH_BACKOFF = { baseMs: 2_000, maxMs: 30_000 };
/**
 * The backoff for polling the identity (a random id) of a new cluster that has not yet agreed on
 * one.
 */
const IDENTITY_POLL_BACKOFF = { baseMs: 50, maxMs: 2_000 };

export interface ClusterEvents {
  /** Called when a node of this connection's cluster completes its handshake. */
  onOpen(node: NodeState, welcome: Welcome, roundTripMs: number): void;
  /** Called when a link opens or closes. */
  onChange(): void;
  /** Called when the map switches to a different cluster, before any of its nodes is connected. */
  onReplaced(welcome: Welcome): void;
}

/**
 * Tracks which nodes are connected, which replicate a key, and which should receive a request.
 *
 * The user's endpoints are only entry points: each may be a DNS name for several nodes, a load
 * balancer or a tunnel. In the handshake, a node sends a `Welcome` that lists the members. Each
 * member then gets a *direct* link to its listed address. Until that link opens, any other link
 * that reached the member is used instead.
 *
 * Only a `Welcome` carries the member list and the cluster identity. To learn of changes, the map
 * therefore opens a temporary link to a connected node, reads its `Welcome`, and closes the link.
 */
export class ClusterMap {
  /**
   * Tracks which node receives the writes of this event loop turn, so that they share a message.
   */
  readonly batching: WriteBatching;
  /** The endpoints that the user named. */
  #endpoints: readonly string[] = [];
  /** Endpoints that failed permanently and are not dialed again. */
  #abandonedEndpoints: RefusedEndpoint[] = [];
  #nodes: NodeState[] = [];
  /** Links that were dropped, but are still waiting for responses. */
  readonly #drainingLinks = new Set<Link>();
  /** The `Welcome` with the newest member list. */
  #welcome: Welcome | undefined;
  /**
   * The cluster identity, or '' until a node reports it. From then on, nodes of other clusters are
   * rejected.
   */
  #identity = '';
  /** The members, and the replicas of each partition in order of preference. */
  #placement: Placement | undefined;
  /** For each partition, the order in which to try its replicas for LINEARIZABLE requests. */
  #coordinatorOrder: Placement['preference'] | undefined;
  /** Each member's node, by its index in the placement. Undefined until its first handshake. */
  #byMember: (NodeState | undefined)[] = [];
  #closed = false;
  /** The temporary link that is open only to read a `Welcome`. There is at most one. */
  #refreshLink: Link | undefined;
  /** The number of member list refreshes since all members were last connected. */
  #refreshCount = 0;
  #nextRefreshMs = -Infinity;
  /** When to next try the own addresses of members that are connected only indirectly. */
  #nextDirectDialMs = -Infinity;
  #cancelIdentityPoll: CancelTimer | undefined;
  #identityPollCount = 0;

  constructor(
    private readonly linker: Linker,
    private readonly timers: Timers,
    private readonly events: ClusterEvents,
  ) {
    this.batching = new WriteBatching(timers);
  }

  /** All nodes that this connection keeps a link to. */
  get nodes(): readonly NodeState[] {
    return this.#nodes;
  }

  /** The endpoints that failed permanently or that lead to a different cluster. */
  get refused(): readonly RefusedEndpoint[] {
    const foreign = this.#nodes.flatMap(({ endpoint, failure }) =>
      failure?.code === 'WRONG_CLUSTER'
        ? [{ endpoint, code: failure.code, message: failure.message }]
        : [],
    );
    return [...this.#abandonedEndpoints, ...foreign];
  }

  get identity(): string {
    return this.#identity;
  }

  /** Undefined until the first handshake completes. */
  get welcome(): Welcome | undefined {
    return this.#welcome;
  }

  open(endpoints: readonly string[]): void {
    this.#endpoints = endpoints;
    for (const endpoint of endpoints) this.#ensureLink(endpoint);
  }

  /**
   * The user's endpoints that may lead to a disconnected member, such as a load balancer. Empty
   * while no node is connected, because all endpoints are then dialed anyway.
   */
  get indirectEndpoints(): readonly string[] {
    if (this.#closed || this.#reachesAllMembers || !this.#nodes.some(({ open }) => open)) return [];
    return this.#endpoints.filter(
      (endpoint) => !this.#isMemberAddress(endpoint) && !this.#isAbandoned(endpoint),
    );
  }

  /**
   * Opens one more link to each of the {@link indirectEndpoints}. Only links that reach a new node
   * are kept.
   */
  dialIndirectEndpoints(): void {
    for (const endpoint of this.indirectEndpoints) {
      const pending = this.#nodes.filter((node) => node.endpoint === endpoint && !node.open);
      if (pending.length >= MAX_PENDING_LINKS) this.#drop(pending[0] as NodeState);
      this.#addLink(endpoint);
    }
  }

  /** The ids of a key's replicas, in the order of the preference list. */
  preferenceOf(keyHash: number): readonly string[] {
    const placement = this.#placement;
    const list = placement?.preference[partitionOf(keyHash)] ?? [];
    return list.map((index) => placement?.members[index]?.id ?? '');
  }

  /**
   * Returns the connected node with the lowest routing cost, other than `except`, or undefined if
   * there is none.
   *
   * - The cost is 0 at best. It rises if a node is slow, in another zone, or was already tried.
   * - A replica of the key is preferred, because any other node would have to forward the request.
   * - Among equally good replicas, the first in the preference list wins, which spreads the load.
   *   LINEARIZABLE requests (`sharesCoordinator`) use `#coordinatorOrder` instead.
   * - A batchable write (`batchedBytes` > 0) prefers the node that receives the other writes of
   *   this event loop turn. A small write goes there even if that node is not a replica, to save a
   *   message.
   */
  route(request: RouteRequest, nowMs: number, except?: NodeState): NodeState | undefined {
    let best: NodeState | undefined;
    let bestCost = Infinity;
    const { batchedBytes } = request;
    const lists = request.sharesCoordinator ? this.#coordinatorOrder : this.#placement?.preference;
    const preference = lists?.[partitionOf(request.keyHash)];
    if (preference !== undefined) {
      for (const index of preference) {
        const node = this.#byMember[index];
        if (node?.open !== true || node === except) continue;
        const cost = computeRouteCost(node, request, nowMs);
        // No node can cost less than 0, and only a batchable write has a tie to break.
        if (cost === 0 && batchedBytes === 0) return node;
        const joinsBatch =
          batchedBytes > 0 &&
          cost === bestCost &&
          best !== undefined &&
          this.batching.prefers(node, best);
        if (cost < bestCost || joinsBatch) {
          best = node;
          bestCost = cost;
        }
      }
    }
    // A healthy replica was found. Use it, unless the write can join a batch at no higher cost.
    if (bestCost < NON_REPLICA_COST) {
      const batchNode = this.batching.findJoinableNode(batchedBytes);
      const isAsGood =
        batchNode?.open === true &&
        batchNode !== except &&
        computeRouteCost(batchNode, request, nowMs) <= bestCost;
      return isAsGood ? batchNode : best;
    }
    // No healthy replica is available, so consider all nodes. The key selects the starting node, to
    // spread such requests.
    const nodes = this.#nodes;
    for (let i = 0; i < nodes.length; i++) {
      const node = nodes[(request.keyHash + i) % nodes.length] as NodeState;
      if (!node.open || node === except) continue;
      const cost = NON_REPLICA_COST + computeRouteCost(node, request, nowMs);
      if (cost < bestCost) {
        best = node;
        bestCost = cost;
      }
    }
    return best;
  }

  /** Whether another healthy node is connected. */
  hasOtherHealthyNode(node: NodeState, nowMs: number): boolean {
    return this.#nodes.some((other) => other !== node && other.open && !other.isAvoided(nowMs));
  }

  /** Whether all connected nodes support the feature `name`. */
  allNodesSupport(name: string): boolean {
    return this.#nodes.every(({ open, link }) => !open || link.welcome?.knows?.includes(name));
  }

  /**
   * Handles a node's response to a ping, and rereads the member list if the node has a newer one.
   */
  onPong(node: NodeState, pong: NodePong, roundTripMs: number): void {
    node.quarantined = pong.quarantined;
    const knownVersion = this.#welcome?.placementVersion ?? Infinity;
    if (pong.placementVersion > knownVersion) this.#fetchWelcome(node);
    node.recordRoundTrip(roundTripMs);
    this.#markSlowNodes();
  }

  /** Builds the description of the cluster that the SDK shows to applications. */
  buildView(clockOffsetMs: number): Omit<ClusterView, 'hedgedRequests'> {
    const welcome = this.#welcome;
    if (welcome === undefined || this.#placement === undefined) {
      throw new KvError(
        'INTERNAL',
        'The cluster map was read before any node completed the handshake.',
      );
    }
    return {
      name: welcome.clusterName,
      id: welcome.clusterId,
      identity: this.#identity,
      placementVersion: this.#placement.version,
      replicationFactor: welcome.replicationFactor,
      members: this.#placement.members.map((member, index): MemberView => {
        const node = this.#byMember[index];
        return {
          id: member.id,
          address: member.address,
          zone: member.zone,
          connected: node?.open === true,
          lagging: node?.lagging === true,
          quarantined: node?.quarantined === true,
          ...(node?.roundTripMs === undefined ? {} : { roundTripMs: node.roundTripMs }),
        };
      }),
      refused: this.refused,
      limits: { maxKeyBytes: welcome.maxKeyBytes, maxValueBytes: welcome.maxValueBytes },
      maxDriftMs: welcome.maxDriftMs,
      clockOffsetMs,
    };
  }

  /**
   * Called periodically. Redials members, and rereads the member list with backoff while any member
   * is disconnected, because its address may have changed.
   */
  checkForMovedMembers(nowMs: number): void {
    const isDue = nowMs >= this.#nextDirectDialMs;
    if (isDue) this.#nextDirectDialMs = nowMs + MEMBER_REFRESH_BACKOFF.maxMs;
    this.#linkMembers({ includeIndirect: isDue });
    if (nowMs < this.#nextRefreshMs || this.#refreshLink !== undefined) return;
    if (this.#reachesAllMembers) this.#refreshCount = 0;
    else this.refreshMembers(nowMs);
  }

  /** Fetches a new `Welcome` from a connected node, to refresh the member list and the identity. */
  refreshMembers(nowMs: number): void {
    const open = this.#nodes.filter((node) => node.open);
    const target = open[this.#refreshCount % open.length];
    if (target === undefined) return;
    this.#nextRefreshMs =
      nowMs + backoffMs(MEMBER_REFRESH_BACKOFF, this.#refreshCount++, NO_JITTER);
    this.#fetchWelcome(target);
  }

  #fetchWelcome(target: NodeState): void {
    if (this.#refreshLink !== undefined || this.#closed) return;
    const onState = (state: LinkState): void => {
      if (this.#refreshLink !== link) return;
      this.#refreshLink = undefined;
      void link.close(0);
      if (this.#closed || state.kind === 'closed') return;
      if (findClusterMismatch(state.welcome, this.#welcome, this.#identity) === undefined)
        this.#applyWelcome(state.welcome);
    };
    const link = this.linker.open(target.endpoint, onState, () => this.#identity);
    this.#refreshLink = link;
  }

  /**
   * Closes all links without waiting for calls, because a ping or probe to a frozen node would
   * block that.
   */
  async close(): Promise<void> {
    this.#closed = true;
    this.#cancelIdentityPoll?.();
    void this.#refreshLink?.close(0);
    const links = [...this.#drainingLinks, ...this.#nodes.map(({ link }) => link)];
    await Promise.all(links.map((link) => link.close(0)));
  }

  get #reachesAllMembers(): boolean {
    return this.#byMember.every((node) => node?.open === true);
  }

  #isMemberAddress(endpoint: string): boolean {
    return this.#welcome?.members.some(({ address }) => address === endpoint) === true;
  }

  #isAbandoned(endpoint: string): boolean {
    return this.#abandonedEndpoints.some((refused) => refused.endpoint === endpoint);
  }

  /** Dials the endpoint unless it has a link. `memberId` is the member that is expected there. */
  #ensureLink(endpoint: string, memberId?: string): void {
    if (this.#nodes.some((node) => node.endpoint === endpoint)) return;
    if (endpoint !== NO_ADDRESS && !this.#isAbandoned(endpoint)) this.#addLink(endpoint, memberId);
  }

  #addLink(endpoint: string, memberId?: string): void {
    const node = new NodeState(endpoint, memberId);
    this.#nodes.push(node);
    this.#connect(node);
  }

  /**
   * Opens the node's link. It sends no cluster identity, so that even a node of another cluster
   * completes the handshake and reveals its own.
   */
  #connect(node: NodeState): void {
    const link = this.linker.open(node.endpoint, (state) => {
      if (node.link === link) this.#onState(node, state);
    });
    node.link = link;
  }

  #onState(node: NodeState, state: LinkState): void {
    if (this.#closed || !this.#nodes.includes(node)) return;
    if (state.kind === 'open') {
      this.#onWelcome(node, state.welcome, state.roundTripMs);
    } else {
      node.onClosed(state);
      const { endpoint } = node;
      if (state.fatal)
        this.#abandonedEndpoints.push({ endpoint, code: state.code, message: state.message });
      // Whether another link leads to the same endpoint, or is connected to the expected member.
      const hasOtherLink = this.#nodes.some(
        (other) =>
          other !== node &&
          (other.endpoint === endpoint || (other.open && other.nodeId === node.memberId)),
      );
      if (state.fatal || (hasOtherLink && node.isUnreachable)) this.#drop(node);
      this.#linkMembers({ includeIndirect: false });
    }
    if (this.#welcome !== undefined && !this.#nodes.some(({ open }) => open)) {
      // No node is connected, so redial the user's endpoints. One that was dropped as a duplicate
      // may lead to a different node by now.
      this.open(this.#endpoints);
      const replacement = findReplacementCluster(this.#endpoints, this.#nodes);
      if (replacement !== undefined) this.#changeCluster(replacement);
    }
    this.#pollIdentity();
    this.events.onChange();
  }

  /** Forgets the current cluster, and connects to the one that has replaced it. */
  #changeCluster(welcome: Welcome): void {
    for (const node of this.#nodes) this.#drop(node);
    void this.#refreshLink?.close(0);
    this.#refreshLink = undefined;
    this.#abandonedEndpoints = [];
    this.#identity = welcome.clusterIdentity ?? '';
    this.open(this.#endpoints);
    this.#adoptMemberList(welcome);
    this.events.onReplaced(welcome);
  }

  /**
   * A new cluster accepts connections before it has chosen its identity. This method repeats
   * handshakes, with backoff, in the two cases where the identity is still missing:
   *
   * - This connection's own cluster has reported none. One connected node is asked again.
   * - A node was rejected as foreign, and reported none (`isUnidentified`). Its link is reopened.
   */
  #pollIdentity(): void {
    if (this.#cancelIdentityPoll !== undefined || this.#closed) return;
    const listUnidentified = () => this.#nodes.filter((node) => node.isUnidentified);
    const findNodeToPoll = () =>
      this.#identity === '' ? this.#nodes.find(({ open }) => open) : undefined;
    if (listUnidentified().length === 0 && findNodeToPoll() === undefined) return;
    this.#cancelIdentityPoll = this.timers.after(
      backoffMs(IDENTITY_POLL_BACKOFF, this.#identityPollCount++, NO_JITTER),
      () => {
        this.#cancelIdentityPoll = undefined;
        const connectedNode = findNodeToPoll();
        if (connectedNode !== undefined) this.#fetchWelcome(connectedNode);
        const unidentifiedNodes = listUnidentified();
        for (const node of unidentifiedNodes) {
          void node.link.close(0);
          this.#connect(node);
        }
        // If links were reopened, their `#onState` schedules the next poll.
        if (unidentifiedNodes.length === 0) this.#pollIdentity();
      },
    );
  }

  #onWelcome(node: NodeState, welcome: Welcome, roundTripMs: number): void {
    const mismatch = findClusterMismatch(welcome, this.#welcome, this.#identity);
    if (mismatch !== undefined) {
      const isFirstMismatch = node.foreignWelcome === undefined;
      if (isFirstMismatch) {
        // The cluster may have been replaced. Only connection failures from now on count as
        // evidence that its nodes are gone.
        this.#identityPollCount = 0;
        for (const other of this.#nodes) other.isUnreachable = false;
      }
      node.markForeign(welcome, mismatch.code, `${node.endpoint} ${mismatch.reason}`);
      return;
    }
    const linksToSameNode = this.#nodes.filter(
      (other) => other !== node && (other.nodeId ?? other.memberId) === welcome.nodeId,
    );
    const duplicate = linksToSameNode.find(({ open }) => open);
    // Keep one link per node: the direct one if there is one, and otherwise the older one.
    const keepsOlderLink =
      duplicate !== undefined && (duplicate.isDirect || !node.isAddressOf(welcome));
    if (keepsOlderLink) return this.#drop(node);
    node.onOpened(welcome);
    node.recordRoundTrip(roundTripMs);
    // Drop the node's other links, except one that is still dialing a member's address. Let their
    // calls in flight finish.
    for (const other of linksToSameNode)
      if (other === duplicate || !this.#isMemberAddress(other.endpoint))
        this.#drop(other, MAX_TIMEOUT_MS);
    this.#applyWelcome(welcome);
    this.#markSlowNodes();
    this.events.onOpen(node, welcome, roundTripMs);
  }

  #applyWelcome(welcome: Welcome): void {
    if (this.#identity === '') this.#identity = welcome.clusterIdentity ?? '';
    const currentWelcome = this.#welcome;
    if (currentWelcome === undefined || hasNewerList(welcome, currentWelcome))
      this.#adoptMemberList(welcome);
    else this.#dropStale();
  }

  #adoptMemberList(welcome: Welcome): void {
    this.#welcome = welcome;
    const { members, replicationFactor, placementVersion } = welcome;
    this.#placement = createPlacement(members, replicationFactor, placementVersion);
    this.#coordinatorOrder = computeCoordinatorOrder(this.#placement);
    this.#dropStale();
    this.#linkMembers({ includeIndirect: true });
  }

  /**
   * Dials the address of each disconnected member. A member that is connected through an indirect
   * link may never be reachable at its own address, so it is dialed only with `includeIndirect`.
   */
  #linkMembers({ includeIndirect }: { includeIndirect: boolean }): void {
    this.#placement?.members.forEach(({ address, id }, index) => {
      const node = this.#byMember[index];
      if (node?.open !== true || (includeIndirect && !node.isDirect)) this.#ensureLink(address, id);
    });
  }

  /** Drops the links to former members and to former addresses. */
  #dropStale(): void {
    const members = this.#placement?.members ?? [];
    const ids = new Set(members.map((member) => member.id));
    const hasOpenMember = this.#nodes.some((node) => node.open && ids.has(node.name));
    for (const node of this.#nodes) {
      const id = node.nodeId ?? node.memberId;
      // A node that has left can still report the member list, so keep it until a member is
      // connected.
      const hasLeft = id !== undefined && !ids.has(id) && (hasOpenMember || !node.open);
      const hasMoved = node.memberId !== undefined && !this.#isMemberAddress(node.endpoint);
      if (hasLeft || (hasMoved && !node.open)) this.#drop(node, REMOVED_NODE_GRACE_MS);
    }
    this.#matchMembers();
  }

  /** Rebuilds `#byMember`, preferring a connected link for each member. */
  #matchMembers(): void {
    const members = this.#placement?.members ?? [];
    this.#byMember = members.map((member) => {
      const memberNodes = this.#nodes.filter((candidate) => candidate.nodeId === member.id);
      for (const node of memberNodes) node.zone = member.zone;
      return memberNodes.find(({ open }) => open) ?? memberNodes[0];
    });
  }

  /** Forgets a node, and closes its link after giving the calls in flight up to `graceMs`. */
  #drop(node: NodeState, graceMs = 0): void {
    node.open = false;
    this.#nodes = this.#nodes.filter((other) => other !== node);
    this.#matchMembers();
    this.#drainingLinks.add(node.link);
    void node.link.close(graceMs).then(() => this.#drainingLinks.delete(node.link));
  }

  /**
   * Marks the nodes whose round-trip time is much longer than that of the nearest node.
   *
   * It uses the shortest of the last few round trips, because under load every node is occasionally
   * slow. If one slow round trip counted, keys would move to another coordinator and back, and the
   * coordinators would lose the state that speeds up a key's next Paxos round.
   */
  #markSlowNodes(): void {
    const { farMs } = this;
    for (const node of this.#nodes) node.slow = node.minRoundTripMs > farMs;
  }

  /** The round-trip time above which a node counts as distant. */
  get farMs(): number {
    const connected = this.#nodes.filter(({ open }) => open);
    const nearestMs = Math.min(...connected.map(({ minRoundTripMs }) => minRoundTripMs));
    return FAR_NODE_THRESHOLD.factor * nearestMs + FAR_NODE_THRESHOLD.marginMs;
  }
}

/** Whether `welcome` has a newer member list, or the same list with a changed address. */
function hasNewerList(welcome: Welcome, current: Welcome): boolean {
  if (welcome.placementVersion !== current.placementVersion) {
    return welcome.placementVersion > current.placementVersion;
  }
  return welcome.members.some(
    ({ id, address }) =>
      address !== NO_ADDRESS &&
      current.members.every((member) => member.id !== id || member.address !== address),
  );
}

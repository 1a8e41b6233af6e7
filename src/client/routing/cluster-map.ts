import { backoffMs } from '../../core/load/backoff.js';
import { KvError } from '../../core/errors.js';
import { MAX_TIMEOUT_MS } from '../../core/limits.js';
import { createPlacement, partitionOf, type Placement } from '../../core/cluster/placement.js';
import { NO_ADDRESS } from '../../core/members/addresses.js';
import type { Link, Linker, LinkState, NodePong, Welcome } from '../../io/messages/link.js';
import type { CancelTimer, Timers } from '../../io/ports/timers.js';
import { WriteBatching } from './write-batching.js';
import type { ClusterView, MemberView, RefusedEndpoint } from '../options.js';
import { coordinatorsOf } from './coordinators.js';
import { NodeState } from './node-state.js';
import { foreignness, replacementAt } from './foreign-nodes.js';
import { costOf, NO_REPLICA, type RouteRequest } from './route-cost.js';
import { FAR } from '../tuning.js';

/** A node that leaves the cluster gets this long to answer what it has been sent. */
const LEAVE_MS = 1_000;
/** At most this many links to one endpoint connect at once. A balancer may pick a frozen node. */
const MAX_PENDING_LINKS = 2;
/** Pause before asking again whether unconnected members have moved to other addresses. */
const READ_LIST_AGAIN = { baseMs: 2_000, maxMs: 30_000 };
/** Pause before asking again for the identity of a cluster that is still choosing it. */
const ASK_IDENTITY_AGAIN = { baseMs: 50, maxMs: 2_000 };

export interface ClusterEvents {
  /** A node of this connection's cluster has greeted. */
  onOpen(node: NodeState, welcome: Welcome, roundTripMs: number): void;
  /** A link has opened or closed. */
  onChange(): void;
  /** The map now shows another cluster, none of whose nodes is connected yet. */
  onReplaced(welcome: Welcome): void;
}

/**
 * Knows the nodes of the cluster: which are connected, which replicate a key, and which to ask.
 *
 * The endpoints that the user named are only a way in: each may be a name for several nodes, a
 * balancer or a tunnel. The first greeting lists the members, and each member then gets a *direct*
 * link, to its address in that list. Until that is open, any other link that reached it stands in.
 *
 * Only a greeting tells the member list and the identity of the cluster. So to learn of changes,
 * the map opens one more link to a connected node, reads its greeting, and closes the link.
 */
export class ClusterMap {
  readonly batching: WriteBatching;
  /** The endpoints that the user named. */
  #endpoints: readonly string[] = [];
  /** Endpoints that are not tried again. */
  #givenUp: RefusedEndpoint[] = [];
  #nodes: NodeState[] = [];
  /** Links that were dropped, and still wait for answers. */
  readonly #leaving = new Set<Link>();
  /** The greeting with the newest member list. */
  #welcome: Welcome | undefined;
  /** Empty until a node tells the identity. From then on, nodes of other clusters are refused. */
  #identity = '';
  #placement: Placement | undefined;
  #coordinators: Placement['preference'] | undefined;
  /** The node of each member, by its index in the placement; undefined until it has greeted. */
  #byMember: (NodeState | undefined)[] = [];
  #closed = false;
  /** A link that is open only to read a greeting. There is at most one. */
  #greetingLink: Link | undefined;
  #listReads = 0;
  #readListAtMs = -Infinity;
  #dialDirectAtMs = -Infinity;
  #cancelIdentityAsk: CancelTimer | undefined;
  #identityAsks = 0;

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

  get refused(): readonly RefusedEndpoint[] {
    const foreign = this.#nodes.flatMap(({ endpoint, failure }) =>
      failure?.code === 'WRONG_CLUSTER'
        ? [{ endpoint, code: failure.code, message: failure.message }]
        : [],
    );
    return [...this.#givenUp, ...foreign];
  }

  get identity(): string {
    return this.#identity;
  }

  /** Undefined until a node has greeted. */
  get welcome(): Welcome | undefined {
    return this.#welcome;
  }

  open(endpoints: readonly string[]): void {
    this.#endpoints = endpoints;
    for (const endpoint of endpoints) this.#ensureLink(endpoint);
  }

  /**
   * The user's endpoints that may lead to a member that is not connected, such as a balancer. Empty
   * while no node is connected, because all endpoints are then dialled anyway.
   */
  get waysIn(): readonly string[] {
    if (this.#closed || this.#reachesAllMembers || !this.#nodes.some(({ open }) => open)) return [];
    return this.#endpoints.filter((at) => !this.#isMemberAddress(at) && !this.#isGivenUp(at));
  }

  /** Opens one more link to each of {@link waysIn}. Only links that reach a new node are kept. */
  dialAgain(): void {
    for (const endpoint of this.waysIn) {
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
   * The node with the lowest cost (`route-cost.ts`), other than `except`; undefined if there is
   * none.
   *
   * A replica of the key is best, because another node would have to pass the request on. Of
   * equally good replicas the first in the preference list wins, which spreads the load. Rounds
   * have an order of their own (`coordinators.ts`). A batched write prefers the node that gets the
   * other writes of this turn. A small one goes there even if that node is no replica, to save a
   * frame.
   */
  route(request: RouteRequest, nowMs: number, except?: NodeState): NodeState | undefined {
    let best: NodeState | undefined;
    let bestCost = Infinity;
    const { batchedBytes } = request;
    const lists = request.sharesCoordinator ? this.#coordinators : this.#placement?.preference;
    const preference = lists?.[partitionOf(request.keyHash)];
    if (preference !== undefined) {
      for (const index of preference) {
        const node = this.#byMember[index];
        if (node?.open !== true || node === except) continue;
        const cost = costOf(node, request, nowMs);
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
    if (bestCost < NO_REPLICA) {
      const joined = this.batching.joinable(batchedBytes);
      const isAsGood =
        joined?.open === true && joined !== except && costOf(joined, request, nowMs) <= bestCost;
      return isAsGood ? joined : best;
    }
    // No good replica is left. Start at a node chosen by the key, so that such requests are spread.
    const nodes = this.#nodes;
    for (let i = 0; i < nodes.length; i++) {
      const node = nodes[(request.keyHash + i) % nodes.length] as NodeState;
      if (!node.open || node === except) continue;
      const cost = NO_REPLICA + costOf(node, request, nowMs);
      if (cost < bestCost) {
        best = node;
        bestCost = cost;
      }
    }
    return best;
  }

  /** Whether another healthy node is connected. */
  hasOther(node: NodeState, nowMs: number): boolean {
    return this.#nodes.some((other) => other !== node && other.open && !other.isAvoided(nowMs));
  }

  /** Whether all connected nodes support the feature `name`. */
  knows(name: string): boolean {
    return this.#nodes.every(({ open, link }) => !open || link.welcome?.knows?.includes(name));
  }

  onPong(node: NodeState, pong: NodePong, roundTripMs: number): void {
    node.quarantined = pong.quarantined;
    const known = this.#welcome?.placementVersion ?? Infinity;
    if (pong.placementVersion > known) this.#readGreeting(node);
    node.measured(roundTripMs);
    this.#markSlowNodes();
  }

  view(clockOffsetMs: number, hedgedRequests: number): ClusterView {
    const welcome = this.#welcome;
    if (welcome === undefined || this.#placement === undefined) {
      throw new KvError('INTERNAL', 'The cluster is looked at before a node has greeted.');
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
      hedgedRequests,
    };
  }

  /** A member that is not connected may have moved. So its address is read again now and then. */
  lookForMoved(nowMs: number): void {
    const isDue = nowMs >= this.#dialDirectAtMs;
    if (isDue) this.#dialDirectAtMs = nowMs + READ_LIST_AGAIN.maxMs;
    this.#linkMembers(isDue);
    if (nowMs < this.#readListAtMs || this.#greetingLink !== undefined) return;
    if (this.#reachesAllMembers) this.#listReads = 0;
    else this.greetAgain(nowMs);
  }

  /** Reads a new greeting of a connected node, with the member list and the identity. */
  greetAgain(nowMs: number): void {
    const open = this.#nodes.filter((node) => node.open);
    const asked = open[this.#listReads % open.length];
    if (asked === undefined) return;
    this.#readListAtMs = nowMs + backoffMs(READ_LIST_AGAIN, this.#listReads++, 1);
    this.#readGreeting(asked);
  }

  #readGreeting(asked: NodeState): void {
    if (this.#greetingLink !== undefined || this.#closed) return;
    const onState = (state: LinkState): void => {
      if (this.#greetingLink !== link) return;
      this.#greetingLink = undefined;
      void link.close(0);
      if (this.#closed || state.kind === 'closed') return;
      if (foreignness(state.welcome, this.#welcome, this.#identity) === undefined)
        this.#learnFrom(state.welcome);
    };
    const link = this.linker.open(asked.endpoint, onState, () => this.#identity);
    this.#greetingLink = link;
  }

  /** Waits for no call: a ping or probe to a frozen node would hold it up. */
  async close(): Promise<void> {
    this.#closed = true;
    this.#cancelIdentityAsk?.();
    void this.#greetingLink?.close(0);
    const links = [...this.#leaving, ...this.#nodes.map(({ link }) => link)];
    await Promise.all(links.map((link) => link.close(0)));
  }

  get #reachesAllMembers(): boolean {
    return this.#byMember.every((node) => node?.open === true);
  }

  #isMemberAddress(endpoint: string): boolean {
    return this.#welcome?.members.some(({ address }) => address === endpoint) === true;
  }

  #isGivenUp(endpoint: string): boolean {
    return this.#givenUp.some((refused) => refused.endpoint === endpoint);
  }

  /** Dials the endpoint unless it has a link. `memberId` is the member that is expected there. */
  #ensureLink(endpoint: string, memberId?: string): void {
    if (this.#nodes.some((node) => node.endpoint === endpoint)) return;
    if (endpoint !== NO_ADDRESS && !this.#isGivenUp(endpoint)) this.#addLink(endpoint, memberId);
  }

  #addLink(endpoint: string, memberId?: string): void {
    const node = new NodeState(endpoint, memberId);
    this.#nodes.push(node);
    this.#connect(node);
  }

  /** The link names no identity, so that a node of another cluster also greets, with its own. */
  #connect(node: NodeState): void {
    const link = this.linker.open(node.endpoint, (state) => {
      if (node.link === link) this.#onState(node, state);
    });
    node.link = link;
  }

  #onState(node: NodeState, state: LinkState): void {
    if (this.#closed || !this.#nodes.includes(node)) return;
    if (state.kind === 'open') {
      this.#onGreeting(node, state.welcome, state.roundTripMs);
    } else {
      node.closed(state);
      const { endpoint } = node;
      if (state.fatal) this.#givenUp.push({ endpoint, code: state.code, message: state.message });
      const hasOtherLink = this.#nodes.some(
        (other) =>
          other !== node &&
          (other.endpoint === endpoint || (other.open && other.nodeId === node.memberId)),
      );
      if (state.fatal || (hasOtherLink && node.isUnreachable)) this.#drop(node);
      this.#linkMembers(false);
    }
    if (this.#welcome !== undefined && !this.#nodes.some(({ open }) => open)) {
      // An endpoint that was dropped because its node had another link may lead elsewhere by now.
      this.open(this.#endpoints);
      const replacement = replacementAt(this.#endpoints, this.#nodes);
      if (replacement !== undefined) this.#changeCluster(replacement);
    }
    this.#askForIdentity();
    this.events.onChange();
  }

  /** Forgets the cluster, and connects to the one that has taken its place. */
  #changeCluster(welcome: Welcome): void {
    for (const node of this.#nodes) this.#drop(node);
    void this.#greetingLink?.close(0);
    this.#greetingLink = undefined;
    this.#givenUp = [];
    this.#identity = welcome.clusterIdentity ?? '';
    this.open(this.#endpoints);
    this.#adopt(welcome);
    this.events.onReplaced(welcome);
  }

  /**
   * A new cluster greets before it has chosen its identity. So greetings are read again and again
   * while the identity of this connection's cluster, or of a refused node, is unknown.
   */
  #askForIdentity(): void {
    if (this.#cancelIdentityAsk !== undefined || this.#closed) return;
    const unidentified = () => this.#nodes.filter((node) => node.isUnidentified);
    const ownToAsk = () =>
      this.#identity === '' ? this.#nodes.find(({ open }) => open) : undefined;
    if (unidentified().length === 0 && ownToAsk() === undefined) return;
    this.#cancelIdentityAsk = this.timers.after(
      backoffMs(ASK_IDENTITY_AGAIN, this.#identityAsks++, 1),
      () => {
        this.#cancelIdentityAsk = undefined;
        const own = ownToAsk();
        if (own !== undefined) this.#readGreeting(own);
        const others = unidentified();
        for (const node of others) {
          void node.link.close(0);
          this.#connect(node);
        }
        // Otherwise `#onState` of the new links asks again.
        if (others.length === 0) this.#askForIdentity();
      },
    );
  }

  #onGreeting(node: NodeState, welcome: Welcome, roundTripMs: number): void {
    const foreign = foreignness(welcome, this.#welcome, this.#identity);
    if (foreign !== undefined) {
      if (node.foreign === undefined) {
        // The cluster may have been replaced. Only failures from now on show that its nodes are gone.
        this.#identityAsks = 0;
        for (const other of this.#nodes) other.isUnreachable = false;
      }
      node.refused(welcome, foreign.code, `${node.endpoint} ${foreign.why}`);
      return;
    }
    const others = this.#nodes.filter(
      (other) => other !== node && (other.nodeId ?? other.memberId) === welcome.nodeId,
    );
    const rival = others.find(({ open }) => open);
    // One link to a node is enough. The direct one wins, and otherwise the older one.
    if (rival !== undefined && (rival.isDirect || !node.isAddressOf(welcome)))
      return this.#drop(node);
    node.opened(welcome);
    node.measured(roundTripMs);
    for (const other of others)
      if (other === rival || !this.#isMemberAddress(other.endpoint))
        this.#drop(other, MAX_TIMEOUT_MS);
    this.#learnFrom(welcome);
    this.#markSlowNodes();
    this.events.onOpen(node, welcome, roundTripMs);
  }

  #learnFrom(welcome: Welcome): void {
    if (this.#identity === '') this.#identity = welcome.clusterIdentity ?? '';
    const known = this.#welcome;
    if (known === undefined || hasNewerList(welcome, known)) this.#adopt(welcome);
    else this.#dropStale();
  }

  #adopt(welcome: Welcome): void {
    this.#welcome = welcome;
    const { members, replicationFactor, placementVersion } = welcome;
    this.#placement = createPlacement(members, replicationFactor, placementVersion);
    this.#coordinators = coordinatorsOf(this.#placement);
    this.#dropStale();
    this.#linkMembers(true);
  }

  /**
   * Dials the address of each member that is not connected. If another link stands in for a member,
   * its address may never be reachable from here. So that is dialled only with `evenWithStandIn`.
   */
  #linkMembers(evenWithStandIn: boolean): void {
    this.#placement?.members.forEach(({ address, id }, index) => {
      const node = this.#byMember[index];
      if (node?.open !== true || (evenWithStandIn && !node.isDirect)) this.#ensureLink(address, id);
    });
  }

  /** Drops the links to former members and to former addresses. */
  #dropStale(): void {
    const members = this.#placement?.members ?? [];
    const ids = new Set(members.map((member) => member.id));
    const hasOpenMember = this.#nodes.some((node) => node.open && ids.has(node.name));
    for (const node of this.#nodes) {
      const id = node.nodeId ?? node.memberId;
      // A node that has left still tells the list, so it is kept until a member is connected.
      const hasLeft = id !== undefined && !ids.has(id) && (hasOpenMember || !node.open);
      const hasMoved = node.memberId !== undefined && !this.#isMemberAddress(node.endpoint);
      if (hasLeft || (hasMoved && !node.open)) this.#drop(node, LEAVE_MS);
    }
    this.#matchMembers();
  }

  #matchMembers(): void {
    const members = this.#placement?.members ?? [];
    this.#byMember = members.map((member) => {
      const known = this.#nodes.filter((candidate) => candidate.nodeId === member.id);
      for (const node of known) node.zone = member.zone;
      return known.find(({ open }) => open) ?? known[0];
    });
  }

  #drop(node: NodeState, graceMs = 0): void {
    node.open = false;
    this.#nodes = this.#nodes.filter((kept) => kept !== node);
    this.#matchMembers();
    this.#leaving.add(node.link);
    void node.link.close(graceMs).then(() => this.#leaving.delete(node.link));
  }

  /**
   * Marks the nodes that are much farther away than the nearest one.
   *
   * Under load every node is slow now and then. If one slow round trip counted, keys would move to
   * another coordinator and back. The coordinators would then lose what speeds up the next
   * LINEARIZABLE round of a key. So the shortest of the last few round trips counts.
   */
  #markSlowNodes(): void {
    const connected = this.#nodes.filter(({ open }) => open);
    const nearestMs = Math.min(...connected.map(({ distanceMs }) => distanceMs));
    const farMs = FAR.factor * nearestMs + FAR.marginMs;
    for (const node of this.#nodes) node.slow = node.distanceMs > farMs;
  }
}

/** Whether `welcome` has a newer member list, or the same list with a changed address. */
function hasNewerList(welcome: Welcome, known: Welcome): boolean {
  if (welcome.placementVersion !== known.placementVersion) {
    return welcome.placementVersion > known.placementVersion;
  }
  return welcome.members.some(
    ({ id, address }) =>
      address !== NO_ADDRESS &&
      known.members.every((member) => member.id !== id || member.address !== address),
  );
}

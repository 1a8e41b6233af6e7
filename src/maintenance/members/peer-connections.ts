// Manages this node's connections to the other members, and the gossip that runs over them.
//
// - A connection is `reachable` once the member is known to belong to this cluster, and `connected`
//   once the member also serves. Its `raw` form skips both checks, and its `announce` method
//   repeats the introduction.
// - A *clone* (in names, a "copy") is a process that runs on a copy of a member's data folder.
// - A *seed* is an address that is only asked where the members are.

import {
  emptyPartitionSet,
  sharedPartitions,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { compareIncarnations } from '../../core/cluster/incarnation.js';
import type { GossipUpdate } from '../../core/cluster/membership.js';
import type { Member } from '../../core/cluster/placement.js';
import { buildReplicaGroups, type ReplicaGroup } from '../../core/cluster/replica-groups.js';
import type { Layout } from '../../core/members/layout.js';
import { createRefusedChangeError } from '../../core/members/member-change.js';
import { idsOf } from '../../core/members/member-list.js';
import { majority } from '../../core/quorums/consistency.js';
import {
  isReplicaFailure,
  type Peer,
  type PingRequest,
  type PingResponse,
  type ReplicaFailure,
} from '../../io/messages/peer.js';
import type { IntroductionResponse, SeedResponse } from '../../io/messages/peer-rpcs.js';
import { refused } from '../../replica/failure.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import { MemberClaims, type RefusedCopy } from '../../replica/membership/member-claims.js';
import { IntroducedPeer, needsOperator } from '../../replica/membership/introduced-peer.js';
import { PeerClassifier } from '../../replica/membership/peer-classifier.js';
import type { Gossip } from '../gossip/gossip.js';
import type { BackgroundComponent } from '../loop.js';
import type { NodeSettings, NodePorts } from '../node-ports.js';
import { WakeSignal } from '../wake-signal.js';
import type { AddressBook } from './address-book.js';

/** How long a joining node gets to start listening. `kvctl` waits at least 10 s for the result. */
const CONNECT_TIMEOUT_MS = 5_000;

export interface ConnectionOptions {
  readonly replica: LocalReplica;
  readonly addresses: AddressBook;
  /** Whether a member says that another process has this node's name. */
  readonly isRefused: () => boolean;
  readonly newGossip: (nodes: readonly Member[], peers: readonly Peer[]) => Gossip;
  readonly onRefused: (nodeId: string, refusal: ReplicaFailure) => void;
  /** Called with a member's response to this node's introduction, whether or not it is serving. */
  readonly onIntroductionResponse: (nodeId: string, response: IntroductionResponse) => void;
  /** Called once per connection, when the handshake is complete and the member is serving. */
  readonly onPeerServing: (nodeId: string) => void;
}

/** Opens and closes connections as the member list changes, and handles incoming introductions. */
export class PeerConnections implements BackgroundComponent {
  /** The connections to the other members, and their ids. Each member list gets new arrays. */
  others: readonly IntroducedPeer[] = [];
  ids: readonly string[] = [];
  /** This node's partitions, grouped by their other replicas. */
  groups: readonly ReplicaGroup[] = [];
  readonly #peers = new Map<string, IntroducedPeer>();
  /** Decides whether a peer belongs to this cluster. */
  readonly #classifier: PeerClassifier;
  /** Checks that a process that introduces itself really is the member that it claims to be. */
  readonly #claims: MemberClaims;
  readonly #sharedPartitions = new Map<string, PartitionSet>();
  /**
   * Members to whose introduction this node has responded either that it is serving, or with a
   * refusal that only an operator can resolve.
   */
  readonly #notifiedIds = new Set<string>();
  /** The other members whose latest report was that their disk is full. */
  readonly #fullDisks = new Set<string>();
  /** The seeds that have already been logged as ignored. */
  readonly #ignoredSeeds = new Set<string>();
  #layout: Layout | undefined;
  #gossip: Gossip | undefined;
  #state: 'new' | 'started' | 'stopped' = 'new';

  /** Call {@link syncWithMemberList} before using the instance. */
  constructor(
    private readonly settings: NodeSettings,
    private readonly ports: NodePorts,
    private readonly options: ConnectionOptions,
  ) {
    const { replica } = options;
    const { nodeId, peerMemory, introductions, clusterIdentity, features } = replica;
    const peers = this.#peers;
    this.#classifier = new PeerClassifier(clusterIdentity, peerMemory);
    peerMemory.onLaterIncarnation = (id) => peers.get(id)?.onLaterIncarnation();
    // When this node's features change, refuse the peers that are no longer compatible, and repeat
    // the introduction to the others.
    features.onChange = () => {
      for (const [id, peer] of peers) {
        const refusal = features.checkPeerFeatures(id);
        if (refusal === undefined) peer.announce();
        else peer.refuse(refusal);
      }
    };

    this.#claims = new MemberClaims({
      selfId: nodeId,
      rawPeerOf: (id) => peers.get(id)?.raw,
      addressOf: (id) => this.addressOf(id),
      isSelfNew: () => replica.servingState.isNew,
      classifier: this.#classifier,
      memory: peerMemory,
      clock: ports.clock,
      onCopy: ({ nodeId: peer, address }) =>
        ports.log.warn(
          { event: 'peer.refused', peer, address },
          `the process at ${address} runs on an old data folder of ${peer}, and is refused: stop it`,
        ),
    });
    replica.registerHandler('introduce', async (request) => {
      const unlisted = [request.nodeId, nodeId].find((id) => !replica.memberList.layout.has(id));
      if (unlisted !== undefined)
        return refused('UNAVAILABLE', `${unlisted} is not in the member list of ${nodeId}`);
      const refusal =
        (await this.#claims.check(request)) ?? features.compareWith(request.nodeId, request);
      if (refusal !== undefined) {
        if (needsOperator(refusal)) this.#notifiedIds.add(request.nodeId);
        return refusal;
      }
      const response = introductions.handleIntroduction(request);
      if (response.state === 'serving') this.#notifiedIds.add(request.nodeId);
      peers.get(request.nodeId)?.onPeerIntroduction(request);
      return response;
    });
  }

  /** The connections to the other members, by node id. */
  get introduced(): ReadonlyMap<string, IntroducedPeer> {
    return this.#peers;
  }

  /**
   * Members that have not yet found this node serving, and so send it no requests. Only an
   * introduction tells them. A ping proves nothing, because it may come over a temporary connection
   * to a seed. Members whose refusal needs an operator are left out, because waiting would not
   * help.
   */
  get unnotifiedMembers(): string[] {
    return this.others
      .filter(({ refusal }) => refusal === undefined || !needsOperator(refusal))
      .map(({ nodeId }) => nodeId)
      .filter((id) => !this.#notifiedIds.has(id));
  }

  /** The gossip instance. It is replaced whenever nodes are added or removed. */
  get gossip(): Gossip {
    return this.#gossip as Gossip;
  }

  /** The partitions of which both this node and that one are replicas. */
  readonly sharedWith = (nodeId: string): PartitionSet =>
    this.#sharedPartitions.get(nodeId) ?? emptyPartitionSet();

  addressOf(nodeId: string): string {
    return this.#gossip?.addressOf(nodeId) ?? '';
  }

  /**
   * Whether the member is known to be in the same cluster as this node. It is false while this node
   * may be a clone, since the member may then belong to the original cluster. Nothing may be passed
   * on to such a member, and no client may be sent to it.
   */
  readonly isConfirmedInOwnCluster = (nodeId: string): boolean =>
    !this.options.isRefused() && this.options.addresses.isAcceptedBy(nodeId);

  /** The clones that were refused and are still running. */
  get refusedCopies(): RefusedCopy[] {
    return this.#claims.copies;
  }

  /**
   * Returns why the response of the seed at `address` must not be trusted, or undefined if it may
   * be.
   */
  whySeedDistrusted(address: string, seed: SeedResponse): string | undefined {
    const { replica, addresses } = this.options;
    const remembered = replica.peerMemory.of(seed.nodeId)?.incarnation;
    if (remembered !== undefined && compareIncarnations(remembered, seed.incarnation) > 0)
      return `it runs on an old data folder of ${seed.nodeId}`;
    return addresses.whyDistrusted(address, seed.members);
  }

  /** Turns the response of an untrusted seed into a failure, and logs that once per seed. */
  screenSeed(
    address: string,
    response: SeedResponse | ReplicaFailure,
  ): SeedResponse | ReplicaFailure {
    if (isReplicaFailure(response)) return response;
    const reason = this.whySeedDistrusted(address, response);
    if (!reason) return response;
    if (!this.#ignoredSeeds.has(address))
      this.ports.log.warn(
        { event: 'peer.refused', address },
        `the seed ${address} is ignored: ${reason}`,
      );
    this.#ignoredSeeds.add(address);
    return refused('WRONG_CLUSTER', reason);
  }

  /**
   * Applies the gossip updates in another member's ping, and returns the updates for the response.
   */
  handlePing(request: PingRequest): readonly GossipUpdate[] {
    if (request.diskFull) this.#fullDisks.add(request.from);
    return this.gossip.handlePing(request);
  }

  /** Tells the other members at once that this node's disk has become full. */
  announceFullDisk(): void {
    const { node: nodeId, timing } = this.settings;
    const ping = { from: nodeId, gossipUpdates: [], diskFull: true };
    const deadlineMs = this.ports.clock.monotonicMs() + timing.gossipMs;
    for (const peer of this.others) void peer.ping(ping, deadlineMs);
  }

  recordPong(nodeId: string, { diskFull }: PingResponse): void {
    if (diskFull) this.#fullDisks.add(nodeId);
    else this.#fullDisks.delete(nodeId);
  }

  readonly isDiskFull = (nodeId: string): boolean =>
    nodeId === this.settings.node ? this.options.replica.isFull : this.#fullDisks.has(nodeId);

  start(): void {
    this.#state = 'started';
    this.gossip.start();
  }

  stop(): Promise<void> {
    this.#state = 'stopped';
    return this.gossip.stop();
  }

  /**
   * Updates the connections and gossip to match the replica's member list. Returns whether that
   * list is new.
   */
  syncWithMemberList(): boolean {
    const { nodeId, memberList } = this.options.replica;
    const { layout } = memberList;
    if (layout === this.#layout || this.#state === 'stopped') return false;
    this.options.addresses.applyLayout(layout);
    const nodes = this.#resolveNodes(layout);
    this.#layout = layout;
    const haveMembersChanged = this.#updateConnections(nodes.filter(({ id }) => id !== nodeId));
    this.others = [...this.introduced.values()];
    this.ids = [...this.introduced.keys()];
    this.groups = buildReplicaGroups(layout.placement, nodeId);
    this.#sharedPartitions.clear();
    for (const id of this.ids)
      this.#sharedPartitions.set(id, sharedPartitions(layout.placement, nodeId, id));
    const needsNewGossip =
      haveMembersChanged ||
      this.#gossip === undefined ||
      nodes.some(({ id, address }) => address !== this.addressOf(id));
    if (needsNewGossip) {
      void this.#gossip?.stop();
      this.#gossip = this.options.newGossip(
        nodes,
        this.others.map(({ raw }) => raw),
      );
      if (this.#state === 'started') this.#gossip.start();
    }
    // Repeat the introduction now, since this node's member list has changed.
    for (const peer of this.others) peer.announce();
    this.ports.onList(layout);
    return true;
  }

  /** Connects to a node that is not a member, for the duration of `use`. Rejects with a KvError. */
  async withNonMember<T>(node: Member, use: (peer: Peer) => Promise<T>): Promise<T> {
    const { peerTo, release, timers } = this.ports;
    const connected = new WakeSignal(timers);
    const events = {
      onGreeted: () => undefined,
      onConnected: () => connected.raise(),
      onIncarnations() {},
      onCommitCounter() {},
    };
    const peer = peerTo(node, events, () => this.options.replica.clusterIdentity.id);
    await connected.wait(CONNECT_TIMEOUT_MS);
    if (peer.connected) return use(peer).finally(() => release(peer));
    // `release` closes the connection, and returns why it failed if that is known.
    throw createRefusedChangeError(
      `${node.id} at ${node.address} cannot join: ${release(peer) ?? 'it does not answer'}`,
      'If it belongs to another cluster, leave it as it is, and check the address. A new node needs this release, a new folder, and --seeds. If it is running, its log says what it waits for.',
    );
  }

  /** Returns the nodes of the list, plus this one, each with its last known address. */
  #resolveNodes({ nodes }: Layout): Member[] {
    const { node: nodeId, address: own } = this.settings;
    const all = idsOf(nodes).includes(nodeId)
      ? nodes
      : [...nodes, { id: nodeId, address: '', zone: '' }];
    return all.map((node) => {
      if (node.id === nodeId) return { ...node, address: own ?? node.address };
      const address = this.addressOf(node.id) || this.options.addresses.addressOf(node.id);
      return { ...node, address };
    });
  }

  #open(member: Member): IntroducedPeer {
    const { replica, addresses, onRefused, onIntroductionResponse, onPeerServing } = this.options;
    const { peerTo, clock, timers, log } = this.ports;
    const { id } = member;
    return new IntroducedPeer({
      nodeId: id,
      connect: (events) => peerTo(member, events, () => replica.clusterIdentity.id),
      clock,
      timers,
      memory: replica.peerMemory,
      buildIntroduction: () => ({
        ...replica.introductions.buildIntroduction(id, replica.nodeId),
        address: this.addressOf(replica.nodeId),
      }),
      classify: (other) => this.#classifier.classify(other),
      checkFeatures: (response) => replica.features.compareWith(id, response),
      // Pinging immediately lets a node learn that its clock is wrong before it timestamps a write.
      onReachable: () => this.gossip.onConnected(id),
      onRefused: (refusal) => {
        const { message: reason } = refusal;
        log.warn(
          { event: 'peer.refused', peer: id, reason },
          `refusing to work with ${id}: ${reason}`,
        );
        // LOCKED means that the member knows another process under this node's name.
        if (refusal.code === 'LOCKED' && this.#mayIgnoreRefusal(id)) return;
        onRefused(id, refusal);
      },
      onIntroductionResponse(response) {
        addresses.recordAcceptance(id);
        onIntroductionResponse(id, response);
      },
      onHandshakeComplete: () => onPeerServing(id),
    });
  }

  /**
   * Whether this node may ignore a member's claim that another process has its name.
   *
   * Given a wrong address, n2 can mistake a clone for n1, and refuse the real n1. So n1 carries on
   * if it is serving and reaches a majority. The exception is an n1 that has moved and that n2 has
   * never accepted, because n1 may then be the clone.
   */
  #mayIgnoreRefusal(nodeId: string): boolean {
    const accepting = this.others.filter(({ reachable }) => reachable).length;
    return (
      this.options.replica.servingState.state === 'serving' &&
      this.isConfirmedInOwnCluster(nodeId) &&
      // Both counts include this node.
      accepting + 1 >= majority(this.others.length + 1)
    );
  }

  /**
   * Opens and closes connections to match `nodes`. Returns whether any node was added or removed.
   */
  #updateConnections(nodes: readonly Member[]): boolean {
    const peers = this.#peers;
    const removed = this.others.filter(({ nodeId }) => !idsOf(nodes).includes(nodeId));
    for (const peer of removed) {
      peers.delete(peer.nodeId);
      peer.close();
      this.ports.release(peer.raw);
    }
    const retainedCount = peers.size;
    for (const node of nodes) if (!peers.has(node.id)) peers.set(node.id, this.#open(node));
    return removed.length > 0 || peers.size > retainedCount;
  }
}

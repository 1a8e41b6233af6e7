// Wires together the components of a node. All I/O comes in through `ports`, so the same code runs
// in production (see `runNode`) and in simulations.

import { retryDuringMemberChange } from '../coordinator/member-change-retry.js';
import type { Coordinator } from '../coordinator/request.js';
import { SMALL_MEMORY } from '../core/memory-plan.js';
import { computeClusterId } from '../core/cluster/cluster-id.js';
import { DEFAULT_LIMITS, type Limits } from '../core/limits.js';
import type { Member, Placement } from '../core/cluster/placement.js';
import { NodeCoordinator } from '../coordinator/coordinator.js';
import { NO_ADDRESS } from '../core/members/addresses.js';
import { createInitialList, idsOf } from '../core/members/member-list.js';
import { KNOWN_FEATURES, type Welcome } from '../io/messages/link.js';
import { isReplicaFailure, type Peer, type ReplicaFailure } from '../io/messages/peer.js';
import { openAccessWatch, type AccessWatch } from '../maintenance/access-watch.js';
import { Bootstrap } from '../maintenance/bootstrap/bootstrap.js';
import { ClusterInit } from '../maintenance/bootstrap/cluster-init.js';
import { ClockWatch } from '../maintenance/gossip/clock-watch.js';
import { Gossip } from '../maintenance/gossip/gossip.js';
import { createStoreHintsHandler, HintHolders } from '../maintenance/hints/hint-holders.js';
import { IdentityAgreement } from '../maintenance/bootstrap/identity-agreement.js';
import type { BackgroundComponent } from '../maintenance/loop.js';
import { Maintenance } from '../maintenance/maintenance.js';
import { Rebuild, replicaRebuildPorts } from '../maintenance/bootstrap/rebuild.js';
import { openLocalReplica, type LocalReplica } from '../replica/local-replica.js';
import { Finalizer } from '../maintenance/finalize.js';
import { ChangeRequests } from '../maintenance/members/change-requests.js';
import { Reconfiguration } from '../maintenance/members/reconfiguration.js';
import { messageOrRethrow } from '../maintenance/members/member-ports.js';
import { PeerConnections } from '../maintenance/members/peer-connections.js';
import { AddressBook } from '../maintenance/members/address-book.js';
import type { NodeSettings, NodePorts } from '../maintenance/node-ports.js';
import type { IntroducedPeer } from '../replica/membership/introduced-peer.js';

const SEED_TIMEOUT_MS = 2_000;

/**
 * Opens the data folder, creates the node's components, and starts them. Rejects with a KvError if
 * the folder cannot be opened.
 */
export async function createNode(settings: NodeSettings, ports: NodePorts): Promise<Node> {
  const { node: nodeId, cluster: clusterName, members, replication } = settings;
  const { clusterId = computeClusterId(clusterName, members, replication, settings.keyGroups) } =
    settings;
  const { horizonLagMs, maxRequestMs } = settings.timing;
  const { revocations } = ports;
  let node: Node | undefined;
  const replica = await openLocalReplica({
    ...ports,
    meter: ports.observer.disk,
    identity: { clusterId, clusterName, nodeId },
    maxDriftMs: settings.maxDriftMs,
    // The initial member list has version 1. A node with an explicit cluster id knows only whom to
    // contact, so its list gets version 0.
    firstList: createInitialList(settings, settings.clusterId === undefined ? 1 : 0),
    // The replica opens before the node exists, so these two callbacks have defaults until then.
    quarantined: () => node?.clockWatch.quarantined() ?? false,
    gossip: (request) => node?.connections.handlePing(request) ?? [],
    horizonLagMs,
    maxRequestMs,
    memory: settings.memory,
    trustFolder: settings.trustFolder ?? false,
    issueTrustToken: () => ports.trustTokens.issue(),
    knows: settings.knows ?? KNOWN_FEATURES,
    // These two decide how a damaged data folder may be recovered: whether other nodes have copies
    // of this node's data, and whether it is the only member.
    hasCopies: Math.min(members.length, replication) > 1,
    isAlone: members.length === 1,
  });
  // The coordinator does not exist yet, so it is looked up on each call.
  const readInternal: NodeCoordinator['readInternal'] = (...args) =>
    (node as Node).coordinator.readInternal(...args);
  // With TLS, load the cluster's access rules (roles and revocations), and keep them up to date.
  const access = revocations && (await openAccessWatch(replica, revocations, ports, readInternal));
  const addresses = await AddressBook.load(replica, settings);
  node = new Node(settings, ports, clusterId, replica, access, addresses);
  node.start();
  return node;
}

/**
 * A complete node, except for its network server.
 *
 * Its components depend on each other cyclically: gossip pings the peers, and a peer that connects
 * notifies gossip. Some callbacks therefore refer to components that are created later. This is
 * safe, because no component does any work before it is started.
 */
export class Node {
  readonly coordinator: NodeCoordinator;
  /** The coordinator as clients use it, which adds retries during a membership change. */
  readonly requests: Coordinator;
  /** Compares this node's clock with its peers', and quarantines the node if it is wrong. */
  readonly clockWatch: ClockWatch;
  readonly connections: PeerConnections;
  /** Asks other replicas to store hints for the writes that a replica missed. */
  readonly hintHolders: HintHolders;
  /** Creates the cluster at an operator's request. */
  readonly init: ClusterInit;
  /** Finalizes upgrades. */
  readonly finalizer: Finalizer;
  /** Background work, such as anti-entropy, hint delivery and tombstone GC. */
  readonly maintenance: Maintenance;
  /** Carries out membership changes, including copying the partitions that move to this node. */
  readonly reconfiguration: Reconfiguration;
  /** Handles operators' requests for membership changes. */
  readonly members: ChangeRequests;
  readonly #bootstrap: Bootstrap;
  readonly #identityAgreement: IdentityAgreement;
  readonly #limits: Limits;
  /**
   * The dependencies that nearly all components share. Each component's options spread this object,
   * and add what only that component needs.
   */
  readonly #sharedDeps;

  constructor(
    private readonly settings: NodeSettings,
    private readonly ports: NodePorts,
    readonly clusterId: string,
    readonly replica: LocalReplica,
    readonly access: AccessWatch | undefined,
    private readonly addresses: AddressBook,
  ) {
    const { clock, timers, random, log, trustTokens } = ports;
    const { node: nodeId, maxDriftMs, maxValueBytes, timing } = settings;
    const sharedDeps = {
      clock,
      timers,
      random,
      log,
      nodeId,
      maxDriftMs,
      timing,
      replica,
      trustTokens,
      keyGroups: replica.keyGroups,
      placement: (): Placement => replica.memberList.layout.placement,
      isQuarantined: (): boolean => this.clockWatch.quarantined(),
      others: (): readonly IntroducedPeer[] => this.connections.others,
      peerOf: (id: string): Peer | undefined =>
        id === nodeId ? replica : this.#introducedPeer(id),
      settle: (...round: Parameters<NodeCoordinator['settle']>) =>
        this.coordinator.settle(...round),
    };
    this.#sharedDeps = sharedDeps;
    this.#limits = { ...DEFAULT_LIMITS, maxValueBytes };
    this.clockWatch = new ClockWatch({ ...sharedDeps, peers: () => this.connections.ids });
    this.connections = this.#createConnections();
    this.hintHolders = new HintHolders(sharedDeps);
    this.coordinator = this.#createCoordinator();
    const layout = () => replica.memberList.layout;
    this.requests = retryDuringMemberChange(this.coordinator, { ...sharedDeps, layout });
    // A backup that finds a transaction's provisional write (an intent) needs the transaction's
    // outcome. The coordinator gets it, aborting the transaction after a short wait.
    replica.snapshots.forceDecision = (intent) =>
      this.coordinator.transactions.forceDecision(intent);
    this.connections.syncWithMemberList();

    this.init = new ClusterInit({
      ...sharedDeps,
      initializesItself: settings.initializesItself ?? false,
      isReachable: (id) => this.#introducedPeer(id)?.reachable === true,
      syncWithSeeds: async () => {
        const unsynced = await Promise.all((settings.seeds ?? []).map(this.#syncWithSeed));
        return unsynced.filter((id) => id !== undefined);
      },
      onInitializing: () => this.#bootstrap.changed(),
    });
    this.#bootstrap = this.#createBootstrap();
    this.#identityAgreement = new IdentityAgreement({
      ...sharedDeps,
      others: this.connections.others,
    });
    this.finalizer = new Finalizer(sharedDeps);
    const { counters, transactions } = this.coordinator;
    this.maintenance = new Maintenance({
      ...sharedDeps,
      sharedWith: this.connections.sharedWith,
      confirmedWallMs: () => this.clockWatch.confirmedWallMs(),
      memberStatuses: () => this.connections.gossip.memberStatuses(),
      mayRepair: (...args) => this.reconfiguration.mayRepair(...args),
      findCommittingKeys: (deadlineMs) => transactions.running.collectKeyHashes(deadlineMs),
      requests: {
        inFlight: () => counters.inFlight,
        started: () => counters.reads + counters.scans,
      },
    });
    this.reconfiguration = new Reconfiguration({
      ...sharedDeps,
      peerOf: this.#introducedPeer,
      addressOf: (id) => this.connections.addressOf(id),
      isConfirmedInOwnCluster: this.connections.isConfirmedInOwnCluster,
      withNonMember: (member, use) => this.connections.withNonMember(member, use),
      busy: this.maintenance.busy,
      startup: this.#bootstrap,
      certifiedMember: settings.certifiedMember,
    });
    this.members = new ChangeRequests(this.reconfiguration, this.finalizer);
    this.#subscribeToChanges();
    this.#registerPeerHandlers();
  }

  start(): void {
    for (const component of this.#components) component.start();
  }

  /**
   * Waits up to `graceMs` for requests in flight, stops all components, and closes the data folder.
   * The caller remains responsible for closing the network connections to peers.
   */
  async stop(graceMs: number): Promise<void> {
    await this.coordinator.drain(graceMs);
    // Signal all components to stop before awaiting any, because one may be waiting for another.
    await Promise.all(this.#components.toReversed().map((component) => component.stop()));
    this.hintHolders.stop();
    for (const peer of this.connections.others) peer.close();
    await this.replica.close();
  }

  /** Returns why the handshake with a connected member was refused, or undefined if it was not. */
  refusalOf(nodeId: string): ReplicaFailure | undefined {
    return this.#introducedPeer(nodeId)?.refusal;
  }

  /** The ids of the replicas of a partition, in the order of its preference list. */
  replicasOf(partition: number): readonly string[] {
    return idsOf(this.replica.memberList.layout.replicasOf(partition));
  }

  /** Builds the handshake message that this node sends to each client or peer that connects. */
  buildWelcome(): Welcome {
    const { nodeId, memberList, clusterIdentity, features } = this.replica;
    const { gossip, isConfirmedInOwnCluster } = this.connections;
    return {
      nodeId,
      clusterName: this.settings.cluster,
      clusterId: this.clusterId,
      clusterIdentity: clusterIdentity.id,
      members: memberList.layout.placement.members.map((member) => ({
        ...member,
        // Hide the address of a member that may belong to another copy of this cluster, so that no
        // client is sent there.
        address: isConfirmedInOwnCluster(member.id)
          ? (gossip.addressOf(member.id) ?? member.address)
          : NO_ADDRESS,
      })),
      replicationFactor: memberList.layout.list.replication,
      placementVersion: memberList.layout.list.version,
      wallMs: this.ports.clock.wallMs(),
      quarantined: this.clockWatch.quarantined(),
      maxDriftMs: this.settings.maxDriftMs,
      maxKeyBytes: this.#limits.maxKeyBytes,
      maxValueBytes: this.#limits.maxValueBytes,
      knows: features.knows,
      needs: features.needs,
      ...(this.settings.isDevelopment && { development: true }),
    };
  }

  /** Returns the connection to another member, or undefined if the id is not that of one. */
  readonly #introducedPeer = (id: string) => this.connections.introduced.get(id);

  /**
   * Adopts the member list of a seed that is not in this node's list, if its list is newer. Returns
   * the seed's id if it is running, but has not sent its list.
   */
  readonly #syncWithSeed = async (address: string): Promise<string | undefined> => {
    const { askSeed, clock } = this.ports;
    if (this.settings.members.some((member) => member.address === address)) return undefined;
    const seed = await askSeed(address, clock.monotonicMs() + SEED_TIMEOUT_MS, () => '');
    if (isReplicaFailure(seed) || this.replica.memberList.layout.has(seed.nodeId)) return undefined;
    const sync = (peer: Peer) => this.reconfiguration.exchange.sync(peer);
    const response = await this.connections
      .withNonMember({ id: seed.nodeId, address, zone: '' }, sync)
      .catch(messageOrRethrow);
    return typeof response === 'string' || isReplicaFailure(response) ? seed.nodeId : undefined;
  };

  /** The background components, in start order. */
  get #components(): BackgroundComponent[] {
    const { connections, finalizer, maintenance, reconfiguration, access } = this;
    const startupComponents = [connections, this.#bootstrap, this.#identityAgreement, finalizer];
    return [
      ...startupComponents,
      this.init,
      maintenance,
      reconfiguration,
      ...(access ? [access] : []),
    ];
  }

  #createConnections(): PeerConnections {
    return new PeerConnections(this.settings, this.ports, {
      replica: this.replica,
      addresses: this.addresses,
      // Bootstrap is "refused" if a member says that another process has this node's name.
      isRefused: () => this.#bootstrap.isRefused,
      newGossip: (...nodes) => this.#createGossip(...nodes),
      onRefused: (id, refusal) => this.#bootstrap.onRefused(id, refusal),
      onIntroductionResponse: (id, response) => {
        this.init.onIntroductionResponse(id, response);
        this.#bootstrap.onIntroductionResponse(id, response);
      },
      onPeerServing: (id) => {
        this.#identityAgreement.changed();
        this.finalizer.changed();
        this.maintenance.onConnected(id);
      },
    });
  }

  #createCoordinator(): NodeCoordinator {
    const { nodeId, replica, peerOf } = this.#sharedDeps;
    const { backlogBytes, chosenBytes } = this.settings.memory ?? SMALL_MEMORY;
    return new NodeCoordinator({
      ...this.#sharedDeps,
      sizes: replica.index,
      clusterId: this.clusterId,
      peerOf: (id) => this.ports.observer.wrapPeer(peerOf(id) as Peer),
      changes: replica.changes,
      localAccepts: replica.trailingAccepts,
      backlogBytes,
      chosenBytes,
      // The node `id` has missed a write to `key`, and the node `holder` is to store the hint.
      keepHint: (id, key, holder) => {
        if (holder === nodeId) replica.hints.mark(id, key);
        else this.hintHolders.keepHint(holder, id, key);
      },
      incarnations: replica.peerMemory,
      features: replica.features,
      lockAges: replica.lockAges,
      staging: {
        replica,
        findSurvivors: (partition) => this.reconfiguration.findSurvivors(partition),
      },
      peekHeader: (key, keyHash) => replica.peekHeader(key, keyHash),
      horizonOf: (partition) => replica.horizons.of(partition).committed,
      limits: this.#limits,
      stamp: () => replica.stamp(),
      isDiskOverdue: (minMs) => replica.isDiskOverdue(minMs),
      isDiskFull: this.connections.isDiskFull,
      // Advances the node's hybrid logical clock past a version that the coordinator has seen.
      observe: (version) => void replica.hlc.observe(version),
      // Any response from a member shows gossip that the member is alive.
      onAlive: (id) => this.connections.gossip.recordResponse(id),
    });
  }

  /** Creates the gossip component. A new one is created for each member list. */
  #createGossip(members: readonly Member[], peers: readonly Peer[]): Gossip {
    const { onMoved, askSeed } = this.ports;
    const clusterIdentity = (): string => this.replica.clusterIdentity.id;
    return new Gossip({
      ...this.#sharedDeps,
      members,
      peers,
      intervalMs: this.#sharedDeps.timing.gossipMs,
      onRound: () => this.clockWatch.evaluate(),
      onPong: (id, pong, sentAtMs) => {
        this.clockWatch.recordReading(id, pong, sentAtMs);
        this.connections.recordPong(id, pong);
        this.reconfiguration.onListVersion(id, pong.placementVersion);
      },
      onPingEnded: (id, roundTripMs) => this.coordinator.recordPing(id, roundTripMs),
      onStatus: (id, status) => this.coordinator.setGossipStatus(id, status),
      isRecognized: (id) => this.#introducedPeer(id)?.reachable === true,
      // Use only the explicit seeds while the cluster identity is unknown (''). Until then, one
      // wrong address could lead the node to all the nodes of another cluster.
      seeds: () => (clusterIdentity() === '' ? (this.settings.seeds ?? []) : this.addresses.seeds),
      onMoved: (id, address) => {
        this.addresses.recordMove(id, address);
        onMoved(id, address);
      },
      askSeed: async (address, deadlineMs) =>
        this.connections.screenSeed(address, await askSeed(address, deadlineMs, clusterIdentity)),
    });
  }

  #createBootstrap(): Bootstrap {
    const { clock, timers, placement } = this.#sharedDeps;
    const placementVersion = (): number => placement().version;
    return new Bootstrap({
      ...this.#sharedDeps,
      peerOf: this.#introducedPeer,
      init: this.init,
      replicaGroups: () => this.connections.groups,
      sharedWith: this.connections.sharedWith,
      whyCutOff: () => this.addresses.whyCutOff(),
      rejoin: (signal) => this.reconfiguration.rejoin(signal),
      newRebuild: (signal) =>
        new Rebuild(
          { ...replicaRebuildPorts(this.replica), clock, timers, placementVersion },
          signal,
        ),
    });
  }

  /** Registers the callbacks that notify components and peers when this node's state changes. */
  #subscribeToChanges(): void {
    const { replica, connections, reconfiguration } = this;
    // Once the node serves all its data, a token that it has shown earlier must not work any more.
    const discardNeedlessToken = (): void => {
      if (replica.connected && replica.memberList.hasAllPartitions)
        this.ports.trustTokens.discard();
    };
    replica.memberList.onChange = () => {
      discardNeedlessToken();
      if (connections.syncWithMemberList()) this.#bootstrap.changed();
      reconfiguration.changed();
    };
    // Repeats the handshake with each peer, which tells it this node's new state.
    const announce = (): void => {
      for (const peer of connections.others) peer.announce();
    };
    replica.servingState.onChange = () => {
      discardNeedlessToken();
      // The disk may now have changes that the buffer of recent changes lacks, so invalidate the
      // positions that watches hold in that buffer.
      replica.changes.endEpoch();
      reconfiguration.restart();
      this.#bootstrap.changed();
      this.#identityAgreement.changed();
      announce();
    };
    replica.clusterIdentity.onKnown = () => {
      const clusterIdentity = replica.clusterIdentity.id;
      const { log } = this.ports;
      log.info({ event: 'cluster.identified', clusterIdentity }, 'the cluster has an identity');
      this.finalizer.changed();
      announce();
    };
  }

  /** Registers handlers for the peer RPCs that the replica does not handle itself. */
  #registerPeerHandlers(): void {
    const { replica, connections } = this;
    const isOtherMember = (id: string): boolean => connections.introduced.has(id);
    replica.registerHandler(
      'store-hints',
      createStoreHintsHandler(replica.hints, this.#limits, isOtherMember),
    );
    // A node whose name is in use by another process reports no members.
    replica.registerHandler('members', async () => ({
      kind: 'reply',
      members: this.#bootstrap.isRefused ? [] : connections.gossip.updates,
    }));
    replica.registerHandler('running-commits', async () => ({
      kind: 'reply',
      keyHashes: this.coordinator.transactions.running.listKeyHashes(),
    }));
    replica.registerHandler('probe', async ({ target }, deadlineMs) => ({
      kind: 'reply',
      reached: await connections.gossip.probeOnBehalf(target, deadlineMs),
    }));
  }
}

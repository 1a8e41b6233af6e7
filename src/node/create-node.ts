import { retryDuringMemberChange } from '../coordinator/member-change-retry.js';
import { ByteBudget } from '../core/byte-budget.js';
import { SMALL_MEMORY } from '../core/memory-plan.js';
import type { RecordSizes } from '../core/record-sizes.js';
import { clusterIdOf } from '../core/cluster/cluster-id.js';
import { DEFAULT_LIMITS, type Limits } from '../core/limits.js';
import type { MemberBelief } from '../core/cluster/membership.js';
import type { Member, Placement } from '../core/cluster/placement.js';
import { DEFAULT_TEMPO } from '../core/tempo.js';
import { createCoordinator, type NodeCoordinator } from '../coordinator/coordinator.js';
import { firstList, idsOf } from '../core/members/member-list.js';
import { KNOWS, type Welcome } from '../io/messages/link.js';
import type { Peer, ReplicaFailure } from '../io/messages/peer.js';
import { openAccessWatch, type AccessWatch } from '../maintenance/access-watch.js';
import type { AntiEntropy } from '../maintenance/anti-entropy/anti-entropy.js';
import { Bootstrap } from '../maintenance/bootstrap/bootstrap.js';
import { createClockWatch, type ClockWatch } from '../maintenance/gossip/clock-watch.js';
import { Gossip } from '../maintenance/gossip/gossip.js';
import { answerHintRequests, HintHolders } from '../maintenance/hints/hint-holders.js';
import { IdentityAgreement } from '../maintenance/bootstrap/identity-agreement.js';
import type { Part } from '../maintenance/loop.js';
import { createMaintenance, type Maintenance } from '../maintenance/maintenance.js';
import { Rebuild } from '../maintenance/bootstrap/rebuild.js';
import type { AcceptLoss } from '../maintenance/record-repair.js';
import type { VerifyOptions, VerifyReport } from '../maintenance/anti-entropy/verify.js';
import type { HintsStatus } from '../replica/hints/hints.js';
import type { LocalReplica } from '../replica/local-replica.js';
import { openLocalReplica } from '../replica/open-replica.js';
import { Finalizer } from '../maintenance/finalize.js';
import { ChangeRequests } from '../maintenance/members/change-requests.js';
import { Reconfiguration } from '../maintenance/members/reconfiguration.js';
import { PeerConnections } from '../maintenance/members/peer-connections.js';
import { MovedMembers } from '../maintenance/members/moved-members.js';
import type { NodeSettings, NodePorts } from '../maintenance/node-ports.js';

/** A complete node without a server. */
export interface Node {
  readonly clusterId: string;
  readonly coordinator: NodeCoordinator;
  /** What the server shares with the coordinator, to bound the memory of calls. */
  readonly budgets: { readonly answers: ByteBudget; readonly sizes: RecordSizes };
  readonly replica: LocalReplica;
  readonly watch: ClockWatch;
  readonly reconfiguration: Reconfiguration;
  readonly members: ChangeRequests;
  readonly access: AccessWatch | undefined;
  /** The hints that this node knows of. */
  hints(): HintsStatus;
  readonly antiEntropy: AntiEntropy;
  readonly acceptLoss: AcceptLoss;
  /** Compares all replicas of all partitions, and changes nothing. */
  verify(options: VerifyOptions): Promise<VerifyReport>;
  /** Ends an upgrade: see {@link Finalizer.finalize}. */
  finalize(dead: readonly string[], deadlineMs: number): Promise<string[]>;
  /** What this node believes of each member, itself included, sorted by id. */
  beliefs(): readonly MemberBelief[];
  /** Why this node does not work with a member that it is connected to; undefined if it does. */
  refusalBy(nodeId: string): ReplicaFailure | undefined;
  /** The ids of the replicas of a partition, in the order of its preference list. */
  replicasOf(partition: number): readonly string[];
  /** Tells the other members at once that this node's disk has become full. */
  announceFullDisk(): void;
  /** What the node tells whoever connects. */
  welcome(): Welcome;
  /**
   * Answers what is under way, for up to `graceMs`, and closes the data folder. Whoever opened the
   * connections to the peers closes them.
   */
  stop(graceMs: number): Promise<void>;
}

/**
 * Parts need each other in circles: gossip pings the peers, and a peer that connects tells gossip.
 * So callbacks look here for parts that are made later. This is safe: no part calls anything before
 * all are made, because none works before it is started.
 */
interface Parts {
  watch: ClockWatch;
  replica: LocalReplica;
  connections: PeerConnections;
  hintHolders: HintHolders;
  coordinator: NodeCoordinator;
  bootstrap: Bootstrap;
  agreement: IdentityAgreement;
  finalizer: Finalizer;
  maintenance: Maintenance;
  reconfiguration: Reconfiguration;
}

/** What the parts of a node are made from. */
type Context = ReturnType<typeof contextOf>;

function contextOf(settings: NodeSettings, ports: NodePorts) {
  const { clock, timers, random, log } = ports;
  const { node: nodeId, cluster: clusterName, members, replication, maxDriftMs } = settings;
  const limits: Limits = { ...DEFAULT_LIMITS, maxValueBytes: settings.maxValueBytes };
  const parts = {} as Parts;
  return {
    settings,
    ports,
    parts,
    system: { clock, timers, random, log },
    nodeId,
    clusterName,
    clusterId: settings.clusterId ?? clusterIdOf(clusterName, members, replication),
    maxDriftMs,
    limits,
    answers: new ByteBudget((settings.memory ?? SMALL_MEMORY).callBytes, timers),
    knows: settings.knows ?? KNOWS,
    tempo: settings.tempo ?? DEFAULT_TEMPO,
    /** The other members that have last said that their disks are full. */
    fullDisks: new Set<string>(),
    placement: (): Placement => parts.replica.list.layout.placement,
    quarantined: (): boolean => parts.watch.quarantined(),
    clusterIdentity: (): string => parts.replica.clusterIdentity.known,
    peerOf: (id: string): Peer | undefined =>
      id === nodeId ? parts.replica : parts.connections.introduced.get(id),
  };
}

/**
 * Opens the data folder, makes the parts of the node, and starts them. Rejects with a KvError if
 * the folder cannot be opened.
 */
export async function createNode(settings: NodeSettings, ports: NodePorts): Promise<Node> {
  const context = contextOf(settings, ports);
  const { parts, system, nodeId, clusterId, maxDriftMs, placement, peerOf } = context;
  const { clock, timers, log } = ports;

  const watch = (parts.watch = createClockWatch({
    peers: () => connections.ids,
    clock,
    maxDriftMs,
    log,
  }));
  const replica = (parts.replica = await openReplica(context));
  const readOwn: NodeCoordinator['readOwn'] = (key, byMs) => retrying.readOwn(key, byMs);
  const { revocations } = ports;
  const access = revocations && (await openAccessWatch(replica, revocations, ports, readOwn));
  const moved = await MovedMembers.load(replica);
  const connections: PeerConnections = (parts.connections = connectMembers(context, moved));

  const hintHolders = (parts.hintHolders = new HintHolders({ peerOf, clock, timers }));
  const coordinator = (parts.coordinator = coordinatorOf(context));
  const retrying: NodeCoordinator = retryDuringMemberChange(coordinator, {
    nodeId,
    layout: () => replica.list.layout,
    clock,
    timers,
  });
  replica.snapshots.decisionOf = (intent) => coordinator.transactions.decisionOf(intent);

  connections.follow();
  const bootstrap = (parts.bootstrap = createBootstrap(context));
  const agreement = (parts.agreement = new IdentityAgreement({
    replica,
    others: connections.others,
    ...system,
  }));
  const finalizer = (parts.finalizer = new Finalizer({
    replica,
    get others() {
      return connections.others;
    },
    placement,
    ...system,
  }));
  const maintenance = (parts.maintenance = maintenanceOf(context));
  const reconfiguration = (parts.reconfiguration = createReconfiguration(context));
  followChanges(context);
  answerPeers(context);

  const running: Part[] = [
    connections,
    bootstrap,
    agreement,
    finalizer,
    maintenance,
    reconfiguration,
  ];
  if (access !== undefined) running.push(access);
  for (const part of running) part.start();

  return {
    clusterId,
    coordinator: retrying,
    budgets: { answers: context.answers, sizes: replica.sizes },
    reconfiguration,
    members: new ChangeRequests(reconfiguration),
    replica,
    watch,
    access,
    hints() {
      const { hinted, delivered, dropped } = replica.hints.status();
      return { hinted, delivered, dropped: dropped + hintHolders.dropped };
    },
    antiEntropy: maintenance.antiEntropy,
    acceptLoss: maintenance.acceptLoss,
    verify: (options) => maintenance.verify(options),
    finalize: (dead, deadlineMs) => finalizer.finalize(dead, deadlineMs),
    beliefs: () => connections.gossip.beliefs(),
    refusalBy: (id) => connections.introduced.get(id)?.refusal,
    replicasOf: (partition) => idsOf(replica.list.layout.replicasOf(partition)),
    announceFullDisk() {
      const ping = { from: nodeId, rumours: [], diskFull: true };
      const deadlineMs = clock.monotonicMs() + context.tempo.gossipMs;
      for (const peer of connections.others) void peer.ping(ping, deadlineMs);
    },
    welcome: () => welcomeOf(context),
    async stop(graceMs) {
      await coordinator.drain(graceMs);
      // All parts are told to stop before any is waited for, since one may wait for another.
      await Promise.all(running.toReversed().map((part) => part.stop()));
      hintHolders.stop();
      for (const peer of connections.others) peer.close();
      await replica.close();
    },
  };
}

/** Opens what this node stores. */
function openReplica(context: Context): Promise<LocalReplica> {
  const {
    settings,
    ports,
    system,
    nodeId,
    clusterName,
    clusterId,
    maxDriftMs,
    knows,
    tempo,
    parts,
    quarantined,
  } = context;
  const { members, replication, trustFolder = false } = settings;
  return openLocalReplica({
    opener: ports.opener,
    meter: ports.observer?.disk,
    identity: { clusterId, clusterName, nodeId },
    ...system,
    maxDriftMs,
    firstList: firstList(settings, settings.clusterId === undefined ? 1 : 0),
    quarantined,
    horizonLagMs: tempo.horizonLagMs,
    longestRequestMs: tempo.longestRequestMs,
    gossip(request) {
      if (request.diskFull) context.fullDisks.add(request.from);
      return parts.connections.gossip.exchange(request);
    },
    memory: settings.memory,
    trustFolder,
    knows,
    hasCopies: Math.min(members.length, replication) > 1,
  });
}

function connectMembers(context: Context, moved: MovedMembers): PeerConnections {
  const { settings, ports, parts } = context;
  const { replica } = parts;
  return new PeerConnections(settings, ports, {
    replica,
    moved,
    newGossip: (...nodes) => createGossip(context, moved, ...nodes),
    onRefused: (id, refusal) => parts.bootstrap.refused(id, refusal),
    onMet: (id, reply) => parts.bootstrap.met(id, reply),
    onIntroduced(id) {
      parts.agreement.changed();
      parts.finalizer.changed();
      parts.maintenance.connected(id);
    },
  });
}

/** Carries out the requests of clients. */
function coordinatorOf(context: Context): NodeCoordinator {
  const { ports, nodeId, clusterId, maxDriftMs, limits, parts, placement, quarantined, peerOf } =
    context;
  const { clock, timers, random, log } = ports;
  const { replica } = parts;
  return createCoordinator({
    nodeId,
    clusterId,
    placement,
    peerOf: (id) => ports.observer?.called(peerOf(id) as Peer) ?? (peerOf(id) as Peer),
    changes: replica.changes,
    sizes: replica.sizes,
    answers: context.answers,
    backlogBytes: (context.settings.memory ?? SMALL_MEMORY).backlogBytes,
    keepHint(id, key, holder) {
      if (holder === nodeId) replica.hints.mark(id, key);
      else parts.hintHolders.keepHint(holder, id, key);
    },
    incarnations: replica.memory,
    features: replica.features,
    horizonOf: (partition) => replica.horizons.of(partition).committed,
    clock,
    timers,
    random,
    limits,
    maxDriftMs,
    stamp: () => replica.stamp(),
    isDiskStalled: (leastMs) => replica.isDiskStalled(leastMs),
    isDiskFull: (id) => (id === nodeId ? replica.isFull : context.fullDisks.has(id)),
    observe: (version) => void replica.hlc.observe(version),
    quarantined,
    onAlive: (id) => parts.connections.gossip.heard(id),
    log,
  });
}

/** Finds out who is there. It is made anew for each member list. */
function createGossip(
  context: Context,
  moved: MovedMembers,
  nodes: readonly Member[],
  peers: readonly Peer[],
): Gossip {
  const { settings, ports, system, nodeId, tempo, parts, clusterIdentity } = context;
  const { onMoved, askSeed } = ports;
  const { seeds = [] } = settings;
  return new Gossip({
    nodeId,
    members: nodes,
    peers,
    intervalMs: tempo.gossipMs,
    ...system,
    onRound: () => parts.watch.evaluate(),
    onPong(id, pong, sentAtMs) {
      parts.watch.heard(id, pong, sentAtMs);
      if (pong.diskFull) context.fullDisks.add(id);
      else context.fullDisks.delete(id);
      parts.reconfiguration.onListVersion(id, pong.placementVersion);
    },
    onPing: (id, roundTripMs) => parts.coordinator.pinged(id, roundTripMs),
    onStatus: (id, status) => parts.coordinator.believed(id, status),
    isRecognized: (id) => parts.connections.introduced.get(id)?.reachable === true,
    // Until the node knows its cluster, one wrong address would lead it to all nodes of another.
    seeds: () => (clusterIdentity() === '' ? seeds : [...seeds, ...(settings.given ?? [])]),
    onMoved(id, address) {
      moved.record(id, address);
      onMoved?.(id, address);
    },
    ...(askSeed && {
      askSeed: (address, deadlineMs) => askSeed(address, deadlineMs, clusterIdentity),
    }),
  });
}

/** Decides whether this node may serve, and rebuilds it if not. */
function createBootstrap(context: Context): Bootstrap {
  const { ports, system, tempo, parts, placement } = context;
  const { clock, timers } = ports;
  const { replica } = parts;
  const { sharedWith } = parts.connections;
  const placementVersion = (): number => placement().version;
  return new Bootstrap({
    replica,
    groups: () => parts.connections.groups,
    rejoin: (signal) => parts.reconfiguration.rejoin(signal),
    peerOf: (id) => parts.connections.introduced.get(id),
    tempo,
    sharedWith,
    newRebuild(signal) {
      const { whileRebuilding: self, horizons, sweeper, promiseTransfer: promises } = replica;
      const own = { self, horizons, sweeper, promises };
      return new Rebuild({ ...own, clock, timers, placementVersion }, signal);
    },
    ...system,
  });
}

/** Hints, anti-entropy and tombstones. */
function maintenanceOf(context: Context): Maintenance {
  const { system, tempo, parts, placement, quarantined, peerOf } = context;
  const { replica } = parts;
  const { sharedWith } = parts.connections;
  const { counters } = parts.coordinator;
  return createMaintenance({
    replica,
    others: () => parts.connections.others,
    mayRepair: (...asked) => parts.reconfiguration.mayRepair(...asked),
    peerOf,
    sharedWith,
    placement,
    requests: {
      underWay: () => counters.inFlight,
      begun: () => counters.reads + counters.scans,
    },
    settle: (key, above, deadlineMs) => parts.coordinator.settle(key, above, deadlineMs),
    quarantined,
    tempo,
    ...system,
  });
}

/** Carries out member changes. */
function createReconfiguration(context: Context): Reconfiguration {
  const { settings, system, parts, quarantined } = context;
  const { replica } = parts;
  return new Reconfiguration({
    replica,
    peerOf: (id) => parts.connections.introduced.get(id),
    addressOf: (id) => parts.connections.addressOf(id),
    withNonMember: (node, use) => parts.connections.withNonMember(node, use),
    settle: (key, above, deadlineMs) => parts.coordinator.settle(key, above, deadlineMs),
    quarantined,
    busy: parts.maintenance.busy,
    needsSeeds: settings.needsSeeds ?? false,
    certified: settings.certified,
    ...system,
  });
}

/** Tells the parts, and the other nodes, when the state of this node changes. */
function followChanges(context: Context): void {
  const { ports, parts, clusterIdentity } = context;
  const { log } = ports;
  const { replica } = parts;
  replica.list.onChange = () => {
    if (parts.connections.follow()) parts.bootstrap.changed();
    parts.reconfiguration.changed();
  };
  const announce = (): void => {
    for (const peer of parts.connections.others) peer.announce();
  };
  replica.servingState.onChange = () => {
    replica.changes.end();
    parts.reconfiguration.restart();
    parts.bootstrap.changed();
    parts.agreement.changed();
    announce();
  };
  replica.clusterIdentity.onKnown = () => {
    log.info(
      { event: 'cluster.identified', clusterIdentity: clusterIdentity() },
      'the cluster has an identity',
    );
    parts.finalizer.changed();
    announce();
  };
}

/** Answers the calls of other nodes that the replica does not answer itself. */
function answerPeers(context: Context): void {
  const { limits, parts } = context;
  const { replica } = parts;
  const isOther = (id: string): boolean => parts.connections.introduced.has(id);
  replica.answer('store-hints', answerHintRequests(replica.hints, limits, isOther));
  replica.answer('members', async () => ({
    kind: 'reply',
    members: parts.connections.gossip.rumours,
  }));
  replica.answer('probe', async ({ target }, deadlineMs) => ({
    kind: 'reply',
    reached: await parts.connections.gossip.reaches(target, deadlineMs),
  }));
}

function welcomeOf(context: Context): Welcome {
  const {
    ports,
    nodeId,
    clusterName,
    clusterId,
    maxDriftMs,
    knows,
    limits,
    parts,
    placement,
    quarantined,
    clusterIdentity,
  } = context;
  const { clock } = ports;
  const { replica } = parts;
  return {
    nodeId,
    clusterName,
    clusterId,
    clusterIdentity: clusterIdentity(),
    members: placement().members.map((member) => ({
      ...member,
      address: parts.connections.gossip.addressOf(member.id) ?? member.address,
    })),
    replicationFactor: replica.list.layout.list.replication,
    placementVersion: replica.list.layout.list.version,
    wallMs: clock.wallMs(),
    quarantined: quarantined(),
    maxDriftMs,
    maxKeyBytes: limits.maxKeyBytes,
    maxValueBytes: limits.maxValueBytes,
    knows,
    needs: replica.features.needs,
  };
}

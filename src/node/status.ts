// Builds the report behind `kvctl node status` by collecting state from all of a node's components.
// The health check shares some of its helpers.

import { ACCESS_KEY } from '../core/access/access-record.js';
import { toHex } from '../core/bytes.js';
import { hasRegionalQuorum, isCutOff } from '../core/cluster/fault-tolerance.js';
import { allPartitions } from '../core/cluster/partition-set.js';
import { partitionOf } from '../core/cluster/placement.js';
import { NO_ADDRESS } from '../core/members/addresses.js';
import { idsOf } from '../core/members/member-list.js';
import { hashKey } from '../core/cluster/key-groups.js';
import { FULL_DISK_REASON } from '../io/observations.js';
import type { Clock } from '../io/ports/clock.js';
import { anonymousMemoryBytes, readResources } from '../io/resources.js';
import { listSetAside } from '../io/level/recovery/set-aside.js';
import type { Node } from './create-node.js';
import { RELEASE } from '../release.js';
import { buildGossipReports, buildHintsReport, buildRepairStatus } from './repairs.js';
import type { StopAnnouncement } from './stop-announcement.js';
import type { InjectedFaults } from '../wire/links/link-faults.js';
import type { PeerLink } from '../wire/links/peer-link.js';
import type {
  ContentsReport,
  NodeStatusReport,
  PeerStatusReport,
  IdentityReport,
  IgnoredSetting,
  StatusRequestOptions,
} from '../wire/messages/reports.js';
import { listPendingFeatures } from '../core/cluster/features.js';
import { needsOperator } from '../replica/membership/introduced-peer.js';
import type { Observer } from '../observe/observer.js';

export interface StatusSources {
  /** The caller's options, which select the sections to include. */
  readonly request: StatusRequestOptions;
  readonly node: Node;
  readonly observer: Observer;
  readonly links: readonly PeerLink[];
  readonly faults: InjectedFaults;
  readonly clock: Clock;
  /** A time on the monotonic clock. */
  readonly startedAtMs: number;
  readonly isStopping: boolean;
  /** The planned stops that `kvctl cluster prepare-stop` has announced. */
  readonly announcement: StopAnnouncement;
  readonly dataFolder: string;
  /** The state of the node's TLS certificates. */
  readonly identity: IdentityReport;
  /** Set if the data folder was deleted or replaced while the node ran. */
  readonly folderProblem: string | undefined;
  /** The listen address if it is a loopback address by mistake, and otherwise ''. */
  readonly loopbackAddress: string;
  readonly trustFolder: boolean;
  readonly unsafeFaults: boolean;
  readonly ignoredSettings: readonly IgnoredSetting[];
  /** For each role, how many calls its rate limit has rejected, and the time of the last one. */
  readonly rateLimitedByRole: ReadonlyMap<
    string,
    { readonly calls: number; readonly atMs: number }
  >;
}

/** Collects the node's status. Nothing is cached or computed in advance. */
export async function reportStatus(sources: StatusSources): Promise<NodeStatusReport> {
  const { node, links, faults, clock } = sources;
  const { nodeId, clusterName, clusterId, clusterIdentity = '' } = node.buildWelcome();
  const { counters } = node.coordinator;
  // A `brief` status omits the store's size and the long lists.
  const { brief, partitionDigests } = sources.request;
  const withStoreSize = !brief;
  const replica = await node.replica.status(withStoreSize);
  const resources = await readResources(sources.dataFolder);
  // The Merkle trees that anti-entropy compares.
  const { trees } = node.replica;
  const features = node.replica.features.report;
  const peerIds = links.map((link) => link.nodeId);
  const gossipReports = buildGossipReports(node);
  const { placement } = node.replica.memberList.layout;
  const unreachableIds = [
    ...idsOf(placement.members)
      .filter((id) => id !== nodeId)
      .filter((id) => !node.coordinator.canReach(id)),
    ...gossipReports.filter(({ status }) => status === 'dead').map((report) => report.nodeId),
  ];
  return {
    nodeId,
    clusterName,
    clusterId,
    clusterIdentity,
    release: RELEASE,
    upgrade: {
      // The features that the node supports, requires and may use.
      ...features,
      // `pending` lists the features that have yet to be finalized. A node that has never served
      // with another release or folder (`isNew`) has none.
      pending: node.replica.features.isNew ? [] : listPendingFeatures(features),
    },
    ...determineState(sources),
    memberChange: node.members.status(),
    uptimeMs: Math.round(clock.monotonicMs() - sources.startedAtMs),
    wallMs: clock.wallMs(),
    load: {
      ...sources.observer.load(peerIds),
      resources: {
        ...resources,
        diskReservedBytes: node.replica.space?.reservedBytes ?? 0,
        memorySettingBytes: node.replica.memoryBytes,
        indexCapacity: node.replica.index.capacity,
        tableMemoryBytes: replica.tableMemoryBytes,
      },
      hedges: counters.hedges,
      // The records written to disk so far, and the writes that are waiting for the disk.
      commitRecords: replica.applied,
      commitWaiting: replica.waiting,
    },
    hlc: node.replica.hlc.latest,
    // The clock watch reports how far the peers' median is ahead of this node, but operators expect
    // the opposite sign. `0 - x` avoids -0.
    offsetMs: 0 - node.clockWatch.offsetMs(),
    // Writes that were refused because their version was too far from this node's clock.
    driftRefusals: counters.driftRefusals + replica.driftRefusals,
    commitCounter: replica.commitCounter,
    storeBytes: replica.storeBytes ?? 0,
    storeReads: replica.storeReads,
    digest: toHex(replica.digest),
    ...(partitionDigests && trees.ready && { partitionDigests: trees.digests(allPartitions()) }),
    ...(node.replica.keyGroups && trees.ready && { partitionKeys: trees.countKeys() }),
    inFlight: counters.inFlight,
    memoryBytes: anonymousMemoryBytes(),
    peers: links.map((link) => buildPeerReport(link, node)),
    faults: faults.describe(),
    writes: counters.writes,
    reads: counters.reads,
    repairs: counters.repairs,
    // Requests refused with OVERLOADED.
    shed: counters.shed,
    writer: node.replica.writer,
    incarnation: toHex(node.replica.incarnation),
    snapshots: {
      held: node.replica.snapshots.count,
      lastBackupMs: node.replica.snapshots.lastBackupMs,
      lastBackupWithoutRolesMs: node.replica.snapshots.lastBackupWithoutRolesMs,
    },
    transactions: node.coordinator.transactions.status(node.replica.openRecords.intents),
    watches: node.coordinator.feeder.status(),
    hints: buildHintsReport(node),
    repair: { ...buildRepairStatus(node, clock), ...(brief && { rounds: [] }) },
    members: brief ? [] : gossipReports,
    // Damaged stores that were moved away.
    setAside: brief ? [] : await listSetAside(sources.dataFolder).catch(() => []),
    identity: sources.identity,
    ...(node.access && { access: { version: node.access.savedVersion } }),
    conditions: {
      folderGone: sources.folderProblem !== undefined,
      loopbackAddress: sources.loopbackAddress,
      trustFolder: sources.trustFolder,
      unsafeFaults: sources.unsafeFaults,
      awaitsInit: node.init.isAwaited,
      limitedRoles: Array.from(sources.rateLimitedByRole, ([role, { calls, atMs }]) => ({
        role,
        calls,
        agoMs: Math.round(clock.monotonicMs() - atMs),
      })),
      injected: faults.settings,
      // Running clones of a member (started on a copy of its folder) that this node has refused.
      refusedCopies: node.connections.refusedCopies,
      ignoredSettings: sources.ignoredSettings,
      stopIntent: sources.announcement.intent,
      stopWaitReason: sources.announcement.waitReason,
      stoppingPeers: sources.announcement.stoppingPeers,
      // Members that have not yet found this node serving, and so send it no requests.
      unheardPeers: node.connections.unnotifiedMembers,
      // Whether the node can serve all keys at LOCAL_QUORUM, and its zone could do so without it.
      hasRegionalQuorum: hasRegionalQuorum(placement, nodeId, unreachableIds),
      // Whether the node reaches no quorum, or is on the worse side of a network partition.
      cutOff: isCutOff(placement, nodeId, unreachableIds),
    },
    contents: replica.treesReady ? buildContentsReport(replica, node) : undefined,
  };
}

/**
 * Returns whether the node must reject all authenticated callers because it has not loaded the
 * access roles yet.
 */
export function lacksRoles({ access }: Node): boolean {
  return access !== undefined && access.roles === undefined;
}

/**
 * Returns the node's state if it was removed, is still copying its partitions, or is joining.
 * Returns undefined for a member that serves all its partitions.
 */
export function findMembershipProblem({
  replica,
  reconfiguration,
}: Node): Pick<NodeStatusReport, 'state' | 'reason'> | undefined {
  const { layout, hasAllPartitions } = replica.memberList;
  const reason = reconfiguration.whyNotMember();
  if (reason !== undefined) return { state: 'removed', reason };
  if (!hasAllPartitions) return { state: 'refilling', reason: reconfiguration.report().waitReason };
  // `next` is the member list that a planned change leads to, and `voters` are the current members.
  const isJoining = layout.list.next !== undefined && !layout.voters.includes(replica.nodeId);
  return isJoining
    ? { state: 'waiting', reason: 'it is joining the cluster, and is copying data in advance' }
    : undefined;
}

/** Summarizes the stored data. The key count excludes tombstones and the internal access record. */
function buildContentsReport(
  status: Awaited<ReturnType<Node['replica']['status']>>,
  node: Node,
): ContentsReport {
  const { records, tombstones, storeBytes, liveBytes } = status;
  // `access.version` is set once the cluster has an access record.
  const storesAccessRecord =
    Boolean(node.access?.version) &&
    node
      .replicasOf(partitionOf(hashKey(ACCESS_KEY, node.replica.keyGroups)))
      .includes(node.replica.nodeId);
  const keys = Math.max(records - tombstones - Number(storesAccessRecord), 0);
  if (storeBytes === undefined || liveBytes === undefined) return { keys, tombstones };
  const live = Math.min(liveBytes, storeBytes);
  return { keys, tombstones, liveBytes: live, deadBytes: storeBytes - live };
}

/** Determines the node's overall state. The first condition that applies wins. */
function determineState({
  node,
  isStopping,
  folderProblem,
}: StatusSources): Pick<NodeStatusReport, 'state' | 'reason'> {
  if (isStopping) return { state: 'stopping', reason: 'it was told to stop' };
  const problem = folderProblem ?? node.replica.problem;
  if (problem !== undefined) return { state: 'read-only', reason: problem };
  const { state, reason } = node.replica.servingState;
  // A node that a rescue excluded (`isLost`) does not serve either.
  // `findMembershipProblem` reports that case.
  if (state !== 'serving' && !node.replica.memberList.isLost) return { state, reason };
  const membershipProblem = findMembershipProblem(node);
  if (membershipProblem !== undefined) return membershipProblem;
  if (lacksRoles(node)) {
    return { state: 'waiting', reason: 'it has not read the access record from a quorum yet' };
  }
  if (node.replica.isFull) return { state: 'read-only', reason: FULL_DISK_REASON };
  if (node.clockWatch.quarantined()) {
    const offsetMs = Math.round(node.clockWatch.offsetMs());
    return {
      state: 'quarantined',
      reason: `its clock is ${Math.abs(offsetMs)} ms ${offsetMs > 0 ? 'behind' : 'ahead of'} the median; it coordinates no writes`,
    };
  }
  // The finalizer completes upgrades, and may keep the node from serving meanwhile.
  const upgradeBlocker = node.finalizer.whyNotReady();
  if (upgradeBlocker !== undefined) return { state: 'waiting', reason: upgradeBlocker };
  return { state: 'serving', reason: '' };
}

function buildPeerReport(link: PeerLink, node: Node): PeerStatusReport {
  const clockReading = node.clockWatch.peers().find(({ nodeId }) => nodeId === link.nodeId);
  return {
    nodeId: link.nodeId,
    address: link.address,
    ...determinePeerState(link, node),
    roundTripMs: clockReading?.roundTripMs ?? link.roundTripMs ?? 0,
    offsetMs: clockReading?.offsetMs ?? 0,
    quarantined: clockReading?.quarantined ?? false,
  };
}

/**
 * Determines a peer's state. 'connected' means that requests are sent to it, and 'tripped' means
 * that it is skipped because its circuit breaker is open.
 */
function determinePeerState(
  { nodeId, address, state }: PeerLink,
  node: Node,
): Pick<PeerStatusReport, 'state' | 'reason'> {
  if (address === NO_ADDRESS) {
    const reason = "its address is not known: add it to this node's members";
    return { state: 'connecting', reason };
  }
  if (state.kind !== 'connected') return { state: state.kind, reason: state.reason };
  const refusal = node.refusalOf(nodeId);
  if (refusal !== undefined) {
    return { state: needsOperator(refusal) ? 'refused' : 'connecting', reason: refusal.message };
  }
  if (node.coordinator.isCircuitOpen(nodeId)) {
    return {
      state: 'tripped',
      reason: 'it has stopped answering; it is used again once it answers a ping',
    };
  }
  if (!node.coordinator.canReach(nodeId)) {
    return {
      state: 'connecting',
      reason: 'it is connected, but is not serving yet; its own status says why',
    };
  }
  return { state: 'connected', reason: '' };
}

import type { Version } from '../../core/records/version.js';
import { versionFromWire, versionToWire } from './codec.js';
import type { v1 } from './messages.js';
import { featuresFromWire } from './rpc-fields.js';
import type { Features } from '../../core/cluster/features.js';
import type { MemberChangeReport } from '../../io/messages/member-rpcs.js';
import type { LoadStatus } from '../../io/observations.js';
import { plainMessage, reportedWord, type Plain } from './plain-message.js';
import { NO_BYTES } from '../../core/bytes.js';

// What operators are told. The proto file says what the fields mean.

/** Every state of a node, in the order in which metrics list them. */
export const NODE_STATES = [
  'serving',
  'quarantined',
  'read-only',
  'waiting',
  'refilling',
  'stopping',
  'removed',
] as const;

/** The optional parts are absent for nodes of earlier releases. */
export type NodeStatusReport = Plain<
  v1.NodeStatus,
  {
    state: (typeof NODE_STATES)[number];
    /** The highest version that the node has issued or seen. */
    hlc: Version;
    peers: readonly PeerStatusReport[];
    repair: RepairStatusReport;
    members: readonly BeliefReport[];
    /** Undefined while it is not known. */
    contents: ContentsReport | undefined;
    /** `pending`: what waits for `kvctl cluster finalize`. */
    upgrade?: Features & { readonly pending: readonly string[] };
    transactions?: Plain<v1.TransactionsStatus>;
    snapshots?: Plain<v1.SnapshotsStatus>;
    memberChange?: MemberChangeReport;
    watches?: Plain<v1.WatchesStatus, { resolvedAgeMs?: number }>;
    identity?: IdentityReport;
    load?: LoadStatus;
    access?: Plain<v1.AccessStatus>;
    conditions?: Conditions;
    partitionDigests?: Uint8Array;
  }
>;
export type PeerStatusReport = Plain<
  v1.PeerStatus,
  { state: 'connected' | 'connecting' | 'tripped' | 'refused' }
>;
export type BeliefReport = Plain<v1.MemberBelief, { status: 'alive' | 'suspect' | 'dead' }>;
export type ContentsReport = Plain<v1.StoreContents, { liveBytes?: number; deadBytes?: number }>;
export type HintsReport = Plain<v1.HintsStatus>;
export type IdentityReport = Plain<v1.IdentityStatus>;
export type CertificateReport = Plain<v1.CertificateInUse>;
export type Conditions = Plain<v1.Conditions, { injected: FaultSettings }>;
export type StatusAsked = Partial<Plain<v1.StatusRequest>>;

export type RepairStatusReport = Plain<v1.RepairStatus, { rounds: readonly RoundReport[] }>;
export type RoundReport = Plain<
  v1.RepairRound,
  { result: 'never' | 'equal' | 'mended' | 'incomplete' }
>;
export type RepairProgressReport = Plain<v1.RepairProgress>;
export type PeerRepairReport = Plain<v1.PeerRepair>;
export type VerifyProgressReport = Plain<v1.VerifyProgress>;
export type VerifySummaryReport = Plain<v1.VerifySummary>;
export type DifferenceReport = Plain<v1.Difference, { replicas: readonly ExplainedReplica[] }>;
export type DiskCheckReport = Plain<v1.DiskCheck>;

/** What every replica of a key holds, and which record wins. */
export type ExplainReport = Plain<
  Omit<v1.ExplainResponse, 'local'>,
  { replicas: readonly ExplainedReplica[] }
>;
export type ExplainedReplica = Plain<
  v1.ExplainReplica,
  {
    result: 'found' | 'absent' | 'refused' | 'failed' | 'unreachable';
    version?: Version;
    expiresAtMs?: number;
  }
>;
export type LocalKeyReport = Plain<
  v1.LocalKey,
  { promised?: Version; committed?: Version; rounds: readonly RoundReport[] }
>;

/** Faults that can be injected into a node started with --unsafe-faults. */
export type FaultSettings = Plain<v1.Faults>;

export const NO_FAULT_SETTINGS: FaultSettings = {
  dropTo: [],
  dropFrom: [],
  delayMs: 0,
  skewMs: 0,
};

export function statusToWire(report: NodeStatusReport): v1.NodeStatus.$Properties {
  return { ...report, hlc: versionToWire(report.hlc), contents: report.contents ?? null };
}

/** The order of the fields is that of `kvctl node status -o json`. */
export function statusFromWire(decoded: v1.NodeStatus): NodeStatusReport {
  const status = plainMessage(decoded) as NodeStatusReport;
  return {
    nodeId: status.nodeId,
    clusterName: status.clusterName,
    clusterId: status.clusterId,
    clusterIdentity: status.clusterIdentity,
    release: status.release,
    ...(status.upgrade && {
      upgrade: { ...featuresFromWire(status.upgrade), pending: status.upgrade.pending },
    }),
    ...(status.snapshots && { snapshots: status.snapshots }),
    ...(status.transactions && { transactions: status.transactions }),
    ...(status.watches && { watches: status.watches }),
    ...(status.memberChange && { memberChange: status.memberChange }),
    state: status.state,
    reason: status.reason,
    uptimeMs: status.uptimeMs,
    wallMs: status.wallMs,
    hlc: versionFromWire(decoded.hlc ?? {}, 'hlc'),
    offsetMs: status.offsetMs,
    driftRefusals: status.driftRefusals,
    commitCounter: status.commitCounter,
    storeBytes: status.storeBytes,
    storeReads: status.storeReads,
    digest: status.digest,
    inFlight: status.inFlight,
    memoryBytes: status.memoryBytes,
    peers: status.peers,
    faults: status.faults,
    writes: status.writes,
    reads: status.reads,
    repairs: status.repairs,
    shed: status.shed,
    writer: status.writer,
    incarnation: status.incarnation,
    hints: status.hints,
    repair: status.repair,
    members: status.members,
    setAside: status.setAside,
    ...(status.load && { load: status.load }),
    ...(status.access && { access: status.access }),
    ...(status.identity && { identity: status.identity }),
    contents: status.contents,
    ...(status.conditions && { conditions: status.conditions }),
    ...(decoded.partitionDigests.length > 0 && { partitionDigests: decoded.partitionDigests }),
  };
}

export function explainToWire(report: ExplainReport): v1.ExplainResponse.$Properties {
  return { ...report, replicas: report.replicas.map(replicaToWire) };
}

export function explainFromWire(response: v1.ExplainResponse): ExplainReport {
  return {
    partition: response.partition,
    winner: response.winner,
    why: response.why,
    replicas: response.replicas.map(replicaFromWire),
  };
}

export function localKeyToWire(local: LocalKeyReport): v1.LocalKey.$Properties {
  const { node, hintsOwed, promised, committed, rounds } = local;
  return {
    node,
    hintsOwed,
    ...(promised === undefined ? {} : { promised: versionToWire(promised) }),
    ...(committed === undefined ? {} : { committed: versionToWire(committed) }),
    rounds,
  };
}

export function localKeyFromWire(
  local: v1.LocalKey.$Properties | null | undefined,
): LocalKeyReport {
  return {
    node: local?.node ?? '',
    hintsOwed: local?.hintsOwed ?? [],
    ...(local?.promised ? { promised: versionFromWire(local.promised, 'local.promised') } : {}),
    ...(local?.committed ? { committed: versionFromWire(local.committed, 'local.committed') } : {}),
    rounds: plainMessage(local?.rounds ?? []) as RoundReport[],
  };
}

export function differenceToWire(difference: DifferenceReport): v1.Difference.$Properties {
  const { partition, key, replicas } = difference;
  return { partition, key, replicas: replicas.map(replicaToWire) };
}

export function differenceFromWire(difference: v1.Difference.$Properties): DifferenceReport {
  return {
    partition: difference.partition ?? 0,
    key: difference.key ?? NO_BYTES,
    replicas: (difference.replicas ?? []).map(replicaFromWire),
  };
}

function replicaToWire(report: ExplainedReplica): v1.ExplainReplica.$Properties {
  const { version, ...rest } = report;
  return { ...rest, ...(version === undefined ? {} : { version: versionToWire(version) }) };
}

function replicaFromWire(replica: v1.ExplainReplica.$Properties): ExplainedReplica {
  return {
    node: replica.node ?? '',
    result: reportedWord(replica.result),
    ...(replica.version ? { version: versionFromWire(replica.version, 'replicas.version') } : {}),
    digest: replica.digest ?? '',
    recordBytes: replica.recordBytes ?? 0,
    valueBytes: replica.valueBytes ?? 0,
    tombstone: replica.tombstone ?? false,
    ...(replica.expiresAtMs ? { expiresAtMs: replica.expiresAtMs } : {}),
    expired: replica.expired ?? false,
    hidden: replica.hidden ?? false,
    reason: replica.reason ?? '',
  };
}

import type { Version } from '../../core/records/version.js';
import { versionOrNull, versionToWire } from './codec.js';
import type { v1 } from './messages.js';
import type { Features } from '../../core/cluster/features.js';
import type { MemberChangeReport } from '../../io/messages/member-rpcs.js';
import { plainMessage, type Plain } from './plain-message.js';

// The types of the reports that a node sends to operator tools: status, repair, verification, load,
// traces and key explanations. `Plain<Message, Overrides>` is a protobuf message as a plain object,
// with narrower types for some fields. proto/quorate.proto documents the fields.

/**
 * All node states, in the order in which metrics list them. A `quarantined` node has a wrong clock.
 * A `waiting` node does not know yet whether it is new or has lost data, and a `refilling` node is
 * being rebuilt after losing its data.
 */
export const NODE_STATES = [
  'serving',
  'quarantined',
  'read-only',
  'waiting',
  'refilling',
  'stopping',
  'removed',
] as const;

/** The progress of a planned stop, as announced by `kvctl prepare-stop`. */
export const STOP_INTENTS = ['none', 'waiting', 'stopping'] as const;
export type StopIntent = (typeof STOP_INTENTS)[number];
export const MAX_STOP_REASON_LENGTH = 1_000;
/**
 * The value that `Cluster.AnnounceStop` takes instead of a stop intent, to announce that another
 * member is stopping.
 */
export const PEER_STOPPING = 'peer-stopping';

/** A node's status. */
export type NodeStatusReport = Plain<
  v1.NodeStatus,
  {
    state: (typeof NODE_STATES)[number];
    /** The highest version that the node has issued or seen. */
    hlc: Version;
    peers: readonly PeerStatusReport[];
    repair: RepairStatusReport;
    members: readonly GossipStatusReport[];
    /** Undefined while the node does not know what its store contains. */
    contents: ContentsReport | undefined;
    /** `pending` lists the features that are waiting for `kvctl cluster finalize`. */
    upgrade: Features & { readonly pending: readonly string[] };
    transactions: Plain<v1.TransactionsStatus>;
    snapshots: Plain<v1.SnapshotsStatus>;
    memberChange?: MemberChangeReport;
    watches: Plain<v1.WatchesStatus, { resolvedAgeMs?: number }>;
    identity?: IdentityReport;
    load: LoadStatus;
    access?: Plain<v1.AccessStatus>;
    conditions: Conditions;
    partitionDigests?: Uint8Array;
    partitionKeys?: readonly number[];
  }
>;
/**
 * The state of the link to one peer. `tripped` means that its circuit breaker is open, and
 * `refused` that the handshake was rejected.
 */
export type PeerStatusReport = Plain<
  v1.PeerStatus,
  { state: 'connected' | 'connecting' | 'tripped' | 'refused' }
>;
/** A member's status according to gossip. */
export type GossipStatusReport = Plain<v1.MemberBelief, { status: 'alive' | 'suspect' | 'dead' }>;
export type ContentsReport = Plain<v1.StoreContents, { liveBytes?: number; deadBytes?: number }>;
export type HintsReport = Plain<v1.HintsStatus>;
export type IdentityReport = Plain<v1.IdentityStatus>;
export type CertificateReport = Plain<v1.CertificateInUse>;
export type Conditions = Plain<v1.Conditions, { injected: FaultSettings; stopIntent: StopIntent }>;
export type IgnoredSetting = Plain<v1.IgnoredSetting>;
export type StatusRequestOptions = Partial<Plain<v1.StatusRequest>>;

export type RepairStatusReport = Plain<v1.RepairStatus, { rounds: readonly RepairRoundReport[] }>;
/**
 * The last anti-entropy comparison with one peer. `never` means that there has been none, and
 * `mended` that differences were repaired.
 */
export type RepairRoundReport = Plain<
  v1.RepairRound,
  { result: 'never' | 'equal' | 'mended' | 'incomplete' }
>;
export type RepairProgressReport = Plain<v1.RepairProgress>;
export type PeerRepairReport = Plain<v1.PeerRepair>;
export type VerifyProgressReport = Plain<v1.VerifyProgress>;
export type VerifySummaryReport = Plain<v1.VerifySummary>;
export type DifferenceReport = Plain<v1.Difference, { replicas: readonly ExplainedReplica[] }>;
export type DiskCheckReport = Plain<v1.DiskCheck>;
export type RepairEvent = Partial<Plain<v1.RepairEvent>>;
export type VerifyEvent = Partial<Plain<v1.VerifyEvent, { difference: DifferenceReport }>>;

export type LoadStatus = Plain<v1.LoadStatus>;
export type Durations = Plain<v1.Durations>;
export type DiskLoad = Plain<v1.DiskLoad>;
export type LoopLoad = Plain<v1.LoopLoad>;
export type SlowResponse = Plain<v1.SlowResponse>;
export type SampleReport = Plain<v1.SamplePartitionResponse>;
export type LoggedRequest = Plain<v1.LoggedRequest>;
export type LoggedCommit = Plain<v1.LoggedCommit>;
export type LoggedEvent = Plain<v1.LoggedEvent>;
export type Span = Plain<
  v1.Span,
  {
    kind: 'INTERNAL' | 'SERVER' | 'CLIENT';
    texts: Record<string, string>;
    numbers: Record<string, number>;
  }
>;

/** What each replica of a key stores, and which record wins. */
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
/**
 * What one node knows about a key besides its record. `promised` and `committed` are the horizons
 * of the key's partition, and `rounds` the last anti-entropy comparison with each other replica.
 */
export type LocalKeyReport = Plain<
  v1.LocalKey,
  {
    promised?: Version;
    committed?: Version;
    rounds: readonly RepairRoundReport[];
    stage?: LocalStageReport;
  }
>;
export type LocalStageReport = Plain<
  v1.LocalStage,
  { transaction: Version; outcome: 'undecided' | 'committed' | 'aborted' }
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

/**
 * Omits the fields about partitions that the node did not send, which protobuf decodes as empty.
 */
export function statusFromWire(decoded: v1.NodeStatus): NodeStatusReport {
  const { partitionDigests, partitionKeys, ...status } = plainMessage(decoded) as NodeStatusReport;
  return {
    ...status,
    ...(partitionDigests?.length ? { partitionDigests } : {}),
    ...(partitionKeys?.length ? { partitionKeys } : {}),
  };
}

export function localKeyToWire(local: LocalKeyReport): v1.LocalKey.$Properties {
  const { promised, committed, stage } = local;
  return {
    ...local,
    promised: versionOrNull(promised),
    committed: versionOrNull(committed),
    stage: stage ? { ...stage, transaction: versionToWire(stage.transaction) } : null,
  };
}

export function replicasToWire({ replicas }: ExplainReport | DifferenceReport) {
  return replicas.map((replica) => ({ ...replica, version: versionOrNull(replica.version) }));
}

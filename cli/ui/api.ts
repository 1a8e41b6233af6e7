// The API between the web console's page (in the browser) and its server (`kvctl ui`). Each call is
// `POST /api/NAME` with a JSON body. The server never pushes data, so the nodes do no work for the
// console unless a page is polling.
//
// This file is compiled for both sides, so it must not use Node.js or browser types.

import type { Consistency } from '../../src/core/quorums/consistency.js';
import type { CellRow, ToleranceRow, StalenessResult } from '../admin/view-types.js';
import type { JobStateName } from '../operations/job-states.js';

/** How often a visible page polls. Including response time, a change shows within a second. */
export const POLL_INTERVAL_MS = 800;
export const QUEUES_PER_PAGE = 25;

/** The input and output of each call, by name. */
export interface Calls {
  /** Returns the cluster's health, nodes and metrics. Every visible page polls this call. */
  cluster: (input: object) => ClusterOverview;
  /** Injects or removes a fault. Only the local development cluster supports this. */
  fault: (input: { fault: Fault }) => void;
  /** Turns the demo traffic on or off. */
  load: (input: { on: boolean }) => void;
  /**
   * Lists one page of keys, starting at `from`. `via` is the id of the node to query, or empty for
   * any node.
   */
  keys: (input: { prefix: KeyText; from: KeyText; via: string }) => KeyPage;
  /** Compares the record that each replica stores for a key. */
  copies: (input: { key: KeyText }) => KeyCopiesView;
  /** Reads the value that one replica stores, without read repair. */
  value: (input: {
    key: KeyText;
    node: string;
    maxBytes?: number | undefined;
  }) => SeenValue & { base64: string };
  get: (input: KeyTarget) => RequestResult;
  /**
   * Writes a value, unless the key has changed since the user loaded `seen`. `ttl` is a duration or
   * `never`. If it is empty, the key keeps the expiry in `seen`.
   */
  put: (input: KeyTarget & { seen: SeenValue; base64: string; ttl: string }) => RequestResult;
  delete: (input: KeyTarget & { seen: SeenValue }) => RequestResult;
  /** Searches the keys under `prefix` for queues, for a limited time. `next` is the next `from`. */
  queues: (input: { prefix: KeyText; from: KeyText }) => {
    queues: readonly QueueRef[];
    next: KeyText | undefined;
  };
  /** Counts the jobs of each queue. While a result is null, the same call collects it later. */
  queueCounts: (input: { queues: QueueRef[] }) => { counts: readonly (QueueCounts | null)[] };
  /** Lists one page of jobs. `after` is the `next` of the previous page, or empty. */
  jobs: (input: QueueRef & { state: JobStateName; after: string }) => {
    rows: readonly JobRow[];
    next: string | undefined;
  };
  /** Makes a dead letter a waiting job again. */
  retryJob: (input: QueueRef & { id: string }) => void;
  /** Returns the state of the staleness probe, which measures how often reads are stale. */
  probe: (input: object) => ProbeState;
  startProbe: (input: { seconds: number }) => ProbeState;
  stopProbe: (input: object) => ProbeState;
  /** Lists the slowest recent requests, or the failed ones. */
  requests: (input: { failed: boolean }) => CollectedRows<RequestRow>;
  /** Lists recent log lines that contain `text`. An empty `node` selects all nodes. */
  log: (input: { node: string; text: string; warningsOnly: boolean }) => CollectedRows<LogRow>;
  /** Returns the spans of a trace, and its total duration as `wholeMs`. */
  trace: (input: { id: string }) => CollectedRows<SpanRow> & { wholeMs: number };
}

export type CallName = keyof Calls;
export type CallInput<N extends CallName> = Parameters<Calls[N]>[0];
export type CallOutput<N extends CallName> = ReturnType<Calls[N]>;

/** The bytes of a key or prefix, percent-encoded, as in `user/%ff`. Keys need not be UTF-8. */
export type KeyText = string;

/** The body of every error response. */
export interface Failure {
  readonly code: string;
  readonly message: string;
  readonly advice: string;
  /** Is `unknown` if the request may have taken effect despite the error. */
  readonly outcome: string;
}

/** Table rows collected from all nodes. */
export interface CollectedRows<Row> {
  readonly rows: readonly Row[];
  /** For example, which members did not respond. */
  readonly warnings: readonly string[];
}

export interface ClusterOverview {
  readonly name: string;
  readonly replication: number;
  /** Whether keys with the same `{name}` share a partition. */
  readonly keyGroups: boolean;
  /** The groups of members that hold the same partitions. */
  readonly cells: readonly CellRow[];
  /** For each consistency level, the share of keys that stays available if a node or zone fails. */
  readonly tolerance: readonly ToleranceRow[];
  readonly readOnly: boolean;
  /**
   * Is set only for the local development cluster, which supports fault injection. `isLoaded` says
   * whether the demo traffic is on.
   */
  readonly local: { readonly isLoaded: boolean } | undefined;
  /** A one-line summary of the cluster's health. */
  readonly verdict: string;
  /** The problems that `kvctl doctor` would report. Those without `fails` are warnings. */
  readonly findings: readonly { fails?: boolean; sentence: string; advice: string }[];
  /** Sentences that describe a membership change or an upgrade in progress. */
  readonly changesInProgress: readonly string[];
  readonly nodes: readonly NodeRow[];
  readonly partitions: readonly Partition[];
  readonly history: readonly Sample[];
}

export interface NodeRow {
  readonly id: string;
  readonly zone: string;
  readonly address: string;
  /** The state that the node reports, `unreachable`, or a local process state such as `starting`. */
  readonly state: string;
  /** The explanation of `state`, or empty. */
  readonly reason: string;
  readonly isResponding: boolean;
  readonly release: string | undefined;
  /** The code of the first finding about this node that is a failure, such as `clock-off`. */
  readonly trouble: string | undefined;
  /** The node's clock minus the median of all clocks. Undefined if that is unknown. */
  readonly offsetMs: number | undefined;
  readonly keys: number | undefined;
  readonly requestsPerSecond: number | undefined;
  readonly errorsPerSecond: number | undefined;
  readonly getP99Ms: number | undefined;
  readonly putP99Ms: number | undefined;
  /** The number of pending hints: writes that other replicas missed and this node must deliver. */
  readonly hints: number | undefined;
  readonly memoryBytes: number | undefined;
  /** Descriptions of the injected faults, such as `cut off from n1 and n2`. */
  readonly faults: readonly string[];
  /** The ids of the members from which an injected fault cuts this node off. */
  readonly cutFrom: readonly string[];
  /** The round-trip time in ms to each member that this node can reach, by member id. */
  readonly links: Readonly<Record<string, number>>;
}

/** Whether the replicas of one partition (a hash range of keys) store the same data. */
export interface Partition {
  /** `changing`: the replicas differ, but writes in flight may explain that. */
  readonly state: 'equal' | 'changing' | 'differs' | 'unknown';
  /**
   * The ids of the replicas that were compared, grouped by identical data. `[['n1', 'n2'], ['n3']]`
   * means that n3 differs from the other two.
   */
  readonly groups: readonly (readonly string[])[];
  /** The ids of the replicas that reported no digest, and so were not compared. */
  readonly notCompared: readonly string[];
  /** Changes when a replica's data or connections do. The page then reloads the keys it shows. */
  readonly fingerprint: number;
}

/** Cluster-wide metrics at one point in time, for the charts. Null means unknown. */
export interface Sample {
  readonly atMs: number;
  /** Requests per second. `errors` is a rate too. */
  readonly requests: number | null;
  readonly errors: number | null;
  readonly p99Ms: number | null;
  readonly hints: number | null;
  /** The number of partitions whose replicas differ. */
  readonly differing: number | null;
}

/**
 * A fault to inject or undo. `cut` isolates a node, `delay` slows its messages, and `skew` shifts
 * its clock. `heal` undoes these three on all running nodes, and `up` starts all stopped nodes.
 */
export type Fault =
  | { kind: 'kill' | 'start' | 'pause' | 'resume' | 'cut'; node: string }
  | { kind: 'delay' | 'skew'; node: string; ms: number }
  | { kind: 'heal' | 'up' };

/** An expensive response. The page waits `cooldownMs` before it repeats the call. */
export interface Throttled {
  readonly cooldownMs: number;
}

export interface KeyPage extends Throttled {
  /** The id of the node that listed the keys. */
  readonly via: string;
  readonly rows: readonly KeyRow[];
  /** The `from` of the next page. */
  readonly next: KeyText | undefined;
}

export interface KeyRow {
  readonly key: KeyText;
  /** Is undefined if the row is a folder, which stands for all keys that begin with `key`. */
  readonly version: VersionParts | undefined;
  readonly expiresAtMs?: number | undefined;
}

/** A record's version: a hybrid logical clock timestamp and a writer id. */
export interface VersionParts {
  /** The formatted version. These strings sort in version order. */
  readonly text: string;
  readonly wallMs: number;
  readonly counter: number;
  readonly writer: string;
}

export interface KeyCopiesView extends Throttled {
  readonly partition: number;
  /** A sentence that explains which copy wins. */
  readonly why: string;
  readonly differ: boolean;
  readonly copies: readonly ReplicaCopyView[];
}

export interface ReplicaCopyView {
  readonly node: string;
  readonly holds: 'value' | 'expired' | 'tombstone' | 'nothing' | 'unknown';
  /** Why the replica's copy is unknown. */
  readonly reason: string;
  /** Whether this is the newest copy. */
  readonly wins: boolean;
  readonly version: VersionParts | undefined;
  readonly expiresAtMs: number | undefined;
  readonly bytes: number;
}

/**
 * Identifies the value that the user last saw, without its bytes. The page sends it with a put or
 * delete, which is rejected if a replica stores a newer version.
 */
export interface SeenValue {
  readonly found: boolean;
  readonly version?: string | undefined;
  readonly expiresAtMs?: number | undefined;
}

/** The key of a get, put or delete, and how to send the request. */
export interface KeyTarget {
  key: KeyText;
  level: Consistency;
  /** The coordinator's id, or empty for any replica of the key. LOCAL levels use its zone. */
  via: string;
}

/** The result of a get, put or delete that the user made in the console. */
export interface RequestResult {
  readonly operation: 'get' | 'put' | 'delete';
  readonly level: Consistency;
  readonly via: string;
  /** When the request ended. */
  readonly atMs: number;
  readonly tookMs: number;
  readonly failure?: Failure | undefined;
  /** The version that was written or read. */
  readonly version?: VersionParts | undefined;
  /** The beginning of the value that a get read, or undefined if the key is absent. */
  readonly preview?: string | undefined;
  /** Whether a newer version hides this write. */
  readonly isShadowed?: boolean | undefined;
  /** The coordinator's account of which replicas responded. */
  readonly receipt?: ReceiptRows | undefined;
  /** Is set if the nodes let the console's identity read the request's trace. */
  readonly traceId?: string | undefined;
}

/** How many replicas a request needed, how many responded, and the result from each. */
export interface ReceiptRows {
  readonly needed: number;
  readonly answered: number;
  readonly replicas: readonly {
    readonly node: string;
    readonly result: string;
    readonly reason?: string;
    readonly tookMs: number | undefined;
  }[];
}

export interface QueueRef {
  namespace: string;
  queue: string;
}

/** Has one of its two fields. */
export interface QueueCounts {
  readonly stats?: Readonly<Record<JobStateName, number>> & {
    readonly oldestAgeMs: number;
    readonly longestRunning: { readonly worker: string; readonly runningMs: number } | undefined;
  };
  readonly failure?: Failure;
}

export interface JobRow {
  readonly id: string;
  readonly attempts: number;
  /** When the job is due, when its attempt began, or when it became a dead letter. */
  readonly atMs: number | undefined;
  /** The beginning of the data's JSON, or undefined if the job is unreadable. */
  readonly preview: string | undefined;
  readonly worker?: string;
  readonly error?: string;
  readonly cron?: string;
  readonly timeZone?: string;
}

export interface ProbeState {
  /** The results of the current or last run, or undefined before the first run. */
  readonly run: StalenessResult | undefined;
  readonly isRunning: boolean;
  /** The completed fraction of the run, from 0 to 1. */
  readonly progress: number;
  readonly startedAtMs: number;
  readonly failure: Failure | undefined;
}

export interface RequestRow {
  readonly atMs: number;
  readonly tookMs: number;
  readonly operation: string;
  readonly level: string;
  readonly key: KeyText;
  /** The coordinator's id. */
  readonly through: string;
  readonly waitedFor: readonly string[];
  readonly details: string;
  readonly traceId: string;
}

export interface LogRow {
  readonly atMs: number;
  readonly node: string;
  readonly level: string;
  readonly event: string;
  readonly message: string;
  readonly traceId: string;
}

export interface SpanRow {
  readonly label: string;
  readonly node: string;
  readonly depth: number;
  /** The span's start, relative to the start of the trace. */
  readonly fromMs: number;
  readonly tookMs: number;
  /** Whether the span waits for a call to another node. */
  readonly isCall: boolean;
  readonly error: string;
}

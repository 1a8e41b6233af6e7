// What the page and its server say to each other. Each call is `POST /api/NAME` with JSON. The
// server sends nothing unasked, so a page that does not ask costs the nodes nothing.
//
// This file is compiled for both sides, so it may use types of neither Node.js nor the browser.

import type { Consistency } from '../../src/core/quorums/consistency.js';
import type { ToleranceRow, Staleness } from '../admin/view-types.js';

/** How often a visible page asks. With the time for the answer, a change shows within a second. */
export const EVERY_MS = 800;

export interface Calls {
  cluster: (input: object) => ClusterOverview;
  fault: (input: { fault: Fault }) => void;
  load: (input: { on: boolean }) => void;
  keys: (input: { prefix: KeyText; from: KeyText; via: string }) => KeyPage;
  copies: (input: { key: KeyText }) => Copies;
  /** What one replica holds. Repairs nothing. */
  value: (input: {
    key: KeyText;
    node: string;
    maxBytes?: number | undefined;
  }) => SeenValue & { base64: string };
  get: (input: KeyTarget) => RequestResult;
  /** `ttl` is a duration, or `never`. If it is empty, the expiry stays as it was seen. */
  put: (input: KeyTarget & { seen: SeenValue; base64: string; ttl: string }) => RequestResult;
  delete: (input: KeyTarget & { seen: SeenValue }) => RequestResult;
  probe: (input: object) => ProbeState;
  startProbe: (input: { seconds: number }) => ProbeState;
  stopProbe: (input: object) => ProbeState;
  requests: (input: { failed: boolean }) => Gathered<RequestRow>;
  log: (input: { node: string; text: string; warningsOnly: boolean }) => Gathered<LogRow>;
  trace: (input: { id: string }) => Gathered<SpanRow> & { wholeMs: number };
}

export type Name = keyof Calls;
export type CallInput<N extends Name> = Parameters<Calls[N]>[0];
export type CallOutput<N extends Name> = ReturnType<Calls[N]>;

/** The bytes of a key or prefix, percent-encoded: see key-text.ts. */
export type KeyText = string;

/** The body of every answer that is not a success. */
export interface Failure {
  readonly code: string;
  readonly message: string;
  readonly advice: string;
  /** `unknown`: it may have taken effect. */
  readonly outcome: string;
}

/** Rows from all nodes. */
export interface Gathered<Row> {
  readonly rows: readonly Row[];
  /** For example, which members did not answer. */
  readonly warnings: readonly string[];
}

export interface ClusterOverview {
  readonly name: string;
  readonly replication: number;
  readonly tolerance: readonly ToleranceRow[];
  readonly readOnly: boolean;
  /** Set for the local cluster, which can be made to fail. */
  readonly local: { readonly isLoaded: boolean } | undefined;
  readonly verdict: string;
  readonly findings: readonly { fails?: boolean; sentence: string; advice: string }[];
  /** A member change or an upgrade in progress, in sentences. */
  readonly underWay: readonly string[];
  readonly nodes: readonly NodeRow[];
  readonly partitions: readonly Partition[];
  readonly history: readonly Sample[];
}

export interface NodeRow {
  readonly id: string;
  readonly zone: string;
  readonly address: string;
  /** The state that it reports, `unreachable`, or what has become of a local process. */
  readonly state: string;
  readonly reason: string;
  readonly answers: boolean;
  readonly release: string | undefined;
  readonly offsetMs: number | undefined;
  readonly keys: number | undefined;
  readonly requestsPerSecond: number | undefined;
  readonly errorsPerSecond: number | undefined;
  readonly getP99Ms: number | undefined;
  readonly putP99Ms: number | undefined;
  readonly hints: number | undefined;
  readonly memoryBytes: number | undefined;
  /** What was injected, such as `cut off from n1 and n2`. */
  readonly faults: readonly string[];
  /** The round trip in ms to each member that it reaches, by id. */
  readonly links: Readonly<Record<string, number>>;
}

export interface Partition {
  /** `changing`: the replicas differ, but writes in flight may explain that. */
  readonly state: 'equal' | 'changing' | 'differs' | 'unknown';
  /** The replicas that were compared, in groups that hold the same. */
  readonly groups: readonly (readonly string[])[];
  readonly silent: readonly string[];
  /** Changes when a replica's data or connections do. Until then, the page reads no key again. */
  readonly fingerprint: number;
}

/** The whole cluster at one time. Null: not known. */
export interface Sample {
  readonly atMs: number;
  readonly requests: number | null;
  readonly errors: number | null;
  readonly p99Ms: number | null;
  readonly hints: number | null;
  readonly differing: number | null;
}

export type Fault =
  | { kind: 'kill' | 'start' | 'pause' | 'resume' | 'cut'; node: string }
  | { kind: 'delay' | 'skew'; node: string; ms: number }
  | { kind: 'heal' | 'up' };

/** For a costly answer: the page waits `restMs` before it asks again, however fast keys change. */
export interface Paced {
  readonly restMs: number;
}

export interface KeyPage extends Paced {
  /** The node whose view this is. */
  readonly via: string;
  readonly rows: readonly KeyRow[];
  /** The `from` of the next page. */
  readonly next: KeyText | undefined;
}

export interface KeyRow {
  readonly key: KeyText;
  /** Undefined if the row stands for all keys that begin with `key`. */
  readonly version: VersionParts | undefined;
  readonly expiresAtMs?: number | undefined;
}

export interface VersionParts {
  /** Sorts as versions do. */
  readonly text: string;
  readonly wallMs: number;
  readonly counter: number;
  readonly writer: string;
}

export interface Copies extends Paced {
  readonly partition: number;
  readonly why: string;
  readonly differ: boolean;
  readonly copies: readonly HeldCopy[];
}

export interface HeldCopy {
  readonly node: string;
  readonly holds: 'value' | 'expired' | 'tombstone' | 'nothing' | 'unknown';
  readonly reason: string;
  readonly wins: boolean;
  readonly version: VersionParts | undefined;
  readonly expiresAtMs: number | undefined;
  readonly bytes: number;
}

/** The value that was on the screen. A write is refused if a replica holds a newer one. */
export interface SeenValue {
  readonly found: boolean;
  readonly version?: string | undefined;
  readonly expiresAtMs?: number | undefined;
}

export interface KeyTarget {
  key: KeyText;
  level: Consistency;
  /** The node that coordinates. Empty: a replica of the key. The LOCAL levels count its zone. */
  via: string;
}

/** What became of one request of a person. */
export interface RequestResult {
  readonly operation: 'get' | 'put' | 'delete';
  readonly level: Consistency;
  readonly via: string;
  readonly tookMs: number;
  readonly failure?: Failure | undefined;
  /** The version that was written or read. */
  readonly version?: VersionParts | undefined;
  /** The start of the value that a get has read. Undefined if the key is absent. */
  readonly preview?: string | undefined;
  /** Whether a newer version hides this write. */
  readonly isShadowed?: boolean | undefined;
  readonly receipt?: ReceiptRows | undefined;
  /** Set if the nodes show its trace to this identity. */
  readonly traceId?: string | undefined;
}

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

export interface ProbeState {
  /** Undefined before the first run. */
  readonly run: Staleness | undefined;
  readonly isRunning: boolean;
  /** 0 to 1. */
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
  readonly fromMs: number;
  readonly tookMs: number;
  readonly isCall: boolean;
  readonly error: string;
}

import type { Consistency } from '../core/quorums/consistency.js';
import type { ErrorCode, KvError } from '../core/errors.js';
import type { Receipt } from '../core/quorums/receipt.js';
import type { Version } from '../core/records/version.js';
import type { Codec } from './codec.js';

/**
 * 1 to 4,096 bytes, unless the cluster sets another limit. The prefix of the namespace counts too.
 * Text is stored as UTF-8.
 */
export type Key = string | Uint8Array;

/** Options of every request. Those left out come from {@link KvDefaults}. */
interface RequestOptions {
  /** How many replicas must answer. Default: that of the Kv, or else QUORUM. */
  readonly consistency?: Consistency | undefined;
  /**
   * The zone whose replicas the LOCAL levels count, 1 to 64 characters. Requests also prefer the
   * nodes of this zone. Default: that of the Kv, or else none.
   */
  readonly zone?: string | undefined;
  /**
   * How long the operation may take with all its retries, 1 to 60,000. In a batch or a scan it
   * applies to each item or page. Default: that of the Kv, or else 5,000.
   */
  readonly timeoutMs?: number | undefined;
  /** Makes the call reject with CANCELLED, whose `cause` is the reason. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface ReadOptions extends RequestOptions {
  /**
   * Rejects with STALE if no version at least as new is found. Use it to never read older data than
   * you have seen. Default: any version will do.
   */
  readonly minVersion?: Version | undefined;
  /** Asks which replicas answered; see {@link Entry.receipt}. Default: false. */
  readonly receipt?: boolean | undefined;
}

export interface WriteOptions extends RequestOptions {
  /** Asks which replicas acknowledged the write; see {@link Written.receipt}. Default: false. */
  readonly receipt?: boolean | undefined;
  /**
   * Sends a write again whose outcome is unknown. Give the `version` that the error named, within
   * 60 seconds, and the same value: then the write applies only once. Default: a new version.
   *
   * If it fails again, the outcome stays `unknown`, since the first try may have taken effect. It
   * is `none` only if the arguments were refused before anything was sent, or if the store knows
   * that the write never takes effect.
   */
  readonly version?: Version | undefined;
}

/** When a value expires. An expired value counts as deleted. */
interface Lifetime {
  /**
   * Milliseconds from the write's version until the value expires, 1 to 315,360,000,000 (3,650
   * days). Default: the value does not expire.
   */
  readonly ttlMs?: number | undefined;
  /**
   * When the value expires, in milliseconds since 1970. Use either this or `ttlMs`. Refused if that
   * time has passed. Default: the value does not expire.
   */
  readonly expiresAtMs?: number | undefined;
}

export interface PutOptions extends WriteOptions, Lifetime {}

export interface ScanOptions extends RequestOptions {
  /** Only keys that start with this. Cannot be combined with `gte` or `lt`. Default: all keys. */
  readonly prefix?: Key | undefined;
  /** The lowest key, inclusive. Default: no bound. */
  readonly gte?: Key | undefined;
  /** The upper bound of the keys, exclusive. Default: no bound. */
  readonly lt?: Key | undefined;
  /**
   * Continues after this key, in the direction of the scan: give the last key of the page before,
   * and the same other options. The key need not exist. Default, or if empty: from the beginning.
   */
  readonly after?: Key | undefined;
  /** Scans from the last key to the first. Default: false. */
  readonly reverse?: boolean | undefined;
  /** The most entries over all pages, 1 or more. Default: no limit. */
  readonly limit?: number | undefined;
  /** Returns entries without values, which are then not sent either. Default: false. */
  readonly keysOnly?: boolean | undefined;
  /**
   * The most entries that one request fetches, 1 to 10,000. Deleted and expired keys count. Default:
   * 1,000; up to 4,000 where there are only such keys, and up to 10,000 from a distant cluster.
   */
  readonly pageSize?: number | undefined;
}

/**
 * Defaults for requests. `consistency` applies to reads and writes; `profile` can set each of them,
 * and has priority.
 */
export interface KvDefaults {
  /** Default: QUORUM. */
  readonly consistency?: Consistency | undefined;
  /** One level for reads and one for writes. Default: `consistency` for both. */
  readonly profile?:
    | { readonly read?: Consistency | undefined; readonly write?: Consistency | undefined }
    | undefined;
  /** The zone for the LOCAL levels, whose nodes are also preferred. Default: none. */
  readonly zone?: string | undefined;
  /** How long a request may take with all its retries, 1 to 60,000. Default: 5,000. */
  readonly timeoutMs?: number | undefined;
}

/** How to reach a cluster, and the defaults for requests. */
export interface ClientOptions<V = string> extends KvDefaults {
  /**
   * `host:port` of one or more nodes, as a list or separated by commas. The connection finds the
   * other nodes through them. Default: the member list in the identity file.
   */
  readonly endpoints?: string | readonly string[] | undefined;
  /**
   * The path of an identity file, of a folder with `tls.key`, `tls.crt` and `ca.crt`, or the PEM
   * text itself. With an identity, every connection uses TLS, and a renewed file needs no restart.
   * Default: the environment variable `QUORATE_IDENTITY`. An empty text means no identity.
   */
  readonly identity?: string | undefined;
  /** Turns values into bytes and back. Default: `textCodec`, for strings. */
  readonly codec?: Codec<V> | undefined;
  /**
   * The export `trace` of your `@opentelemetry/api`. A request is then traced, through all nodes,
   * whenever your active span is sampled. Default: no tracing.
   */
  readonly trace?: TraceApi | undefined;
  /**
   * Refuses a call that has an unknown option, or a value that JSON would lose, such as a Set or NaN,
   * with INVALID_ARGUMENT. Default: the call goes on, and the process emits a warning.
   */
  readonly strict?: boolean | undefined;
}

export interface ConnectOptions<V = string> extends ClientOptions<V> {
  /** How long to wait for the first node to answer, 1 to 60,000. Default: 5,000. */
  readonly connectTimeoutMs?: number | undefined;
  /** Cancels connecting, but no later request: each takes its own signal. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

/** What the SDK uses of OpenTelemetry. A copy of its own might not see the application's spans. */
export interface TraceApi {
  getActiveSpan(): TraceSpan | undefined;
  setSpan(context: TraceContext, span: TraceSpan): TraceContext;
  getTracer(name: string): {
    startSpan(
      name: string,
      options: { kind: number; attributes: Record<string, string | number> },
      context?: TraceContext,
    ): TraceSpan;
  };
}

export interface TraceSpan {
  spanContext(): { traceId: string; spanId: string; traceFlags: number };
  updateName(name: string): unknown;
  setAttribute(name: string, value: string): unknown;
  setStatus(status: { code: number; message?: string }): unknown;
  end(): void;
}

export interface TraceContext {
  getValue(key: symbol): unknown;
  setValue(key: symbol, value: unknown): TraceContext;
  deleteValue(key: symbol): TraceContext;
}

/** A key with its value. */
export interface Entry<V> {
  /** The key without the prefix of the namespace. */
  readonly key: Uint8Array;
  /**
   * The key as text. If it is not UTF-8, reading this throws INVALID_ARGUMENT, and a copy of the
   * entry lacks it.
   */
  readonly keyText: string;
  readonly value: V;
  readonly version: Version;
  /** When the value expires, in milliseconds since 1970. Absent if it does not expire. */
  readonly expiresAtMs?: number;
  /** Which replicas answered. Present if the get asked for it. */
  readonly receipt?: Receipt;
}

/** An acknowledged write. */
export interface Written {
  /** The version of this write. At LINEARIZABLE this is the version at which it took effect. */
  readonly version: Version;
  /** Identifies a LINEARIZABLE write for {@link Kv.outcome}. */
  readonly requestId?: string;
  /** The version of a newer write to the key. Reads return that write, not this one. */
  readonly shadowedBy?: Version;
  /** When the value expires, in milliseconds since 1970. Absent if it does not expire. */
  readonly expiresAtMs?: number;
  /** Which replicas acknowledged the write. Present if the write asked for it. */
  readonly receipt?: Receipt;
}

export type BatchOperation<V> =
  | { readonly type: 'get'; readonly key: Key }
  | (Lifetime & {
      readonly type: 'put';
      readonly key: Key;
      readonly value: V;
      readonly version?: Version | undefined;
    })
  | { readonly type: 'delete'; readonly key: Key; readonly version?: Version | undefined };

export type BatchResult<V> =
  /** `entry` is undefined if the key is absent. */
  | { readonly ok: true; readonly type: 'get'; readonly entry: Entry<V> | undefined }
  | { readonly ok: true; readonly type: 'put' | 'delete'; readonly written: Written }
  | { readonly ok: false; readonly type: 'get' | 'put' | 'delete'; readonly error: KvError };

/**
 * `consistency` applies to all operations of the batch. Without it, gets use the default for reads
 * and writes the default for writes.
 */
export interface BatchOptions extends RequestOptions {
  /** Asks for a receipt for each operation. Default: false. */
  readonly receipt?: boolean | undefined;
}

/** The cluster as this connection sees it. */
export interface ClusterView {
  readonly name: string;
  /**
   * A hash of the cluster's name, member ids and replication factor. Two clusters configured alike
   * have the same id.
   */
  readonly id: string;
  /**
   * Drawn at random at the first start of the cluster, so it differs between clusters that are
   * configured alike. 32 hexadecimal characters. Empty until a node has reported it.
   */
  readonly identity: string;
  readonly placementVersion: number;
  readonly replicationFactor: number;
  /** Ordered by id. */
  readonly members: readonly MemberView[];
  /**
   * Endpoints that are not used: they belong to another cluster or use another protocol
   * version.
   */
  readonly refused: readonly RefusedEndpoint[];
  readonly limits: { readonly maxKeyBytes: number; readonly maxValueBytes: number };
  readonly maxDriftMs: number;
  /**
   * Milliseconds by which the servers' clock is ahead of this machine's clock. Versions are
   * corrected by it.
   */
  readonly clockOffsetMs: number;
  /** How often this connection has sent a request to a second node because the first was silent. */
  readonly hedgedRequests: number;
}

export interface MemberView {
  readonly id: string;
  readonly address: string;
  readonly zone: string;
  readonly connected: boolean;
  /** Whether requests go around it, because it has been silent or slow while others answered. */
  readonly lagging: boolean;
  /** Whether its clock is wrong. Such a node coordinates no writes. */
  readonly quarantined: boolean;
  /** Absent until it was measured. */
  readonly roundTripMs?: number;
}

export interface RefusedEndpoint {
  readonly endpoint: string;
  readonly code: ErrorCode;
  readonly message: string;
}

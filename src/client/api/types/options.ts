// The public option and result types for connecting, and for gets, puts, scans and batches.

import type { Consistency } from '../../../core/quorums/consistency.js';
import type { ErrorCode, KvError } from '../../../core/errors.js';
import type { Receipt } from '../../../core/quorums/receipt.js';
import type { Version } from '../../../core/records/version.js';
import type { Codec } from '../codecs/codec.js';

/**
 * A key of 1 to 4,096 bytes including the namespace prefix, unless the cluster has a different
 * limit. Strings are encoded as UTF-8.
 */
export type Key = string | Uint8Array;

/** Options of every request. Those left out come from {@link KvDefaults}. */
interface RequestOptions {
  /** How many replicas must respond. Default: the Kv's setting, or QUORUM. */
  readonly consistency?: Consistency | undefined;
  /**
   * The zone for LOCAL_ONE and LOCAL_QUORUM, 1 to 64 characters. Requests also prefer nodes in this
   * zone. Default: the Kv's setting, or none.
   */
  readonly zone?: string | undefined;
  /**
   * The timeout including all retries, 1 to 60,000. It applies per item in a batch and per page in
   * a scan. Default: the Kv's setting, or 5,000.
   */
  readonly timeoutMs?: number | undefined;
  /**
   * Cancels the call, which rejects with CANCELLED and the abort reason as `cause`. Default: none.
   */
  readonly signal?: AbortSignal | undefined;
}

export interface ReadOptions extends RequestOptions {
  /**
   * The oldest acceptable version. The read rejects with STALE if it finds nothing at least this
   * new, so you can use it for monotonic reads. Default: any version.
   */
  readonly minVersion?: Version | undefined;
  /** Reports which replicas responded, in {@link Entry.receipt}. Default: false. */
  readonly receipt?: boolean | undefined;
}

export interface WriteOptions extends RequestOptions {
  /** Reports which replicas acknowledged the write, in {@link Written.receipt}. Default: false. */
  readonly receipt?: boolean | undefined;
  /**
   * Makes it safe to retry a write whose outcome is unknown. Pass the error's `version` and the
   * same value within 60 seconds, and the write is applied only once. Default: a new version.
   *
   * If the retry fails too, the outcome remains `unknown`, because the first attempt may have
   * succeeded. It is `none` only if the arguments were rejected before sending, or if the cluster
   * knows that the write can never take effect.
   */
  readonly version?: Version | undefined;
}

/** When a value expires. An expired value counts as deleted. */
interface Lifetime {
  /**
   * The time to live, measured from the write's timestamp, 1 to 315,360,000,000 (3,650 days).
   * Default: no expiry.
   */
  readonly ttlMs?: number | undefined;
  /**
   * The expiry time in Unix milliseconds. Must be in the future, and cannot be combined with
   * `ttlMs`. Default: no expiry.
   */
  readonly expiresAtMs?: number | undefined;
}

export interface PutOptions extends WriteOptions, Lifetime {}

export interface ScanOptions extends RequestOptions {
  /** Selects keys with this prefix. Cannot be combined with `gte` or `lt`. Default: all keys. */
  readonly prefix?: Key | undefined;
  /** The inclusive lower bound of the key range. Default: unbounded. */
  readonly gte?: Key | undefined;
  /** The exclusive upper bound of the key range. Default: unbounded. */
  readonly lt?: Key | undefined;
  /**
   * The pagination cursor. Pass the last key of the previous page, with the other options
   * unchanged, to continue after it in the scan direction. The key does not have to exist. By
   * default, or if empty, the scan starts at the beginning.
   */
  readonly after?: Key | undefined;
  /** Scans in descending key order. Default: false. */
  readonly reverse?: boolean | undefined;
  /** The maximum total number of entries to return, at least 1. Default: no limit. */
  readonly limit?: number | undefined;
  /** Omits values, so they are not transferred over the network. Default: false. */
  readonly keysOnly?: boolean | undefined;
  /**
   * The maximum number of entries per request, including deleted and expired keys, 1 to 10,000.
   * Default: 1,000, growing to 4,000 in ranges without live keys and to 10,000 on high-latency
   * connections.
   */
  readonly pageSize?: number | undefined;
}

/**
 * Default request options. `consistency` applies to both reads and writes, unless `profile`
 * overrides it.
 */
export interface KvDefaults {
  /** The consistency level for reads and writes. Default: QUORUM. */
  readonly consistency?: Consistency | undefined;
  /** Separate consistency levels for reads and writes. Default: `consistency` for both. */
  readonly profile?:
    | { readonly read?: Consistency | undefined; readonly write?: Consistency | undefined }
    | undefined;
  /** The zone for LOCAL_ONE and LOCAL_QUORUM. Requests also prefer its nodes. Default: none. */
  readonly zone?: string | undefined;
  /** The request timeout including all retries, 1 to 60,000. Default: 5,000. */
  readonly timeoutMs?: number | undefined;
}

/** Connection settings and default request options. */
export interface ClientOptions<V = string> extends KvDefaults {
  /**
   * One or more `host:port` addresses, as an array or a comma-separated string. The client
   * discovers the remaining nodes from them. Default: the members in the identity file.
   */
  readonly endpoints?: string | readonly string[] | undefined;
  /**
   * The client's TLS credentials: the path of an identity file, the path of a folder containing
   * `tls.key`, `tls.crt` and `ca.crt`, or PEM text. Enables TLS for all connections. Renewed files
   * are picked up without a restart. An empty string means no identity. Default: the
   * `QUORATE_IDENTITY` environment variable.
   */
  readonly identity?: string | undefined;
  /** The codec that serializes values. Default: `textCodec`, for strings. */
  readonly codec?: Codec<V> | undefined;
  /**
   * The `trace` export of `@opentelemetry/api`. Requests made within a sampled span are then traced
   * across all nodes. Default: no tracing.
   */
  readonly trace?: TraceApi | undefined;
  /** Changes nothing, because every connection refuses unknown options. Default: true. */
  readonly strict?: true | undefined;
}

export interface ConnectOptions<V = string> extends ClientOptions<V> {
  /** How long to wait for the first node to respond, 1 to 60,000. Default: 5,000. */
  readonly connectTimeoutMs?: number | undefined;
  /** Cancels the connection attempt. Later requests take their own signals. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * The subset of OpenTelemetry's `trace` API that the SDK uses. The application passes it in,
 * because a separate copy of the library might not see the application's spans.
 */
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

/** A key with its value and metadata. */
export interface Entry<V> {
  /** The key, without the namespace prefix. */
  readonly key: Uint8Array;
  /**
   * The key as a string. If the key is not valid UTF-8, reading this property throws
   * INVALID_ARGUMENT, and copies of the entry omit it.
   */
  readonly keyText: string;
  /**
   * The value. If a scan or watch cannot decode it, reading this property throws the codec's error.
   * Copying the entry then throws too.
   */
  readonly value: V;
  readonly version: Version;
  /** The expiry time in Unix milliseconds, if the value has one. */
  readonly expiresAtMs?: number;
  /** Which replicas responded. Present only with the `receipt` option. */
  readonly receipt?: Receipt;
}

/** The result of an acknowledged write. */
export interface Written {
  /** The version of this write. At LINEARIZABLE this is the version at which it took effect. */
  readonly version: Version;
  /** Identifies a LINEARIZABLE write for {@link Kv.outcome}. */
  readonly requestId?: string;
  /**
   * Set if the key already has a newer version. Reads return that version instead of this write.
   */
  readonly shadowedBy?: Version;
  /** The expiry time in Unix milliseconds, if the value has one. */
  readonly expiresAtMs?: number;
  /** Which replicas acknowledged the write. Present only with the `receipt` option. */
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
  /** `entry` is undefined if the key does not exist. */
  | { readonly ok: true; readonly type: 'get'; readonly entry: Entry<V> | undefined }
  | { readonly ok: true; readonly type: 'put' | 'delete'; readonly written: Written }
  | { readonly ok: false; readonly type: 'get' | 'put' | 'delete'; readonly error: KvError };

/**
 * Options for {@link Kv.batch}. `consistency` applies to every operation. If it is omitted, reads
 * and writes use their respective defaults.
 */
export interface BatchOptions extends RequestOptions {
  /** Includes a receipt in the result of each operation. Default: false. */
  readonly receipt?: boolean | undefined;
}

/** The state of the cluster as seen by this connection. */
export interface ClusterView {
  readonly name: string;
  /**
   * A hash of the cluster name, member IDs and replication factor. Identically configured clusters
   * have the same ID.
   */
  readonly id: string;
  /**
   * 32 hexadecimal characters, generated randomly when the cluster first starts, which distinguish
   * identically configured clusters. Empty until a node has reported it.
   */
  readonly identity: string;
  readonly placementVersion: number;
  readonly replicationFactor: number;
  /** The cluster's members, sorted by ID. */
  readonly members: readonly MemberView[];
  /**
   * Endpoints that are ignored because they belong to another cluster or use an incompatible
   * protocol version.
   */
  readonly refused: readonly RefusedEndpoint[];
  readonly limits: { readonly maxKeyBytes: number; readonly maxValueBytes: number };
  readonly maxDriftMs: number;
  /**
   * How far the nodes' clocks are ahead of the local clock. The SDK adds this to its timestamps.
   */
  readonly clockOffsetMs: number;
  /** The number of requests also sent to a second node because the first did not respond. */
  readonly hedgedRequests: number;
}

export interface MemberView {
  readonly id: string;
  readonly address: string;
  readonly zone: string;
  readonly connected: boolean;
  /**
   * Whether the SDK prefers other nodes, because this node responds clearly slower or not at all.
   */
  readonly lagging: boolean;
  /** Whether the node has stopped coordinating writes because its clock is wrong. */
  readonly quarantined: boolean;
  /** The round-trip time to the node, once it has been measured. */
  readonly roundTripMs?: number;
}

export interface RefusedEndpoint {
  readonly endpoint: string;
  readonly code: ErrorCode;
  readonly message: string;
}

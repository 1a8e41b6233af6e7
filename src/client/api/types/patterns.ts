// The public types of the higher-level Kv methods, which the SDK implements on top of basic reads
// and writes: prefix operations, sessions, queues, streams and CRDTs.

import type {
  Entry,
  Key,
  KvDefaults,
  PutOptions,
  ReadOptions,
  ScanOptions,
  WriteOptions,
  Written,
} from './options.js';
import type { StandardSchema } from '../codecs/json.js';
import type { MergingCounter, MergingMap, MergingSet } from './crdts.js';
import type { Queue } from './queues.js';
import type { Stream, StreamSet } from './streams.js';
import type { AsJson } from '../codecs/as-json.js';

/**
 * The methods of a Kv that are built on its other methods. A `name` is any text without `#`. Jobs,
 * events and the values of a map are JSON, whatever the codec of the Kv.
 */
export interface Patterns<V, In = never> {
  /**
   * Resets a key's time to live to `ttlMs` and gives it a new version. Returns false if the key
   * does not exist. The operation is LINEARIZABLE, so it cannot undo a concurrent delete or update.
   */
  touch(key: Key, options: TouchOptions): Promise<boolean>;
  /**
   * Counts the keys that start with `prefix`, which requires the nodes to visit all of them. A key
   * that exists for the whole call is counted exactly once. Keys written or deleted during the call
   * may or may not be counted.
   */
  count(prefix: Key, options?: PrefixOptions): Promise<number>;
  /**
   * Deletes the keys that start with `prefix`, in key order, and returns how many were deleted. An
   * empty prefix is allowed only in a namespace.
   *
   * The operation is not atomic: concurrently written keys may survive, and a failed call may have
   * deleted some keys. It also deletes matching locks, elections, queues and sagas. A deleted lock
   * can immediately be acquired by a second holder.
   */
  deletePrefix(prefix: Key, options?: PrefixOptions): Promise<number>;
  /** Starts a read-your-writes session, or resumes one from its token. */
  session(options?: string | SessionOptions): KvSession<V, In>;
  /** Returns the job queue stored under `queue/NAME/`. */
  queue<T = unknown, I = unknown>(
    name: string,
    options: { readonly schema: StandardSchema<T, I> },
  ): Queue<T, AsJson<T>, unknown extends I ? never : I>;
  queue<T = unknown>(name: string, options: SchemaOptions<T> | undefined): Queue<AsJson<T>>;
  queue<T = unknown>(name: string): Queue<AsJson<T>>;
  /**
   * Returns the event stream stored under `stream/NAME/`, with event type `E` and snapshot type
   * `S`.
   */
  stream<E = unknown, S = unknown, I = unknown>(
    name: string,
    options: { readonly schema: StandardSchema<E, I> },
  ): Stream<E, AsJson<S>, V, unknown extends I ? never : I>;
  stream<E = unknown, S = unknown>(
    name: string,
    options: SchemaOptions<E> | undefined,
  ): Stream<AsJson<E>, AsJson<S>, V>;
  stream<E = unknown, S = unknown>(name: string): Stream<AsJson<E>, AsJson<S>, V>;
  /** Returns the event streams whose names start with `prefix`, including future ones. */
  streams<E = unknown>(
    prefix: string,
    options: { readonly schema: StandardSchema<E> },
  ): StreamSet<E, V>;
  streams<E = unknown>(prefix: string, options?: SchemaOptions<E>): StreamSet<AsJson<E>, V>;
  /**
   * Returns the CRDT counter stored under `counter/NAME/`. At ONE, it accepts updates on both sides
   * of a network partition.
   */
  mergingCounter(name: string, defaults?: KvDefaults): MergingCounter;
  /**
   * Returns the CRDT set stored under `set/NAME/`. At ONE, it accepts updates on both sides of a
   * network partition.
   */
  mergingSet(name: string, defaults?: KvDefaults): MergingSet;
  /**
   * Returns the CRDT map stored under `map/NAME/`. At ONE, it accepts updates on both sides of a
   * network partition.
   */
  mergingMap<T = unknown>(name: string, defaults?: KvDefaults): MergingMap<AsJson<T>>;
}

export interface SchemaOptions<T> {
  /**
   * A Standard Schema for the jobs or events. Invalid ones are rejected, and the schema's output
   * is stored and read. Default: no validation, whatever the codec of the Kv.
   */
  readonly schema?: StandardSchema<T> | undefined;
}

export interface TouchOptions extends Pick<ReadOptions, 'timeoutMs' | 'signal'> {
  /** The new time to live, 1 to 315,360,000,000 (3,650 days). */
  readonly ttlMs: number;
}

/**
 * Options for `count` and `deletePrefix`. `consistency` defaults to QUORUM regardless of the Kv's
 * setting, except that a Kv which writes at LINEARIZABLE also deletes at that level. `timeoutMs`
 * applies per request.
 */
export interface PrefixOptions extends Pick<
  ScanOptions,
  'consistency' | 'zone' | 'timeoutMs' | 'signal' | 'pageSize'
> {
  /** Called after each page. If it returns a promise, the next page waits for it. Default: none. */
  readonly onProgress?: ((progress: PrefixProgress) => unknown) | undefined;
  /**
   * Resumes from the saved position and count of an earlier call. Default: start at the beginning.
   */
  readonly from?: PrefixProgress | undefined;
}

/** A JSON-serializable checkpoint of `count` or `deletePrefix`. */
export interface PrefixProgress {
  /** The number of keys processed so far. */
  readonly count: number;
  /** The last key processed, in hexadecimal. */
  readonly after: string;
}

interface Staleness {
  /**
   * The maximum staleness, from 0 to 3,650 days. Reads see every client's writes at QUORUM or above
   * that are older than this, at the cost of one QUORUM read per key in each interval. Default:
   * unbounded.
   */
  readonly maxStaleMs?: number | undefined;
}

export interface SessionOptions extends Staleness {
  /**
   * Resumes a session from its {@link KvSession.token}. The cluster and namespace must be the same.
   * Default: a new session.
   */
  readonly token?: string | undefined;
}

export interface SessionReadOptions
  extends Staleness, Pick<ReadOptions, 'zone' | 'timeoutMs' | 'signal' | 'receipt'> {}

/**
 * A session with read-your-writes and monotonic reads. It reads at ONE, but never returns an older
 * version of a key than it has already written or read. A read rejects with STALE if no reachable
 * replica is recent enough. If that error is not `retryable`, a write that the session has seen is
 * lost, as after a restore: start a new session. Writes use the Kv's defaults.
 */
export interface KvSession<V, In = never> {
  /** Like {@link Kv.put}. Later reads in this session see this value or a newer one. */
  put(key: Key, value: V | In, options?: PutOptions): Promise<Written>;
  /** Like {@link Kv.delete}. Later reads in this session see the deletion or a newer value. */
  delete(key: Key, options?: WriteOptions): Promise<Written>;
  /** Like {@link Kv.get}. Rejects with STALE if no reachable replica is recent enough. */
  get(key: Key, options?: SessionReadOptions): Promise<V | undefined>;
  /** Like `get`, but also returns the version and expiry. */
  getEntry(key: Key, options?: SessionReadOptions): Promise<Entry<V> | undefined>;
  /**
   * Serializes the session to at most 1,024 characters that are safe in URLs and cookies. The token
   * contains keys, and is neither encrypted nor signed. Keys that do not fit are first read at
   * QUORUM.
   */
  token(): Promise<string>;
}

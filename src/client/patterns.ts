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
import type { MergingCounter, MergingMap, MergingSet } from './merging/merging-types.js';
import type { Queue } from './queues/queue-types.js';
import type { Stream } from './streams/stream-types.js';

/**
 * The methods of a Kv that are built on its other methods. A `name` is any text without `#`. Jobs,
 * events and the values of a map are JSON, whatever the codec of the Kv.
 */
export interface Patterns<V> {
  /**
   * Lets the value expire `ttlMs` from now. False if the key is absent. It is LINEARIZABLE, so it
   * neither brings a deleted value back nor undoes a change. The value gets a new version.
   */
  touch(key: Key, options: TouchOptions): Promise<boolean>;
  /**
   * How many keys start with `prefix`. Reads all of them, without values. A key that exists
   * throughout is counted once. One that is written or deleted meanwhile may or may not be.
   */
  count(prefix: Key, options?: PrefixOptions): Promise<number>;
  /**
   * Deletes the keys that start with `prefix`, in their order, and resolves with their number. Not
   * a transaction: what is written meanwhile may or may not stay, and after an error some keys may
   * be gone. The prefix may be empty only in a namespace. Locks, elections, queues and sagas are
   * keys too: a lock that is deleted can be taken at once, beside its holder.
   */
  deletePrefix(prefix: Key, options?: PrefixOptions): Promise<number>;
  /** A new session, or the continuation of the one that gave the token. */
  session(options?: string | SessionOptions): KvSession<V>;
  /** A job queue, stored under `queue/NAME/`. */
  queue<T = unknown>(name: string): Queue<T>;
  /** A stream of events `E` with snapshots `S`, stored under `stream/NAME/`. */
  stream<E = unknown, S = unknown>(name: string): Stream<E, S>;
  /** A counter that counts on both sides of a partition at ONE, stored under `counter/NAME/`. */
  mergingCounter(name: string, defaults?: KvDefaults): MergingCounter;
  /** A set that changes on both sides of a partition at ONE, stored under `set/NAME/`. */
  mergingSet(name: string, defaults?: KvDefaults): MergingSet;
  /** A map that changes on both sides of a partition at ONE, stored under `map/NAME/`. */
  mergingMap<T = unknown>(name: string, defaults?: KvDefaults): MergingMap<T>;
}

export interface TouchOptions extends Pick<ReadOptions, 'timeoutMs' | 'signal'> {
  /** The new time to live, 1 to 315,360,000,000 (3,650 days). */
  readonly ttlMs: number;
}

/**
 * The default `consistency` is QUORUM, whatever that of the Kv. `timeoutMs` is for each request.
 */
export interface PrefixOptions extends Pick<
  ScanOptions,
  'consistency' | 'zone' | 'timeoutMs' | 'signal' | 'pageSize'
> {
  /** Called after each page. The next page waits for a promise that it returns. Default: none. */
  readonly onProgress?: ((progress: PrefixProgress) => unknown) | undefined;
  /** Continues after this progress of an earlier call, and its `count`. Default: from the start. */
  readonly from?: PrefixProgress | undefined;
}

/** Can be stored as JSON. */
export interface PrefixProgress {
  /** The keys so far. */
  readonly count: number;
  /** The last of them, in hexadecimal. */
  readonly after: string;
}

interface Staleness {
  /**
   * Reads also see what anybody wrote at QUORUM or above more than this long before, 0 to 3,650
   * days. For that, a key is read at QUORUM once in this time. Default: no bound.
   */
  readonly maxStaleMs?: number | undefined;
}

export interface SessionOptions extends Staleness {
  /** From {@link KvSession.token}, for the same cluster and namespace. Default: a new session. */
  readonly token?: string | undefined;
}

export interface SessionReadOptions
  extends Staleness, Pick<ReadOptions, 'zone' | 'timeoutMs' | 'signal' | 'receipt'> {}

/**
 * Reads at ONE, but never an older version of a key than it has written or read. If no replica in
 * reach has such a version, the read rejects with STALE. Writes have the defaults of the Kv.
 */
export interface KvSession<V> {
  /** As {@link Kv.put}. Later reads of the session see this value, or a newer one. */
  put(key: Key, value: V, options?: PutOptions): Promise<Written>;
  /** As {@link Kv.delete}. Later reads of the session see the delete, or a newer value. */
  delete(key: Key, options?: WriteOptions): Promise<Written>;
  /** As {@link Kv.get}. Rejects with STALE if no replica in reach is new enough. */
  get(key: Key, options?: SessionReadOptions): Promise<V | undefined>;
  /** As `get`, but gives the value with its version and expiry. */
  getEntry(key: Key, options?: SessionReadOptions): Promise<Entry<V> | undefined>;
  /**
   * The session as at most 1,024 characters that are safe in URLs and cookies. They contain keys,
   * and are neither encrypted nor signed. Keys that do not fit are first read at QUORUM.
   */
  token(): Promise<string>;
}

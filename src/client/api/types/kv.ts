/// <reference lib="esnext.disposable" preserve="true" />
import type { Codec, JsonCodec } from '../codecs/codec.js';
import type { DELETE } from '../delete.js';
import type {
  Key,
  ReadOptions,
  WriteOptions,
  PutOptions,
  ScanOptions,
  KvDefaults,
  Entry,
  Written,
  BatchOperation,
  BatchResult,
  BatchOptions,
  ClusterView,
} from './options.js';
import type {
  AtomicOptions,
  CasOptions,
  CasResult,
  Counter,
  Election,
  Lock,
  LockOptions,
  UpdateResult,
  RequestOutcome,
  Updated,
} from './linearizable.js';
import type { Monitor, MonitorOptions, PingOptions, Pong } from './health.js';
import type { Patterns } from './patterns.js';
import type {
  Cached,
  CachedOptions,
  Change,
  ExpireChange,
  ExpiryWatchOptions,
  WatchOptions,
} from './watches.js';
import type { Saga, SagaOptions, SagaStep } from './sagas.js';
import type {
  AtomicTogetherOptions,
  KeyIn,
  UpdateResultsOf,
  Transaction,
  TransactionCallback,
  TransactionOptions,
  UpdatedTogether,
  ValuesOf,
} from './transactions.js';
import type { AsJson } from '../codecs/as-json.js';

/**
 * A client for the replicated key-value store.
 *
 * Reads return `V`. Writes also accept `In`, the input type of the codec's schema, in which fields
 * with a default are optional.
 *
 * Failures are reported as KvError. Invalid arguments are rejected before anything is sent.
 *
 * Automatic retries are idempotent. The client assigns each write one version and sends the same
 * data on every attempt, so the write is applied only once even if a response is lost.
 */
export interface Kv<V, In = never> extends Patterns<V, In>, AsyncDisposable {
  /**
   * Returns the value of a key, or undefined if it does not exist or has expired. The read sees
   * earlier puts and deletes of the key on this connection, even if they were not awaited.
   * @throws STALE if none of the responding replicas has `minVersion` or a newer version.
   */
  get(key: Key, options?: ReadOptions): Promise<V | undefined>;
  /** Like `get`, but also returns the version, the expiry and, if requested, a receipt. */
  getEntry(key: Key, options?: ReadOptions): Promise<Entry<V> | undefined>;
  /**
   * Returns the values of several keys, in the order given. Rejects on the first error; use
   * {@link Kv.batch} for per-key results.
   */
  getMany(keys: Iterable<Key>, options?: ReadOptions): Promise<(V | undefined)[]>;
  /**
   * Stores a value, replacing the key's previous value and expiry. The maximum size is 1 MiB unless
   * the cluster is configured otherwise.
   * @throws CLOCK_DRIFT or REFUSED if the `version` option is too old.
   */
  put(key: Key, value: V | In, options?: PutOptions): Promise<Written>;
  /**
   * Writes several keys, but not atomically. On the first error, it stops starting new puts and
   * rejects. If other puts may have taken effect, the error's `outcome` is `unknown`. Use
   * {@link Kv.batch} for per-key results.
   */
  putMany(
    entries: Iterable<readonly [Key, V | In]>,
    options?: Omit<PutOptions, 'version'>,
  ): Promise<Written[]>;
  /** Deletes a key. Succeeds even if the key does not exist. */
  delete(key: Key, options?: WriteOptions): Promise<Written>;
  /**
   * Compare-and-set: writes `next` if the key matches `options.expect`, or deletes the key if
   * `next` is {@link DELETE}. The comparison and the write are atomic with respect to other
   * LINEARIZABLE operations. Like `put`, it replaces the expiry, unless you pass `keepTtl`.
   *
   * On a mismatch, resolves with `swapped: false` and the current entry.
   * @throws REFUSED, with the outcome `unknown`, if a retry arrives after a hot key has dropped the
   * request from its history.
   */
  cas(key: Key, options: CasOptions<V>, next: V | In | typeof DELETE): Promise<CasResult<V>>;
  /**
   * Runs `callback` as a strictly serializable transaction, and returns its result. The writes that
   * it makes through `tx` commit atomically, and at most once. If it throws, nothing is written.
   *
   * If a key that it read changes before the commit, `callback` runs again, so it must not have
   * side effects. A write through a Kv, a queue or a stream fails, and so does the transaction; see
   * {@link Kv.outside}. You get a result or an exception only from a run whose reads were consistent.
   *
   * If the response to a commit is lost, the SDK asks the cluster for the outcome. This can take up
   * to one second beyond `timeoutMs`. An error has the outcome `unknown` only if the cluster could
   * not tell, or if you cancelled the call.
   * @throws TIMED_OUT if conflicts persist until the timeout, or OVERLOADED if too many calls are
   * queued for a key.
   */
  transaction<T>(callback: TransactionCallback<V, T, In>, options?: TransactionOptions): Promise<T>;
  /** Creates a conditional transaction, which applies its changes once if its checks pass. */
  transaction(): Transaction<V, V, In>;
  /**
   * Calls `work` as if no callback of a transaction or an update were running, and returns its
   * result. `work` and whatever it starts may then write. Those writes do not commit with the
   * callback's, and are repeated if it runs again.
   */
  outside<T>(work: () => T): T;
  /** Reads up to 32 keys at a single point in time during the call. Missing keys are undefined. */
  snapshot(keys: readonly Key[], options?: TransactionOptions): Promise<(Entry<V> | undefined)[]>;
  /** Defines a saga. Its runs are stored under `saga/NAME/`, with their inputs as JSON. */
  saga<I>(
    name: string,
    steps: readonly SagaStep<AsJson<I>, V, In>[],
    options?: SagaOptions,
  ): Saga<AsJson<I>>;
  /**
   * Updates up to 32 keys in one transaction, with the same rules as single-key `atomic`. `update`
   * receives a consistent snapshot and returns one value per key. A key whose value is unchanged is
   * checked but not written. `ttlMs` applies to all keys, so the call fails if it would make a
   * permanent key expire that `update` only reads.
   */
  atomic(
    keys: readonly Key[],
    update: (current: (V | undefined)[]) => readonly UpdateResult<V | In>[],
    options?: AtomicTogetherOptions,
  ): Promise<UpdatedTogether<V>>;
  /**
   * Updates keys with different namespaces or codecs, such as a record and its index:
   * `kv.atomic([[users, id], [idsByEmail, email]], ([user, owner]) => ...)`.
   */
  atomic<const Keys extends readonly (Key | KeyIn<unknown>)[]>(
    keys: Keys,
    update: (current: ValuesOf<Keys, V>) => UpdateResultsOf<Keys, V>,
    options?: AtomicTogetherOptions,
  ): Promise<UpdatedTogether<V, ValuesOf<Keys, V>>>;
  /**
   * Performs an atomic read-modify-write. Reads the value, passes it to `update`, and writes the
   * result with a compare-and-set, retrying if another client changed the key first. Concurrent
   * calls on one connection are coalesced into one write.
   *
   * `update` may run several times, so it must not have side effects. It receives undefined if the
   * key does not exist. It can modify its argument, but must return it. To delete the key, return
   * {@link DELETE}. Returning undefined fails the call, unless the key does not exist.
   *
   * If `update` modifies or spreads its argument, the top-level JSON fields that it leaves alone
   * keep their stored values, even if the schema converts or omits them. The call fails if such a
   * field would be lost. Nothing is written if the value and the expiry are unchanged, but `DELETE`
   * always is. The key keeps its expiry, unless `ttlMs` sets a new one or `keepTtl: false` removes it.
   *
   * If the response to the write is lost, the SDK asks the cluster for the outcome. This can take
   * up to one second beyond `timeoutMs`.
   *
   * Rejects with TIMED_OUT if conflicts persist until the timeout, with OVERLOADED if too many
   * calls are queued for the key, or with any error that `update` throws.
   */
  atomic(
    key: Key,
    update: (current: V | undefined) => UpdateResult<V | In>,
    options?: AtomicOptions,
  ): Promise<Updated<V>>;
  /**
   * Determines whether a LINEARIZABLE write or a transaction took effect. Pass the `requestId` from
   * its result or error, on a Kv of any namespace.
   *
   * The result is final: if the write has not taken effect yet, this call prevents it from doing
   * so. A key forgets a request after about a minute, or when it is written at another consistency
   * level. It also forgets it once this connection has written the key again and the key has
   * received 127 newer LINEARIZABLE requests. Other clients' requests alone displace it only under
   * extreme contention.
   *
   * Rejects with NO_QUORUM or TIMED_OUT if no majority is available.
   */
  outcome(
    requestId: string,
    options?: {
      readonly timeoutMs?: number | undefined;
      readonly signal?: AbortSignal | undefined;
    },
  ): Promise<RequestOutcome>;
  /**
   * Acquires a lock, waiting if necessary, and renews it until it is released or lost. The lock is
   * stored under the key `lock/NAME`.
   * @throws TIMED_OUT if `waitMs` elapses, or if waiters keep arriving faster than they are served.
   */
  lock(name: string, options?: LockOptions): Promise<Lock>;

  /**
   * Acquires a lock if it is free, or returns undefined if it is taken. Rejects if the cluster
   * cannot determine the lock's state within the Kv's `timeoutMs`.
   */
  tryLock(name: string, options?: Omit<LockOptions, 'waitMs'>): Promise<Lock | undefined>;
  /**
   * Returns the leader election stored under `election/NAME`. See {@link LockOptions} for `ttlMs`.
   */
  election(name: string, options?: { readonly ttlMs?: number | undefined }): Election;
  /** Returns the atomic counter stored under `key`. */
  counter(key: Key): Counter;
  /**
   * Runs a list of operations, up to 512 concurrently, and returns their results in the same order.
   *
   * A batch is not atomic. Operations on the same key follow the order of the list: a get sees
   * earlier writes, and the last write wins.
   */
  batch(
    operations: readonly BatchOperation<V | In>[],
    options?: BatchOptions,
  ): Promise<BatchResult<V>[]>;
  /**
   * Iterates over entries in the byte order of their keys, prefetching the next page while you
   * read. Concurrent writes may or may not be included. If the Kv defaults to LINEARIZABLE, the
   * scan uses QUORUM. A value that the codec cannot decode does not end the scan: reading that
   * entry's `value` throws.
   * @throws NOT_SUPPORTED if you request LINEARIZABLE, or WRONG_CLUSTER if the cluster is replaced
   * during the scan.
   */
  scan(options?: ScanOptions & { readonly keysOnly?: false | undefined }): AsyncIterable<Entry<V>>;
  scan(options: ScanOptions & { readonly keysOnly: true }): AsyncIterable<Entry<undefined>>;
  scan(options: ScanOptions): AsyncIterable<Entry<V | undefined>>;

  /**
   * Delivers the existing keys and then their changes, until you exit the loop.
   *
   * For every write acknowledged at QUORUM or above, the watch delivers that write or a newer one
   * for the same key. Changes are ordered per key, but not across keys. Expired values are reported
   * only with the `expiry` option.
   *
   * A watch survives node and network failures. It rejects only if the options are invalid, access
   * is denied, the signal is aborted, the connection is closed, the nodes' release does not support
   * watches, or the connection already has 8,192 watches.
   */
  watch(
    options: ExpiryWatchOptions & { readonly keysOnly?: false | undefined },
  ): AsyncIterable<Change<V> | ExpireChange>;
  watch(options: ExpiryWatchOptions): AsyncIterable<Change<V | undefined> | ExpireChange>;
  watch(
    options?: WatchOptions & { readonly keysOnly?: false | undefined },
  ): AsyncIterable<Change<V>>;
  watch(options: WatchOptions): AsyncIterable<Change<V | undefined>>;

  /**
   * Creates a local copy of a key range that updates automatically. Resolves after the initial
   * load.
   */
  cached(options?: CachedOptions<V>): Promise<Cached<V>>;
  /**
   * Returns a view that adds `prefix` to the keys you pass and removes it from the keys it returns.
   * The view shares this connection.
   */
  namespace(prefix: string): Kv<V, In>;
  /** Returns a view that encodes and decodes values with `codec`. It shares this connection. */
  withCodec(codec: JsonCodec): JsonKv;
  withCodec<T, I = never>(codec: Codec<T, I>): Kv<T, I>;
  /**
   * Returns a view that overrides the given defaults and keeps the rest. It shares this connection.
   */
  with(defaults: KvDefaults): Kv<V, In>;
  /**
   * Returns this connection's current knowledge of the cluster, without sending a request. A
   * connected node may be unable to serve, so use `ping` for health checks.
   * @throws UNAVAILABLE if the client was made by `createClient` and has not connected yet.
   */
  cluster(): ClusterView;
  /**
   * Resolves if enough replicas of every key respond for the consistency level. Otherwise rejects
   * as a request would, for example with NO_QUORUM. It writes nothing, and needs no access to a
   * key.
   */
  ping(options?: PingOptions): Promise<Pong>;
  /** Pings the cluster in the background, and reports when it is lost and regained. */
  monitor(options: MonitorOptions): Monitor;
  /**
   * Returns the node IDs of a key's replicas in order of preference, or an empty list if the client
   * has not connected yet.
   */
  preferenceOf(key: Key): readonly string[];
  /**
   * Closes the connection and every view that shares it. New calls are rejected immediately.
   *
   * - Pending calls have up to 5 seconds to finish, even if they are still queued or need several
   *   requests. This includes calls on queues, streams and adapters.
   * - Locks and leaderships are released, and their signals are aborted.
   * - Scans, watches, and calls waiting for a lock or leadership reject with UNAVAILABLE.
   * - Workers abort their jobs' signals, give handlers half a second to end, and requeue the jobs
   *   without using up an attempt. With `retries: 0`, interrupted jobs become dead letters instead.
   * - Consumers and monitors stop.
   * - `observe` ends. Saga runs stop, and other processes can take them over when their leases end.
   */
  close(): Promise<void>;
}

/** Any type but a promise. */
type NoPromise<T> = T extends PromiseLike<unknown> ? never : T;

/**
 * A Kv that uses `jsonCodec`. Its methods reject promises at compile time, which catches a missing
 * `await` that the value type `unknown` would otherwise allow.
 */
export interface JsonKv extends Kv<unknown> {
  put<T>(key: Key, value: T & NoPromise<T>, options?: PutOptions): Promise<Written>;
  cas<T>(
    key: Key,
    options: CasOptions<unknown>,
    next: T & NoPromise<T>,
  ): Promise<CasResult<unknown>>;
  atomic(
    keys: readonly Key[],
    update: (current: unknown[]) => readonly unknown[],
    options?: AtomicTogetherOptions,
  ): Promise<UpdatedTogether<unknown>>;
  atomic<T>(
    key: Key,
    update: (current: unknown) => T & NoPromise<T>,
    options?: AtomicOptions,
  ): Promise<Updated<unknown>>;
  namespace(prefix: string): JsonKv;
  with(defaults: KvDefaults): JsonKv;
}

/// <reference lib="esnext.disposable" preserve="true" />
import type { Codec, JsonCodec } from './codec.js';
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
  RequestOutcome,
  Updated,
} from './linearizable.js';
import type { Patterns } from './patterns.js';
import type { Cached, CachedOptions, Change, WatchOptions } from './watch/change.js';
import type { Saga, SagaOptions, SagaStep } from './sagas/saga-types.js';
import type {
  AtomicTogetherOptions,
  KeyIn,
  Transaction,
  TransactionOptions,
  UpdatedTogether,
  ValuesOf,
} from './transactions/transaction-types.js';

/**
 * A replicated key-value store.
 *
 * Methods reject only with KvError. Bad arguments are refused before anything is sent.
 *
 * A network failure can hide that a write took effect, so a plain retry could apply it twice. This
 * connection therefore gives each write one version, and every retry sends the same bytes. A write
 * applies once, however many attempts it takes.
 */
export interface Kv<V> extends Patterns<V>, AsyncDisposable {
  /**
   * The value. Undefined if the key was never written, was deleted or has expired. Sees the puts and
   * deletes of the key that this connection began before, also if they were not awaited.
   * @throws STALE if no replica that answers has `minVersion`.
   */
  get(key: Key, options?: ReadOptions): Promise<V | undefined>;
  /** As `get`, but gives the value with its version, its expiry and, if asked for, a receipt. */
  getEntry(key: Key, options?: ReadOptions): Promise<Entry<V> | undefined>;
  /**
   * The values, in the order of the keys. Rejects with the first error. {@link Kv.batch} reports a
   * result for each key.
   */
  getMany(keys: Iterable<Key>, options?: ReadOptions): Promise<(V | undefined)[]>;
  /**
   * Stores a value of up to 1 MiB, or the cluster's own limit. It replaces the earlier expiry too.
   * @throws CLOCK_DRIFT or REFUSED if a `version` that you give is too old.
   */
  put(key: Key, value: V, options?: PutOptions): Promise<Written>;
  /**
   * Writes many keys. Not a transaction: after the first error it rejects and starts no more puts,
   * but other puts may have taken effect. The error's `outcome` is then `unknown`. {@link Kv.batch}
   * reports a result for each key.
   */
  putMany(
    entries: Iterable<readonly [Key, V]>,
    options?: Omit<PutOptions, 'version'>,
  ): Promise<Written[]>;
  /** Deletes the key. Succeeds if the key is absent. */
  delete(key: Key, options?: WriteOptions): Promise<Written>;
  /**
   * Compare-and-set: writes `next` if the key holds what `options.expect` says. If `next` is
   * undefined, deletes the key. No other LINEARIZABLE operation can come between the comparison and
   * the write.
   *
   * If the key holds something else, the call resolves with `swapped: false` and what it found.
   * @throws REFUSED, with the outcome `unknown`, if a retry came after a busy key had forgotten it.
   */
  cas(key: Key, options: CasOptions<V>, next: V | undefined): Promise<CasResult<V>>;
  /**
   * Begins to collect checks and changes of several keys, which take effect whole or not at all.
   */
  transaction(): Transaction<V>;
  /** What up to 32 keys held at one moment during the call; undefined where one was absent. */
  snapshot(keys: readonly Key[], options?: TransactionOptions): Promise<(Entry<V> | undefined)[]>;
  /** Defines the saga `name`, whose runs are stored under `saga/NAME/`. Their inputs are JSON. */
  saga<I>(name: string, steps: readonly SagaStep<I, V>[], options?: SagaOptions): Saga<I>;
  /**
   * As `atomic` of one key, for up to 32 keys in one transaction. `update` gets their values of one
   * moment, and returns a value for each. Keys whose bytes and expiry stay the same are only checked.
   * `ttlMs` gives **all** keys an expiry.
   */
  atomic(
    keys: readonly Key[],
    update: (current: (V | undefined)[]) => readonly (V | undefined)[],
    options?: AtomicTogetherOptions,
  ): Promise<UpdatedTogether<V>>;
  /**
   * The same for keys of several namespaces and codecs, such as a record and its index:
   * `kv.atomic([[users, id], [idsByEmail, email]], ([user, owner]) => ...)`.
   */
  atomic<const Keys extends readonly (Key | KeyIn<unknown>)[]>(
    keys: Keys,
    update: (current: ValuesOf<Keys, V>) => Readonly<ValuesOf<Keys, V>>,
    options?: AtomicTogetherOptions,
  ): Promise<UpdatedTogether<V, ValuesOf<Keys, V>>>;
  /**
   * Replaces the value by what `update` returns for it. Reads the value, calls `update`, and writes
   * the result with a compare-and-set. If another client changed the key meanwhile, it starts
   * again.
   *
   * `update` may run many times, so it must have no side effects. It gets undefined if the key is
   * absent. It may change the value that it gets, but must return it: **returning nothing deletes
   * the key**. If the bytes stay the same, nothing is written, unless the expiry changes:
   * `ttlMs` sets a new one, and a new object drops it unless `keepTtl` is set.
   *
   * Rejects with TIMED_OUT if other clients were faster until the timeout, with OVERLOADED if too
   * many calls wait for the key, and with whatever `update` throws. Concurrent calls share a write.
   */
  atomic(
    key: Key,
    update: (current: V | undefined) => V | undefined,
    options?: AtomicOptions,
  ): Promise<Updated<V>>;
  /**
   * Finds out whether a LINEARIZABLE write or a transaction took effect. `requestId` comes from its
   * result or its error. A Kv of any namespace may ask.
   *
   * Needs a majority, and rejects with NO_QUORUM or TIMED_OUT without one.
   *
   * If the write has not taken effect by now, it never will: asking rules that out. A key remembers
   * its last 127 LINEARIZABLE requests for at most about a minute, so a busy key forgets far
   * sooner. It also forgets them when a write at another level replaces the value.
   */
  outcome(
    requestId: string,
    options?: {
      readonly timeoutMs?: number | undefined;
      readonly signal?: AbortSignal | undefined;
    },
  ): Promise<RequestOutcome>;
  /**
   * Waits for the lock `name`, and holds it until it is released or lost. The lock is stored under
   * the key `lock/NAME`.
   * @throws TIMED_OUT if `waitMs` is over, or more waiters keep coming than the lock can serve.
   */
  lock(name: string, options?: LockOptions): Promise<Lock>;

  /**
   * Takes the lock `name` if it is free; undefined if another holds it. Rejects if the cluster
   * cannot tell.
   */
  tryLock(name: string, options?: Omit<LockOptions, 'waitMs'>): Promise<Lock | undefined>;
  /** The election `name`, under the key `election/NAME`. `ttlMs` is as in {@link LockOptions}. */
  election(name: string, options?: { readonly ttlMs?: number | undefined }): Election;
  /** A counter stored under `key`. */
  counter(key: Key): Counter;
  /**
   * Carries out many operations, up to 512 at a time. Resolves with one result for each, in the
   * order given.
   *
   * Not a transaction. Operations on the same key are as calls made in the order of the list: a get
   * sees the writes before it, and of two writes the later one wins.
   */
  batch(
    operations: readonly BatchOperation<V>[],
    options?: BatchOptions,
  ): Promise<BatchResult<V>[]>;
  /**
   * Entries in the order of their keys' bytes. Fetches the next page while you read this one.
   * Writes made during the scan may or may not be included. A Kv whose default is LINEARIZABLE
   * scans at QUORUM.
   * @throws NOT_SUPPORTED at LINEARIZABLE, and WRONG_CLUSTER if the cluster is replaced meanwhile.
   */
  scan(options?: ScanOptions & { readonly keysOnly?: false | undefined }): AsyncIterable<Entry<V>>;
  scan(options: ScanOptions & { readonly keysOnly: true }): AsyncIterable<Entry<undefined>>;
  scan(options: ScanOptions): AsyncIterable<Entry<V | undefined>>;

  /**
   * The keys that are there, and then their changes, until the loop is left.
   *
   * Every write acknowledged at QUORUM or above is delivered, or a newer one of the same key.
   * Versions of a key never go back. There is no order between keys, and expiring is no change.
   *
   * It goes on through failures of nodes and networks. It rejects only for bad options, missing
   * rights, a fired signal, a closed connection, or nodes of a release without watches.
   */
  watch(
    options?: WatchOptions & { readonly keysOnly?: false | undefined },
  ): AsyncIterable<Change<V>>;
  watch(options: WatchOptions): AsyncIterable<Change<V | undefined>>;

  /** A local copy of some keys that follows the cluster. Resolves when it is complete. */
  cached(options?: CachedOptions<V>): Promise<Cached<V>>;
  /**
   * A Kv of the keys that start with `prefix`. Its keys are given without the prefix. Shares this
   * connection.
   */
  namespace(prefix: string): Kv<V>;
  /** A Kv of the same keys whose values are encoded by `codec`. Shares this connection. */
  withCodec(codec: JsonCodec): JsonKv;
  withCodec<T>(codec: Codec<T>): Kv<T>;
  /**
   * A Kv with other defaults. Defaults that are left out stay as they are. Shares this connection.
   */
  with(defaults: KvDefaults): Kv<V>;
  /**
   * The cluster as this connection sees it now. Sends nothing.
   * @throws UNAVAILABLE if no node has answered a client of `createClient` yet.
   */
  cluster(): ClusterView;
  /** The ids of the key's replicas, in the order in which they are asked. Empty until connected. */
  preferenceOf(key: Key): readonly string[];
  /**
   * Closes this connection, for every Kv that shares it. New calls are refused at once.
   *
   * - Requests in flight, `atomic` and counters may finish, for up to 5 seconds.
   * - Locks and leaderships are released, and their signals fire.
   * - Calls that wait for a lock or a leadership, scans and watches reject with UNAVAILABLE.
   * - `observe` ends.
   */
  close(): Promise<void>;
}

/** Any type but a promise. */
type NoPromise<T> = T extends PromiseLike<unknown> ? never : T;

/**
 * A Kv of `jsonCodec`. Its values have type `unknown`, so the compiler would accept a promise where
 * an `await` was forgotten. These methods refuse promises when the code is compiled.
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

import { checkObject, copyOptions } from './api/checks.js';
import type { Codec } from './api/codecs/codec.js';
import { getMany, putMany, runBatch } from './keys/bulk/batch-calls.js';
import { scanEntries } from './keys/bulk/scan-entries.js';
import { getKey, putKey, deleteKey, casKey, queryOutcome } from './keys/single-key.js';
import { openCrdt } from './patterns/crdts/open-crdt.js';
import { createPatternContext } from './patterns/pattern-context.js';
import { getRequestState } from './requests/request-state.js';
import { updateSingleKey, touchKey } from './transactions/atomic/atomic.js';
import { createCounter } from './transactions/atomic/counter.js';
import { checkCodec } from './api/entry.js';
import type { Kv } from './api/types/kv.js';
import type {
  BatchOperation,
  BatchOptions,
  BatchResult,
  ClusterView,
  Entry,
  Key,
  KvDefaults,
  PutOptions,
  ReadOptions,
  ScanOptions,
  WriteOptions,
  Written,
} from './api/types/options.js';
import type {
  AtomicOptions,
  CasOptions,
  CasResult,
  Counter,
  Election,
  Lock,
  LockOptions,
  RequestOutcome,
} from './api/types/linearizable.js';
import { Leases } from './patterns/locks/lock.js';
import { createMergingCounter } from './patterns/crdts/merging-counter.js';
import { createMergingMap, createMergingSet } from './patterns/crdts/merging-map.js';
import type { MergingCounter, MergingMap, MergingSet } from './api/types/crdts.js';
import type {
  KvSession,
  PrefixOptions,
  SchemaOptions,
  SessionOptions,
  TouchOptions,
} from './api/types/patterns.js';
import { countPrefix, deletePrefix } from './keys/bulk/prefixes.js';
import { createJobQueue } from './patterns/queues/queue.js';
import type { Queue } from './api/types/queues.js';
import { SessionKv } from './keys/sessions/session-kv.js';
import { ALLOW_WHILE_CLOSING, INTERNALS, type View } from './keys/view.js';
import { EventStream } from './patterns/streams/stream.js';
import { createStreamSet } from './patterns/streams/stream-set.js';
import type { Stream, StreamSet } from './api/types/streams.js';
import { monitorCluster, pingCluster } from './patterns/health.js';
import type { Monitor, MonitorOptions, PingOptions, Pong } from './api/types/health.js';
import { createSaga } from './patterns/sagas/saga.js';
import type { Saga, SagaOptions, SagaStep } from './api/types/sagas.js';
import { TransactionBuilder } from './transactions/builder.js';
import { runTransaction } from './transactions/callback/run-transaction.js';
import type {
  KeyIn,
  Transaction,
  TransactionCallback,
  TransactionOptions,
} from './api/types/transactions.js';
import { openCache } from './keys/watch/cached.js';
import type {
  Cached,
  CachedOptions,
  Change,
  ExpiryWatchOptions,
  WatchChange,
  WatchOptions,
} from './api/types/watches.js';
import { Watch } from './keys/watch/watch.js';
import { reportExtra } from './api/unknown-options.js';
import { updateTogether, readTogether } from './transactions/multi-key-calls.js';

type UpdateOne<V> = (current: V | undefined) => V | undefined;
type UpdateAll = (current: unknown[]) => readonly unknown[];

/**
 * The implementation of the public {@link Kv} interface, where its methods are documented.
 * Each method passes its {@link View} to the layer that does the work.
 *
 * A parameter named `extra` exists only to warn JavaScript callers who pass options to a method
 * that takes none.
 */
export class Keyspace<V> implements Kv<V> {
  readonly #view: View<V>;

  constructor(view: View<V>) {
    this.#view = view;
  }

  get(key: Key, options?: ReadOptions): Promise<V | undefined> {
    return getKey(this.#view, 'get', key, options, this.#view.valueReader);
  }

  getEntry(key: Key, options?: ReadOptions): Promise<Entry<V> | undefined> {
    return getKey(this.#view, 'getEntry', key, options, this.#view.entryReader);
  }

  put(key: Key, value: V, options?: PutOptions): Promise<Written> {
    return putKey(this.#view, key, value, options);
  }

  delete(key: Key, options?: WriteOptions): Promise<Written> {
    return deleteKey(this.#view, key, options);
  }

  getMany(keys: Iterable<Key>, options?: ReadOptions): Promise<(V | undefined)[]> {
    return getMany(this.#view, keys, options);
  }

  putMany(
    entries: Iterable<readonly [Key, V]>,
    options?: Omit<PutOptions, 'version'>,
  ): Promise<Written[]> {
    return putMany(this.#view, entries, options);
  }

  batch(
    operations: readonly BatchOperation<V>[],
    options?: BatchOptions,
  ): Promise<BatchResult<V>[]> {
    return runBatch(this.#view, operations, options);
  }

  scan(options?: ScanOptions & { readonly keysOnly?: false }): AsyncIterable<Entry<V>>;
  scan(options: ScanOptions & { readonly keysOnly: true }): AsyncIterable<Entry<undefined>>;
  scan(options: ScanOptions): AsyncIterable<Entry<V | undefined>>;
  scan(options: ScanOptions = {}): AsyncIterable<Entry<V | undefined>> {
    return scanEntries(this.#view, options);
  }

  watch(options: ExpiryWatchOptions): AsyncIterable<WatchChange<V>>;
  watch(options?: WatchOptions): AsyncIterable<Change<V>>;
  watch(options: WatchOptions = {}): AsyncIterable<WatchChange<V>> {
    return new Watch(this.#view, copyOptions(options));
  }

  cached(options: CachedOptions<V> = {}): Promise<Cached<V>> {
    return openCache(this.#view, options);
  }

  cas(key: Key, options: CasOptions<V>, next: V | undefined): Promise<CasResult<V>> {
    return casKey(this.#view, key, options, next);
  }

  /** The overloads of {@link Kv.atomic} give the type of the result. */
  atomic(
    keys: Key | readonly (Key | KeyIn<unknown>)[],
    update: (current: never) => unknown,
    options: AtomicOptions = {},
  ): Promise<never> {
    const updated = Array.isArray(keys)
      ? updateTogether(this.#view, keys, update as UpdateAll, options)
      : updateSingleKey(this.#view, keys as Key, update as UpdateOne<V>, options);
    return updated as Promise<never>;
  }

  /** Gives the SDK's other layers and the adapters access to this Kv's view, as `parts`. */
  get [INTERNALS](): { readonly parts: View<V> } {
    return { parts: this.#view };
  }

  /**
   * Returns a Kv whose requests are still accepted while the connection closes, because they count
   * as steps of a call that began earlier.
   */
  [ALLOW_WHILE_CLOSING](): Kv<V> {
    return this.#view.withPlan({ isStep: true }).toKv();
  }

  transaction(): Transaction<V>;
  transaction<T>(callback: TransactionCallback<V, T>, options?: TransactionOptions): Promise<T>;
  transaction(callback?: unknown, options?: TransactionOptions): Transaction<V> | Promise<unknown> {
    if (typeof callback === 'function')
      return runTransaction(this.#view, callback as TransactionCallback<V, unknown>, options);
    reportExtra(this.#view.connection, 'transaction', callback ?? options);
    return new TransactionBuilder(this.#view);
  }

  snapshot(
    keys: readonly Key[],
    options: TransactionOptions = {},
  ): Promise<(Entry<V> | undefined)[]> {
    return readTogether(this.#view, keys, options);
  }

  saga<I>(name: string, steps: readonly SagaStep<I, V>[], options: SagaOptions = {}): Saga<I> {
    return createSaga(this.#view, name, steps, options);
  }

  outcome(requestId: string, options?: TransactionOptions): Promise<RequestOutcome> {
    return queryOutcome(this.#view, requestId, options);
  }

  lock(name: string, options: LockOptions = {}): Promise<Lock> {
    return new Leases(this.#view).lock(name, options);
  }

  tryLock(name: string, options: LockOptions = {}): Promise<Lock | undefined> {
    return new Leases(this.#view).tryLock(name, options);
  }

  election(name: string, options: Pick<LockOptions, 'ttlMs'> = {}): Election {
    return new Leases(this.#view).election(name, options);
  }

  counter(key: Key, extra?: unknown): Counter {
    return createCounter(this.#view, key, extra);
  }

  touch(key: Key, options: TouchOptions): Promise<boolean> {
    return touchKey(this.#view, key, options);
  }

  count(prefix: Key, options: PrefixOptions = {}): Promise<number> {
    return countPrefix(this.#view, prefix, options);
  }

  deletePrefix(prefix: Key, options: PrefixOptions = {}): Promise<number> {
    return deletePrefix(this.#view, prefix, options);
  }

  session(options: string | SessionOptions = {}): KvSession<V> {
    return new SessionKv(this.#view, typeof options === 'string' ? { token: options } : options);
  }

  queue<T>(name: string, options?: SchemaOptions<T>): Queue<T> {
    return createJobQueue(createPatternContext(this.#view, 'queue', name), options);
  }

  stream<E, S>(name: string, options?: SchemaOptions<E>): Stream<E, S, V> {
    return new EventStream(this.#view, name, options);
  }

  streams<E>(prefix: string, options?: SchemaOptions<E>): StreamSet<E, V> {
    return createStreamSet(this.#view, prefix, options);
  }

  mergingCounter(name: string, defaults?: KvDefaults): MergingCounter {
    return openCrdt(this.#view, 'mergingCounter', name, defaults, createMergingCounter);
  }

  mergingSet(name: string, defaults?: KvDefaults): MergingSet {
    return openCrdt(this.#view, 'mergingSet', name, defaults, createMergingSet);
  }

  mergingMap<T>(name: string, defaults?: KvDefaults): MergingMap<T> {
    return openCrdt(this.#view, 'mergingMap', name, defaults, createMergingMap<T>);
  }

  namespace(prefix: string, extra?: unknown): Kv<V> {
    reportExtra(this.#view.connection, 'namespace', extra);
    return this.#view.namespace(prefix).toKv();
  }

  withCodec<T>(codec: Codec<T>, extra?: unknown): Kv<T> {
    reportExtra(this.#view.connection, 'withCodec', extra);
    return this.#view.withCodec(checkCodec(codec)).toKv();
  }

  with(defaults: KvDefaults): Kv<V> {
    checkObject('options', defaults);
    return this.#view.withDefaults('with', defaults).toKv();
  }

  /** Whether unknown options are errors. Adapters use it to validate their own options. */
  get strict(): boolean {
    return this.#view.connection.strict;
  }

  cluster(): ClusterView {
    const { connection } = this.#view;
    return {
      ...connection.describeCluster(),
      hedgedRequests: getRequestState(connection).hedging.count,
    };
  }

  ping(options: PingOptions = {}): Promise<Pong> {
    return pingCluster(this.#view, options);
  }

  monitor(options: MonitorOptions): Monitor {
    return monitorCluster(this.#view, options);
  }

  preferenceOf(key: Key): readonly string[] {
    return [...this.#view.connection.map.preferenceOf(this.#view.storedKey(key))];
  }

  close(): Promise<void> {
    return this.#view.connection.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#view.connection.close();
  }
}

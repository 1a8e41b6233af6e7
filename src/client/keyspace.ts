import { checkFunction, checkObject, copyOptions } from './api/checks.js';
import type { Codec } from './api/codecs/codec.js';
import { getMany, putMany, runBatch } from './keys/bulk/batch-calls.js';
import { scanEntries } from './keys/bulk/scan-entries.js';
import { getKey, putKey, deleteKey, casKey, queryOutcome } from './keys/single-key.js';
import { openCrdt } from './patterns/crdts/open-crdt.js';
import { createPatternContext } from './patterns/pattern-context.js';
import { getRequestState } from './requests/request-state.js';
import { updateSingleKey, touchKey } from './transactions/atomic/atomic.js';
import { createCounter } from './transactions/atomic/counter.js';
import type { DELETE } from './api/delete.js';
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
  UpdateResult,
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
import {
  checkNoExtra,
  checkListenerOptions,
  checkNothingAfter,
  rejectIfExtra,
} from './api/unknown-options.js';
import { updateTogether, readTogether } from './transactions/multi-key.js';
import { noteRequest, refuseInCallback, runOutside } from './api/running-callback.js';

type UpdateOne<V> = (current: V | undefined) => UpdateResult<V>;
type UpdateAll = (current: unknown[]) => readonly unknown[];

/**
 * The implementation of the public {@link Kv} interface, where its methods are documented.
 * Each method passes its {@link View} to the layer that does the work.
 *
 * A parameter named `extra` exists only to refuse a surplus argument from plain JavaScript.
 */
export class Keyspace<V> implements Kv<V> {
  readonly #view: View<V>;

  constructor(view: View<V>) {
    this.#view = view;
  }

  get(key: Key, options?: ReadOptions, extra?: unknown): Promise<V | undefined> {
    return (
      rejectIfExtra('get', extra) ?? getKey(this.#view, 'get', key, options, this.#view.valueReader)
    );
  }

  getEntry(key: Key, options?: ReadOptions, extra?: unknown): Promise<Entry<V> | undefined> {
    return (
      rejectIfExtra('getEntry', extra) ??
      getKey(this.#view, 'getEntry', key, options, this.#view.entryReader)
    );
  }

  put(key: Key, value: V, options?: PutOptions, extra?: unknown): Promise<Written> {
    return this.#rejectWrite('put', extra) ?? putKey(this.#view, key, value, options);
  }

  delete(key: Key, options?: WriteOptions, extra?: unknown): Promise<Written> {
    return this.#rejectWrite('delete', extra) ?? deleteKey(this.#view, key, options);
  }

  getMany(keys: Iterable<Key>, options?: ReadOptions, extra?: unknown): Promise<(V | undefined)[]> {
    return rejectIfExtra('getMany', extra) ?? getMany(this.#view, keys, options);
  }

  putMany(
    entries: Iterable<readonly [Key, V]>,
    options?: Omit<PutOptions, 'version'>,
    extra?: unknown,
  ): Promise<Written[]> {
    return this.#rejectWrite('putMany', extra) ?? putMany(this.#view, entries, options);
  }

  batch(
    operations: readonly BatchOperation<V>[],
    options?: BatchOptions,
    extra?: unknown,
  ): Promise<BatchResult<V>[]> {
    // Anything but an array may be an iterator, which can be read only once.
    const onlyReads =
      Array.isArray(operations) &&
      operations.every((one) => (one as { type?: string } | null)?.type === 'get');
    return (
      (onlyReads ? rejectIfExtra('batch', extra) : this.#rejectWrite('batch', extra)) ??
      runBatch(this.#view, operations, options)
    );
  }

  scan(options?: ScanOptions & { readonly keysOnly?: false }): AsyncIterable<Entry<V>>;
  scan(options: ScanOptions & { readonly keysOnly: true }): AsyncIterable<Entry<undefined>>;
  scan(options: ScanOptions): AsyncIterable<Entry<V | undefined>>;
  scan(options: ScanOptions = {}, extra?: unknown): AsyncIterable<Entry<V | undefined>> {
    checkNothingAfter('scan', extra);
    return scanEntries(this.#view, options);
  }

  watch(options: ExpiryWatchOptions): AsyncIterable<WatchChange<V>>;
  watch(options?: WatchOptions): AsyncIterable<Change<V>>;
  watch(options: WatchOptions = {}, extra?: unknown): AsyncIterable<WatchChange<V>> {
    checkNothingAfter('watch', extra);
    return new Watch(this.#view, copyOptions(options));
  }

  cached(options: CachedOptions<V> = {}, extra?: unknown): Promise<Cached<V>> {
    return rejectIfExtra('cached', extra) ?? openCache(this.#view, options);
  }

  cas(
    key: Key,
    options: CasOptions<V>,
    next: V | typeof DELETE,
    extra?: unknown,
  ): Promise<CasResult<V>> {
    return this.#rejectWrite('cas', extra) ?? casKey(this.#view, key, options, next);
  }

  /** The overloads of {@link Kv.atomic} give the type of the result. */
  atomic(
    keys: Key | readonly (Key | KeyIn<unknown>)[],
    update: (current: never) => unknown,
    options: AtomicOptions = {},
    extra?: unknown,
  ): Promise<never> {
    const rejection = this.#rejectWrite('atomic', extra);
    if (rejection !== undefined) return rejection;
    const updated = Array.isArray(keys)
      ? updateTogether(this.#view, keys, update as UpdateAll, options)
      : updateSingleKey(this.#view, keys as Key, update as UpdateOne<V>, options);
    return updated as Promise<never>;
  }

  outside<T>(work: () => T, extra?: unknown): T {
    checkNoExtra('outside', extra);
    checkFunction('work', work);
    // Whatever `work` reads misses the writes of `tx`.
    noteRequest();
    return runOutside(work);
  }

  /**
   * Rejects a write that has a surplus argument, or comes from inside a callback. The SDK's own
   * steps and renewals are exempt: a shared timer may run them in any caller's async context.
   */
  #rejectWrite(method: string, extra: unknown): Promise<never> | undefined {
    const { isStep, keepsLease } = this.#view.profile.write;
    const refusal = isStep || keepsLease ? undefined : refuseInCallback(method);
    return refusal === undefined ? rejectIfExtra(method, extra) : Promise.reject(refusal);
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
  transaction(
    callback?: unknown,
    options?: TransactionOptions,
    extra?: unknown,
  ): Transaction<V> | Promise<unknown> {
    if (typeof callback === 'function')
      return (
        this.#rejectWrite('transaction', extra) ??
        runTransaction(this.#view, callback as TransactionCallback<V, unknown>, options)
      );
    checkNoExtra('transaction', callback ?? options);
    return new TransactionBuilder(this.#view);
  }

  snapshot(
    keys: readonly Key[],
    options: TransactionOptions = {},
    extra?: unknown,
  ): Promise<(Entry<V> | undefined)[]> {
    return rejectIfExtra('snapshot', extra) ?? readTogether(this.#view, keys, options);
  }

  saga<I>(
    name: string,
    steps: readonly SagaStep<I, V>[],
    options: SagaOptions = {},
    extra?: unknown,
  ): Saga<I> {
    checkNothingAfter('saga', extra);
    return createSaga(this.#view, name, steps, options);
  }

  outcome(
    requestId: string,
    options?: TransactionOptions,
    extra?: unknown,
  ): Promise<RequestOutcome> {
    return rejectIfExtra('outcome', extra) ?? queryOutcome(this.#view, requestId, options);
  }

  lock(name: string, options: LockOptions = {}, extra?: unknown): Promise<Lock> {
    return this.#rejectWrite('lock', extra) ?? new Leases(this.#view).lock(name, options);
  }

  tryLock(name: string, options: LockOptions = {}, extra?: unknown): Promise<Lock | undefined> {
    return this.#rejectWrite('tryLock', extra) ?? new Leases(this.#view).tryLock(name, options);
  }

  election(name: string, options: Pick<LockOptions, 'ttlMs'> = {}, extra?: unknown): Election {
    checkNothingAfter('election', extra);
    return new Leases(this.#view).election(name, options);
  }

  counter(key: Key, extra?: unknown): Counter {
    checkNoExtra('counter', extra);
    return createCounter(this.#view, key);
  }

  touch(key: Key, options: TouchOptions, extra?: unknown): Promise<boolean> {
    return this.#rejectWrite('touch', extra) ?? touchKey(this.#view, key, options);
  }

  count(prefix: Key, options: PrefixOptions = {}, extra?: unknown): Promise<number> {
    return rejectIfExtra('count', extra) ?? countPrefix(this.#view, prefix, options);
  }

  deletePrefix(prefix: Key, options: PrefixOptions = {}, extra?: unknown): Promise<number> {
    return this.#rejectWrite('deletePrefix', extra) ?? deletePrefix(this.#view, prefix, options);
  }

  session(options: string | SessionOptions = {}, extra?: unknown): KvSession<V> {
    checkNothingAfter('session', extra);
    return new SessionKv(this.#view, typeof options === 'string' ? { token: options } : options);
  }

  queue<T>(name: string, options?: SchemaOptions<T>, extra?: unknown): Queue<T> {
    checkNothingAfter('queue', extra);
    return createJobQueue(createPatternContext(this.#view, 'queue', name), options);
  }

  stream<E, S>(name: string, options?: SchemaOptions<E>, extra?: unknown): Stream<E, S, V> {
    checkNothingAfter('stream', extra);
    return new EventStream(this.#view, name, options);
  }

  streams<E>(prefix: string, options?: SchemaOptions<E>, extra?: unknown): StreamSet<E, V> {
    checkNothingAfter('streams', extra);
    return createStreamSet(this.#view, prefix, options);
  }

  mergingCounter(name: string, defaults?: KvDefaults, extra?: unknown): MergingCounter {
    checkNothingAfter('mergingCounter', extra);
    return openCrdt(this.#view, 'mergingCounter', name, defaults, createMergingCounter);
  }

  mergingSet(name: string, defaults?: KvDefaults, extra?: unknown): MergingSet {
    checkNothingAfter('mergingSet', extra);
    return openCrdt(this.#view, 'mergingSet', name, defaults, createMergingSet);
  }

  mergingMap<T>(name: string, defaults?: KvDefaults, extra?: unknown): MergingMap<T> {
    checkNothingAfter('mergingMap', extra);
    return openCrdt(this.#view, 'mergingMap', name, defaults, createMergingMap<T>);
  }

  namespace(prefix: string, extra?: unknown): Kv<V> {
    checkNoExtra('namespace', extra);
    return this.#view.namespace(prefix).toKv();
  }

  withCodec<T>(codec: Codec<T>, extra?: unknown): Kv<T> {
    checkNoExtra('withCodec', extra);
    return this.#view.withCodec(checkCodec(codec)).toKv();
  }

  with(defaults: KvDefaults, extra?: unknown): Kv<V> {
    checkNothingAfter('with', extra);
    checkObject('options', defaults);
    return this.#view.withDefaults('with', defaults).toKv();
  }

  cluster(extra?: unknown): ClusterView {
    checkNoExtra('cluster', extra);
    const { connection } = this.#view;
    return {
      ...connection.describeCluster(),
      hedgedRequests: getRequestState(connection).hedging.count,
    };
  }

  ping(options: PingOptions = {}, extra?: unknown): Promise<Pong> {
    return rejectIfExtra('ping', extra) ?? pingCluster(this.#view, options);
  }

  monitor(options: MonitorOptions, extra?: unknown): Monitor {
    checkNothingAfter('monitor', extra);
    return monitorCluster(this.#view, options);
  }

  preferenceOf(key: Key, extra?: unknown): readonly string[] {
    checkNoExtra('preferenceOf', extra);
    return [...this.#view.connection.map.preferenceOf(this.#view.storedKey(key))];
  }

  async close(extra?: unknown): Promise<void> {
    checkListenerOptions('close', extra);
    return this.#view.connection.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#view.connection.close();
  }
}

import { invalidArgument, KvError } from '../core/errors.js';
import { hash32 } from '../core/records/hash.js';
import { checkValue } from '../core/limits.js';
import { updateAtomically } from './transactions/atomic/atomic.js';
import { toUnsentError } from './requests/attempts.js';
import { Batch } from './keys/bulk/batch.js';
import { buildBatchResults, checkItem, prepareItem } from './keys/bulk/batch-item.js';
import { bytesCodec, jsonCodec, type Codec } from './api/codecs/codec.js';
import { counterCodec, createCounter } from './transactions/atomic/counter.js';
import {
  checkCodec,
  decodeValue,
  encodeValue,
  buildEntry,
  buildKeyOnlyEntry,
  setUndecodable,
} from './api/entry.js';
import { encodeExpectOption } from './requests/expect.js';
import { ItemIterator } from './keys/bulk/item-iterator.js';
import { checkIterable, withErrorPath, throwFirstFailure } from './api/checks.js';
import { prefixKey, stripPrefix, toStoredKey } from './api/stored-keys.js';
import type { Kv } from './api/types/kv.js';
import { withLossCheck } from './api/codecs/lossy-json.js';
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
import { leaseCodec, recordLockAge } from './patterns/locks/lease-record.js';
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
} from './api/types/linearizable.js';
import { Leases } from './patterns/locks/lock.js';
import {
  checkNoLifetime,
  checkObject,
  copyOptions,
  planRequest,
  applyDefaults,
  type RequestPlan,
  type Profile,
} from './requests/request-plan.js';
import { ClientGet } from './requests/get.js';
import {
  CompareAndSet,
  OutcomeQuery,
  PromisedResult,
  ClientWrite,
  type RecordReader,
} from './requests/requests.js';
import { buildScanRange } from './keys/bulk/scan-range.js';
import { scanPages, type ScannedPage } from './keys/bulk/scan.js';
import { throwIfCancelled } from './connection/signals.js';
import { createMergingCounter } from './patterns/crdts/merging-counter.js';
import { createMergingMap, createMergingSet } from './patterns/crdts/merging-map.js';
import type { MergingCounter, MergingMap, MergingSet } from './api/types/crdts.js';
import {
  buildTrackedMethods,
  buildPatternPrefix,
  type PatternContext,
} from './patterns/pattern-context.js';
import type {
  KvSession,
  PrefixOptions,
  SessionOptions,
  TouchOptions,
} from './api/types/patterns.js';
import { countPrefix, deletePrefix } from './keys/bulk/prefixes.js';
import { createJobQueue } from './patterns/queues/queue.js';
import type { Queue } from './api/types/queues.js';
import { SessionKv } from './keys/sessions/session-kv.js';
import { ALLOW_WHILE_CLOSING, allowWhileClosing } from './keys/view.js';
import { EventStream } from './patterns/streams/stream.js';
import type { Stream } from './api/types/streams.js';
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
import { TRANSACTOR, Transactor } from './transactions/transactor.js';
import type { Connection } from './connection/connection.js';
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
import { checkDefaults, checkOptions, KNOWN_OPTIONS, reportExtra } from './api/unknown-options.js';

type UpdateOne<V> = (current: V | undefined) => V | undefined;
type UpdateAll = (current: unknown[]) => readonly unknown[];

/**
 * The implementation of the public {@link Kv} interface, where its methods are documented. A
 * Keyspace is a view of the keys under one prefix, with one codec and one set of default options.
 * Many views share a connection.
 *
 * A typical method, such as `put`:
 *
 * 1. Checks the names of its options (`checkOptions`).
 * 2. Merges the options with the defaults into a *plan*, the settings of one request.
 * 3. Encodes the key and value, and starts a request on the connection.
 * 4. Returns the promise of a *sink*, the object to which the request reports its result. The
 *    request also passes an index to the sink: its position in a batch, or 0 if it is alone.
 *
 * A parameter named `extra` exists only to warn JavaScript callers who pass options to a method
 * that takes none.
 */
export class Keyspace<V> implements Kv<V> {
  readonly #connection: Connection;
  readonly #prefix: Uint8Array;
  readonly #codec: Codec<V>;
  /** The default plans for reads and for writes. */
  readonly #profile: Profile;
  /** The default plan of `cas`, `atomic` and counters, which are always LINEARIZABLE. */
  readonly #linearizablePlan: RequestPlan;
  /**
   * Runs multi-key operations. Its field `parts` bundles this view's connection, prefix, codec and
   * defaults, and is also passed to helpers.
   */
  readonly #transactor: Transactor<V>;
  /** Turn a stored record into the result of `get` and of `getEntry`, respectively. */
  readonly #valueReader: RecordReader<V>;
  readonly #entryReader: RecordReader<Entry<V>>;

  constructor(connection: Connection, prefix: Uint8Array, baseCodec: Codec<V>, profile: Profile) {
    // A JSON codec is wrapped so that it reports values that JSON would lose, such as a Set.
    const codec = withLossCheck(baseCodec, connection.strict);
    this.#transactor = new Transactor({ connection, prefix, codec, profile });
    this.#connection = connection;
    this.#prefix = prefix;
    this.#codec = codec;
    this.#profile = profile;
    this.#linearizablePlan = { ...profile.write, level: 'LINEARIZABLE' };
    this.#valueReader = { read: (key, fields) => decodeValue(codec, fields.value, key) };
    this.#entryReader = {
      read: (key, fields, receipt, lockAgeMs) => {
        const value = decodeValue(codec, fields.value, key);
        const entry = buildEntry(stripPrefix(this.#prefix, key), value, fields, receipt);
        // For a lock's key, the node reports the record's age. It is kept outside the public entry.
        if (lockAgeMs !== undefined) recordLockAge(entry, lockAgeMs);
        return entry;
      },
    };
  }

  get(key: Key, options?: ReadOptions): Promise<V | undefined> {
    return this.#get('get', key, options, this.#valueReader);
  }

  getEntry(key: Key, options?: ReadOptions): Promise<Entry<V> | undefined> {
    return this.#get('getEntry', key, options, this.#entryReader);
  }

  put(key: Key, value: V, options?: PutOptions): Promise<Written> {
    const result = new PromisedResult<Written>();
    try {
      checkOptions(this.#connection, 'put', KNOWN_OPTIONS.put, options);
      const plan = this.#buildPlan(this.#profile.write, options);
      const bytes = this.#prepareKey(key);
      this.#connection.start(
        new ClientWrite(this.#connection, bytes, this.#encode(value), plan, result, 0),
      );
    } catch (error) {
      result.onFailure(0, error as KvError);
    }
    return result.promise;
  }

  delete(key: Key, options?: WriteOptions): Promise<Written> {
    const result = new PromisedResult<Written>();
    try {
      const plan = this.#buildPlan(this.#profile.write, options);
      checkNoLifetime(plan);
      checkOptions(this.#connection, 'delete', KNOWN_OPTIONS.delete, options);
      const bytes = this.#prepareKey(key);
      this.#connection.start(new ClientWrite(this.#connection, bytes, undefined, plan, result, 0));
    } catch (error) {
      result.onFailure(0, error as KvError);
    }
    return result.promise;
  }

  async getMany(keys: Iterable<Key>, options?: ReadOptions): Promise<(V | undefined)[]> {
    checkOptions(this.#connection, 'getMany', KNOWN_OPTIONS.get, options);
    const plan = this.#buildPlan(this.#profile.read, options);
    const prepared = Array.from(checkIterable('keys', keys), (key, index) =>
      withErrorPath(`keys[${index}]`, () => this.storedKey(key)),
    );
    // The batch handles the signal for all its items, so they do not get it themselves.
    const itemPlan: RequestPlan = { ...plan, signal: undefined };
    const outcome = await new Batch(this.#connection, prepared, plan.signal, {
      writes: false,
      stopsOnFailure: true,
      keyOf: (key) => key,
      createOperation: (key, sink, index) =>
        new ClientGet(this.#connection, key, itemPlan, this.#valueReader, sink, index),
    }).run();
    throwFirstFailure(outcome, 'keys', /* writes */ false);
    return outcome.results as (V | undefined)[];
  }

  async putMany(
    entries: Iterable<readonly [Key, V]>,
    options?: Omit<PutOptions, 'version'>,
  ): Promise<Written[]> {
    checkOptions(this.#connection, 'putMany', KNOWN_OPTIONS.put, options);
    const plan = this.#buildPlan(this.#profile.write, options);
    if (plan.version !== undefined) {
      throw invalidArgument(
        'version',
        'applies to a single write; pass it to put or to a batch item',
      );
    }
    const prepared = Array.from(checkIterable('entries', entries), (entry, index) =>
      withErrorPath(`entries[${index}]`, () => {
        if (!Array.isArray(entry)) throw invalidArgument('entry', 'must be a [key, value] pair');
        const [key, value, extra] = entry as readonly [Key, V, unknown?];
        reportExtra(this.#connection, 'an entry of putMany', extra);
        return [this.storedKey(key), this.#encodeCopy(value)] as const;
      }),
    );
    const itemPlan: RequestPlan = { ...plan, signal: undefined };
    const outcome = await new Batch(this.#connection, prepared, plan.signal, {
      writes: true,
      stopsOnFailure: true,
      keyOf: (entry) => entry[0],
      createOperation: ([key, value], sink, index) =>
        new ClientWrite(this.#connection, key, value, itemPlan, sink, index),
    }).run();
    throwFirstFailure(outcome, 'entries', /* writes */ true);
    return outcome.results as Written[];
  }

  async batch(
    operations: readonly BatchOperation<V>[],
    options?: BatchOptions,
  ): Promise<BatchResult<V>[]> {
    checkOptions(this.#connection, 'batch', KNOWN_OPTIONS.batch, options);
    const readPlanWithSignal = this.#buildPlan(this.#profile.read, options);
    const read: RequestPlan = { ...readPlanWithSignal, signal: undefined };
    const write: RequestPlan = {
      ...this.#buildPlan(this.#profile.write, options),
      signal: undefined,
    };
    const operationList = Array.from(checkIterable('operations', operations));
    operationList.forEach((operation, index) => checkItem(this.#connection, operation, index));
    const keyOf = (key: Key) => this.storedKey(key);
    const encode = (value: V) => this.#encodeCopy(value);
    const prepared = operationList.map((operation, index) =>
      prepareItem(operation, `operations[${index}]`, { read, write }, keyOf, encode),
    );
    const { results, startedCount } = await new Batch(
      this.#connection,
      prepared,
      readPlanWithSignal.signal,
      {
        writes: true,
        stopsOnFailure: false,
        keyOf: (item) => (item instanceof KvError ? undefined : item.key),
        createOperation: (item, sink, index) => {
          if (item instanceof KvError) throw item;
          const { key, value, plan } = item;
          return operationList[index]?.type === 'get'
            ? new ClientGet(this.#connection, key, plan, this.#entryReader, sink, index)
            : new ClientWrite(this.#connection, key, value, plan, sink, index);
        },
      },
    ).run();
    return buildBatchResults(operationList, results, startedCount);
  }

  scan(options?: ScanOptions & { readonly keysOnly?: false }): AsyncIterable<Entry<V>>;
  scan(options: ScanOptions & { readonly keysOnly: true }): AsyncIterable<Entry<undefined>>;
  scan(options: ScanOptions): AsyncIterable<Entry<V | undefined>>;
  scan(options: ScanOptions = {}): AsyncIterable<Entry<V | undefined>> {
    return new ItemIterator(this.#scan(copyOptions(options)), ({ key, record, fields }) => {
      const unprefixedKey = stripPrefix(this.#prefix, key);
      if (fields === undefined) return buildKeyOnlyEntry(unprefixedKey, record);
      try {
        return buildEntry(unprefixedKey, decodeValue(this.#codec, fields.value, key), fields);
      } catch (error) {
        // Throwing here would make all later keys unreachable.
        return setUndecodable(buildEntry(unprefixedKey, undefined, fields), error);
      }
    });
  }

  /** Yields the pages of a scan. The options are validated only when the iteration begins. */
  async *#scan(options: ScanOptions, countOnly = false): AsyncGenerator<ScannedPage, void, void> {
    checkOptions(this.#connection, 'scan', KNOWN_OPTIONS.scan, options);
    const { read } = this.#profile;
    // Scans do not support LINEARIZABLE. As a default it falls back to QUORUM; as an explicit
    // option it is rejected.
    const plan = this.#buildPlan(
      read.level === 'LINEARIZABLE' ? { ...read, level: 'QUORUM' } : read,
      options,
    );
    yield* scanPages(this.#connection, buildScanRange(this.#prefix, options, countOnly), plan);
  }

  watch(options: ExpiryWatchOptions): AsyncIterable<WatchChange<V>>;
  watch(options?: WatchOptions): AsyncIterable<Change<V>>;
  watch(options: WatchOptions = {}): AsyncIterable<WatchChange<V>> {
    return new Watch(this.#transactor.parts, copyOptions(options));
  }

  cached(options: CachedOptions<V> = {}): Promise<Cached<V>> {
    return openCache(this.withCodec(bytesCodec), this.#transactor.parts, options);
  }

  cas(key: Key, options: CasOptions<V>, next: V | undefined): Promise<CasResult<V>> {
    const result = new PromisedResult<CasResult<V>>();
    try {
      checkObject('options', options);
      checkOptions(this.#connection, 'cas', KNOWN_OPTIONS.cas, options);
      const expect = encodeExpectOption(options.expect, (value) => this.#encode(value));
      const plan = this.#buildPlan(this.#linearizablePlan, options, expect);
      if (plan.level !== 'LINEARIZABLE') {
        throw invalidArgument('consistency', 'a compare-and-set is always LINEARIZABLE');
      }
      if (next === undefined) checkNoLifetime(plan);
      const bytes = this.#prepareKey(key);
      const value = next === undefined ? undefined : this.#encode(next);
      this.#connection.start(
        new CompareAndSet(this.#connection, bytes, value, plan, this.#entryReader, result),
      );
    } catch (error) {
      result.onFailure(0, error as KvError);
    }
    return result.promise;
  }

  /** The overloads of {@link Kv.atomic} give the type of the result. */
  atomic(
    keys: Key | readonly (Key | KeyIn<unknown>)[],
    update: (current: never) => unknown,
    options: AtomicOptions = {},
  ): Promise<never> {
    const updated = Array.isArray(keys)
      ? this.#transactor.atomic(keys, update as UpdateAll, options)
      : this.#atomicOne(keys as Key, update as UpdateOne<V>, options);
    return updated as Promise<never>;
  }

  /** Gives other SDK modules access to this view's internals, through a symbol key. */
  get [TRANSACTOR](): Transactor<V> {
    return this.#transactor;
  }

  /**
   * Returns a view whose requests are accepted even while the connection closes. `close` waits for
   * calls that are already running, and such a call needs this view for its remaining requests (its
   * *steps*).
   */
  [ALLOW_WHILE_CLOSING](): Keyspace<V> {
    const { read, write } = this.#profile;
    const profile = { read: { ...read, isStep: true }, write: { ...write, isStep: true } };
    return new Keyspace(this.#connection, this.#prefix, this.#codec, profile);
  }

  transaction(): Transaction<V>;
  transaction<T>(callback: TransactionCallback<V, T>, options?: TransactionOptions): Promise<T>;
  transaction(callback?: unknown, options?: TransactionOptions): Transaction<V> | Promise<unknown> {
    if (typeof callback === 'function')
      return runTransaction(this.#transactor, callback as TransactionCallback<V, unknown>, options);
    reportExtra(this.#connection, 'transaction', callback ?? options);
    return new TransactionBuilder(this.#transactor);
  }

  snapshot(
    keys: readonly Key[],
    options: TransactionOptions = {},
  ): Promise<(Entry<V> | undefined)[]> {
    return this.#transactor.snapshot(keys, options);
  }

  saga<I>(name: string, steps: readonly SagaStep<I, V>[], options: SagaOptions = {}): Saga<I> {
    return createSaga(this.#transactor, this, name, steps, options);
  }

  async #atomicOne(key: Key, update: UpdateOne<V>, options: AtomicOptions): Promise<Updated<V>> {
    checkOptions(this.#connection, 'atomic', KNOWN_OPTIONS.atomic, options);
    const { timeoutMs, signal, ttlMs } = options;
    const plan = this.#buildPlan(this.#linearizablePlan, { timeoutMs, signal, ttlMs });
    const stored = this.storedKey(key);
    // `trackTask` makes `close` wait for the whole update, even between its requests.
    return this.#connection.window.trackTask(() =>
      updateAtomically(this.#transactor.parts, stored, update, options, plan),
    );
  }

  outcome(requestId: string, options?: TransactionOptions): Promise<RequestOutcome> {
    const result = new PromisedResult<RequestOutcome>();
    try {
      checkOptions(this.#connection, 'outcome', KNOWN_OPTIONS.deadline, options);
      const plan = this.#buildPlan(this.#linearizablePlan, options);
      this.#connection.start(new OutcomeQuery(this.#connection, requestId, plan, result));
    } catch (error) {
      result.onFailure(0, error as KvError);
    }
    return result.promise;
  }

  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkOptions(this.#connection, 'lock', KNOWN_OPTIONS.lock, options);
    this.#connection.checkOpen();
    return this.createLeases().lock(name, options);
  }

  async tryLock(name: string, options: LockOptions = {}): Promise<Lock | undefined> {
    checkOptions(this.#connection, 'tryLock', KNOWN_OPTIONS.tryLock, options);
    return this.createLeases().tryLock(name, options);
  }

  election(name: string, options: Pick<LockOptions, 'ttlMs'> = {}): Election {
    checkOptions(this.#connection, 'election', KNOWN_OPTIONS.election, options);
    return this.createLeases().election(name, options);
  }

  counter(key: Key, extra?: unknown): Counter {
    reportExtra(this.#connection, 'counter', extra);
    // `storedKey` validates the key. The counter's view adds the prefix again, so it is removed
    // here.
    const unprefixedKey = this.storedKey(key).subarray(this.#prefix.length);
    const buildPlan = (options: AtomicOptions) => this.#buildPlan(this.#linearizablePlan, options);
    return createCounter(this.withCodec(counterCodec), unprefixedKey, buildPlan);
  }

  async touch(key: Key, options: TouchOptions): Promise<boolean> {
    checkObject('options', options);
    checkOptions(this.#connection, 'touch', KNOWN_OPTIONS.touch, options);
    const { ttlMs, timeoutMs, signal } = options;
    if (ttlMs === undefined) throw invalidArgument('ttlMs', 'is missing');
    // Rewrite the raw bytes, because a codec might not encode exactly what it decoded.
    const bytes = this.withCodec(bytesCodec);
    return (await bytes.atomic(key, (value) => value, { ttlMs, timeoutMs, signal })).changed;
  }

  async count(prefix: Key, options: PrefixOptions = {}): Promise<number> {
    checkOptions(this.#connection, 'count', KNOWN_OPTIONS.prefix, options);
    return this.#runMultiStep((kv) =>
      countPrefix((range) => kv.#scan(range, /* countOnly */ true), this.#prefix, prefix, options),
    );
  }

  async deletePrefix(prefix: Key, options: PrefixOptions = {}): Promise<number> {
    checkOptions(this.#connection, 'deletePrefix', KNOWN_OPTIONS.prefix, options);
    if (prefixKey(this.#prefix, prefix, 'prefix').length === 0) {
      throw invalidArgument('prefix', 'is empty, which would delete all keys in the cluster');
    }
    return this.#runMultiStep((kv) => deletePrefix(kv.withCodec(bytesCodec), prefix, options));
  }

  session(options: string | SessionOptions = {}): KvSession<V> {
    const sessionOptions = typeof options === 'string' ? { token: options } : options;
    checkOptions(this.#connection, 'session', KNOWN_OPTIONS.session, sessionOptions);
    return new SessionKv(
      allowWhileClosing(this.withCodec(bytesCodec)),
      this.#transactor.parts,
      sessionOptions,
    );
  }

  queue<T>(name: string, extra?: unknown): Queue<T> {
    reportExtra(this.#connection, 'queue', extra);
    return createJobQueue(this.#createPatternContext('queue', name));
  }

  stream<E, S>(name: string, extra?: unknown): Stream<E, S> {
    reportExtra(this.#connection, 'stream', extra);
    return new EventStream(this.#createPatternContext('stream', name));
  }

  mergingCounter(name: string, defaults?: KvDefaults): MergingCounter {
    const context = this.#createPatternContext(
      'counter',
      name,
      this.#overrideProfile('mergingCounter', defaults),
    );
    return buildTrackedMethods(context, 'mergingCounter', createMergingCounter);
  }

  mergingSet(name: string, defaults?: KvDefaults): MergingSet {
    const context = this.#createPatternContext(
      'set',
      name,
      this.#overrideProfile('mergingSet', defaults),
    );
    return buildTrackedMethods(context, 'mergingSet', createMergingSet);
  }

  mergingMap<T>(name: string, defaults?: KvDefaults): MergingMap<T> {
    const context = this.#createPatternContext(
      'map',
      name,
      this.#overrideProfile('mergingMap', defaults),
    );
    return buildTrackedMethods(context, 'mergingMap', createMergingMap<T>);
  }

  namespace(prefix: string, extra?: unknown): Kv<V> {
    reportExtra(this.#connection, 'namespace', extra);
    const bytes = prefixKey(this.#prefix, prefix, 'prefix');
    if (bytes.length === this.#prefix.length) throw invalidArgument('prefix', 'must not be empty');
    return new Keyspace(this.#connection, bytes, this.#codec, this.#profile);
  }

  withCodec<T>(codec: Codec<T>, extra?: unknown): Kv<T> {
    reportExtra(this.#connection, 'withCodec', extra);
    return new Keyspace(this.#connection, this.#prefix, checkCodec(codec), this.#profile);
  }

  with(defaults: KvDefaults): Kv<V> {
    checkObject('options', defaults);
    const profile = this.#overrideProfile('with', defaults);
    return new Keyspace(this.#connection, this.#prefix, this.#codec, profile);
  }

  /** Whether unknown options are errors. Adapters use it to validate their own options. */
  get strict(): boolean {
    return this.#connection.strict;
  }

  cluster(): ClusterView {
    return this.#connection.view();
  }

  preferenceOf(key: Key): readonly string[] {
    return [...this.#connection.map.preferenceOf(hash32(this.storedKey(key)))];
  }

  close(): Promise<void> {
    return this.#connection.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#connection.close();
  }

  /** Runs a call that needs several requests. `close` waits for it to finish. */
  #runMultiStep<T>(steps: (kv: Keyspace<V>) => Promise<T>): Promise<T> {
    return this.#connection.call(
      () => steps(this[ALLOW_WHILE_CLOSING]()),
      this.#profile.read.isStep,
    );
  }

  #overrideProfile(method: string, defaults: KvDefaults = {}): Profile {
    checkDefaults(this.#connection, method, KNOWN_OPTIONS.defaults, defaults);
    return applyDefaults(this.#profile, defaults);
  }

  /** Creates the namespace and other dependencies of a *pattern*: a queue, stream or CRDT. */
  #createPatternContext(kind: string, name: string, profile = this.#profile): PatternContext {
    const patternPrefix = buildPatternPrefix(kind, name);
    const { level, zone, timeoutMs } = profile.write;
    const kv = new Keyspace(
      this.#connection,
      prefixKey(this.#prefix, patternPrefix),
      jsonCodec,
      profile,
    );
    // Writes under one id may be combined. The id includes the options, so that only writes with
    // equal options are combined.
    const id = `${Buffer.from(this.#prefix).toString()}${patternPrefix}${level} ${timeoutMs} ${zone}`;
    return { kv, id, timeoutMs, connection: this.#connection };
  }

  /** Creates the object that implements locks and elections for this view. */
  createLeases(): Leases {
    const { read, write } = this.#profile;
    const profile = {
      read: { ...read, isLockRequest: true },
      write: { ...write, isLockRequest: true },
    };
    const kv = new Keyspace(this.#connection, this.#prefix, leaseCodec, profile);
    return new Leases(kv[ALLOW_WHILE_CLOSING](), this.#connection, write.timeoutMs);
  }

  #get<R>(
    method: string,
    key: Key,
    options: ReadOptions | undefined,
    reader: RecordReader<R>,
  ): Promise<R | undefined> {
    const result = new PromisedResult<R | undefined>();
    try {
      checkOptions(this.#connection, method, KNOWN_OPTIONS.get, options);
      const plan = this.#buildPlan(this.#profile.read, options);
      this.#connection.start(
        new ClientGet(this.#connection, this.#prepareKey(key), plan, reader, result, 0),
      );
    } catch (error) {
      result.onFailure(0, error as KvError);
    }
    return result.promise;
  }

  /**
   * Merges `options` into the defaults in `base`. Throws if they are invalid, the connection is
   * closing, or the signal is already aborted.
   */
  #buildPlan(
    base: RequestPlan,
    options: (ReadOptions & PutOptions) | BatchOptions | undefined,
    expect?: Uint8Array,
  ): RequestPlan {
    const plan = planRequest(base, options, expect);
    try {
      this.#connection.checkOpen(plan.isStep);
      throwIfCancelled(plan.signal);
    } catch (error) {
      throw toUnsentError(error as KvError, plan.version);
    }
    return plan;
  }

  /** Returns the key with this view's prefix. Throws if it is empty or too long. */
  storedKey(key: Key): Uint8Array {
    return toStoredKey(this.#prefix, key, this.#connection.limits);
  }

  /**
   * Returns the stored key for a request that is about to start. An earlier batch may still have
   * unsent items for the same key. They are started first, to preserve call order.
   */
  #prepareKey(key: Key): Uint8Array {
    const bytes = this.storedKey(key);
    this.#connection.backlog.startBefore(bytes);
    return bytes;
  }

  #encode(value: V): Uint8Array {
    const bytes = encodeValue(this.#codec, value);
    const problem = checkValue(bytes.length, this.#connection.limits);
    if (problem !== undefined) throw problem;
    return bytes;
  }

  /** Encodes into a copy, because a batch may send the value after the caller has changed it. */
  #encodeCopy(value: V): Uint8Array {
    return new Uint8Array(this.#encode(value));
  }
}

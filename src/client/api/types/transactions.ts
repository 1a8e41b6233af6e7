// The public types of the transaction APIs: `kv.transaction` with a callback or as a conditional
// transaction, `kv.snapshot`, and `kv.atomic` with several keys.

import type { Version } from '../../../core/records/version.js';
import type { AtomicOptions, Expect, UpdateResult } from './linearizable.js';
import type { Entry, Key, PutOptions } from './options.js';
import type { AddOptions, Queue } from './queues.js';

/** Options for transactions and snapshots. `timeoutMs` is the total time for all attempts. */
export type TransactionOptions = Pick<PutOptions, 'timeoutMs' | 'signal'>;

/** Any Kv whose values have type `V`, and whose writes accept `In`. */
export interface KvOf<V, In = never> {
  /** See {@link Kv.getEntry}. */
  getEntry(key: Key): Promise<Entry<V> | undefined>;
  /** See {@link Kv.put}. */
  put?(key: Key, value: In): unknown;
}

/** Any stream whose events have type `E`, and whose appends accept `In`. */
export interface StreamOf<E, In = never> {
  /** See {@link Stream.read}. */
  read(): AsyncIterable<{ readonly event: E }>;
  /** See {@link Stream.append}. */
  append?(events: readonly In[]): unknown;
}

export interface TransactionAppendOptions {
  /** The length that the stream must have before the append. Default: no check. */
  readonly expected?: number | undefined;
}

/**
 * A key paired with the Kv whose namespace and codec apply to it, such as `[users, '42']`. The Kv
 * must use the same connection.
 */
export type KeyIn<V> = readonly [kv: KvOf<V>, key: Key];

/** The value types for a list of keys. A pair uses the type of its Kv, and a bare key uses `V`. */
export type ValuesOf<Keys extends readonly unknown[], V> = {
  -readonly [At in keyof Keys]: ValueOf<Keys[At], V> | undefined;
};

/** What an update returns for a list of keys. */
export type UpdateResultsOf<Keys extends readonly unknown[], V> = {
  readonly [At in keyof Keys]: UpdateResult<ValueOf<Keys[At], V>>;
};

/** The value type for one key: the type of its Kv for a pair, or `V` for a bare key. */
export type ValueOf<K, V> = K extends KeyIn<infer T> ? T : V;

export type Lifetime = Pick<PutOptions, 'ttlMs' | 'expiresAtMs'>;

/**
 * The writes that a transaction's callback and a saga's step can make. They take effect together,
 * after the function returns.
 */
export interface TransactionWrites<V, In = never> {
  /** Returns a view that uses the namespace and codec of another Kv on the same connection. */
  in<T, I = never>(kv: KvOf<T, I>): TransactionWrites<T, I>;
  /** Stores a value at the commit. */
  put(key: Key, value: V | In, options?: Lifetime): void;
  /** Deletes a key at the commit. */
  delete(key: Key): void;
  /**
   * Adds a job at the commit. Counts as one key, or two with `id`. With `replace`, `cron` or an `id`
   * that a queue has generated, it counts as three.
   */
  add<T, I = never>(queue: Queue<T, unknown, I>, data: T | I, options?: AddOptions): void;
  /** Appends events to a stream at the commit. Counts as one key. */
  append<E, I = never>(stream: StreamOf<E, I>, events: readonly (E | I)[]): void;
}

/**
 * The `tx` that {@link Kv.transaction} passes to its callback. It can read and write up to 32 keys,
 * with up to 1 MiB of new values, and throws if it is used after the callback has ended.
 */
export interface TransactionContext<V, In = never> extends TransactionWrites<V, In> {
  /** Returns a view that uses the namespace and codec of another Kv on the same connection. */
  in<T, I = never>(kv: KvOf<T, I>): TransactionContext<T, I>;
  /**
   * Returns the value of a key, or undefined if it does not exist. It reflects earlier writes of
   * this transaction. If the read fails, the transaction fails, even if you catch the error.
   */
  get(key: Key): Promise<V | undefined>;
  /** Reads several keys in parallel, and returns their values in the order given. */
  getMany(keys: Iterable<Key>): Promise<(V | undefined)[]>;
  /**
   * Stores a value at the commit. Of several puts to one key, the last wins. If you have read the
   * key, the put keeps what its schema omits or converts, or throws, as {@link Kv.atomic} does.
   */
  put(key: Key, value: V | In, options?: TransactionPutOptions): void;
  /**
   * Appends events to a stream at the commit. Counts as one key. If the stream does not have the
   * `expected` length, the callback runs again. If it then expects the same length, the transaction
   * fails with {@link StreamConflictError}.
   */
  append<E, I = never>(
    stream: StreamOf<E, I>,
    events: readonly (E | I)[],
    options?: TransactionAppendOptions,
  ): void;
}

/** Without any of these options, a put removes the expiry, even if the value is unchanged. */
export interface TransactionPutOptions extends Lifetime {
  /**
   * Preserves the expiry of a key that you have read. The other options then apply only if there is
   * none. Default: false.
   */
  readonly keepTtl?: boolean | undefined;
}

/** The body of a transaction. It may run several times, so it must have no effects outside `tx`. */
export type TransactionCallback<V, T, In = never> = (
  tx: TransactionContext<V, In>,
) => T | PromiseLike<T>;

/**
 * Collects checks and changes for up to 32 keys, with up to 1 MiB of new values. Nothing is sent
 * until `commit`, but invalid arguments throw immediately. If you change a key twice, the last
 * change wins.
 */
export interface Transaction<V, Found = V, In = never> {
  /**
   * Continues this transaction with the namespace and codec of another Kv on the same connection.
   */
  in<T, I = never>(kv: KvOf<T, I>): Transaction<T, Found | T, I>;
  /**
   * Requires that the entry's key still has the same version. Throws if the entry was read from a
   * different namespace.
   */
  check(entry: Entry<unknown>): this;
  /**
   * Requires that the key matches `expected`. `undefined` means `'absent'`, so you can pass any
   * result of `snapshot` directly.
   */
  check(key: Key, expected: Version | Expect<V> | Entry<unknown> | undefined): this;
  /** Stores a value when the transaction commits. */
  put(key: Key, value: V | In, options?: Lifetime): this;
  /** Deletes a key when the transaction commits. */
  delete(key: Key): this;
  /**
   * Adds a job at the commit. Counts as one key, or two with `id`. With `replace`, `cron` or an `id`
   * that a queue has generated, it counts as three.
   */
  add<T, I = never>(queue: Queue<T, unknown, I>, data: T | I, options?: AddOptions): this;
  /** Appends events when the transaction commits. `expected` acts as a check. Counts as one key. */
  append<E, I = never>(
    stream: StreamOf<E, I>,
    events: readonly (E | I)[],
    options?: TransactionAppendOptions,
  ): this;
  /**
   * Applies all changes atomically if every check passes, and otherwise applies none.
   *
   * Automatic retries never apply a transaction twice, but calling `commit` again starts a new one.
   * If the response is lost, the SDK asks the cluster for the outcome, for up to one second beyond
   * `timeoutMs`. If the call still rejects with the outcome `unknown`, pass the error's `requestId`
   * to `kv.outcome`.
   * @throws NOT_SUPPORTED until the cluster upgrade is finalized.
   */
  commit(options?: TransactionOptions): Promise<CommitResult<Found>>;
}

export type CommitResult<V> =
  | {
      readonly committed: true;
      /** The new version of every changed key. */
      readonly version: Version;
      readonly requestId: string;
    }
  | {
      readonly committed: false;
      /** The key of a failed check, as you passed it. For an append, a full key of the stream. */
      readonly key: Uint8Array;
      /** The key as a string for display. Invalid UTF-8 is replaced with U+FFFD. */
      readonly keyText: string;
      /**
       * The key's current entry. Undefined if the key does not exist or the check was for an
       * append.
       */
      readonly found: Entry<V> | undefined;
      readonly requestId: string;
    };

export interface AtomicTogetherOptions extends AtomicOptions {
  /**
   * Allows calls with partly overlapping keys, such as orders for the same item, to be combined
   * into one transaction. The keys of one call may then have different versions, which are listed
   * in `versions`. Default: false.
   */
  readonly shareCommit?: boolean | undefined;
}

/** The result of a multi-key `kv.atomic` call. */
export interface UpdatedTogether<V, Values = (V | undefined)[]> {
  /** The values after the update, in the order of the keys you passed. */
  readonly values: Values;
  /**
   * The version of each value, for use in later checks. Undefined for a key that existed neither
   * before nor after.
   */
  readonly versions: (Version | undefined)[];
  /**
   * The new version of the changed keys, or undefined if nothing changed. With `shareCommit`, the
   * lowest of their versions.
   */
  readonly version: Version | undefined;
  readonly changed: boolean;
}

import type { Version } from '../../core/records/version.js';
import type { AtomicOptions, Expect } from '../linearizable.js';
import type { Entry, Key, PutOptions } from '../options.js';
import type { AddOptions, Queue } from '../queues/queue-types.js';
import type { AppendOptions, Stream } from '../streams/stream-types.js';

/** `timeoutMs` covers all attempts together. */
export type TransactionOptions = Pick<PutOptions, 'timeoutMs' | 'signal'>;

/** A Kv with values of this type. */
export interface KvOf<V> {
  /** As {@link Kv.getEntry}. */
  getEntry(key: Key): Promise<Entry<V> | undefined>;
}

/** A key of another Kv of the same connection, with its namespace and codec: `[users, '42']`. */
export type KeyIn<V> = readonly [kv: KvOf<V>, key: Key];

/** The values of these keys, each with the type of its Kv. A bare key has a value of type `V`. */
export type ValuesOf<Keys extends readonly unknown[], V> = {
  -readonly [At in keyof Keys]: ValueOf<Keys[At], V> | undefined;
};

/** The type of the value of one such key. */
export type ValueOf<K, V> = K extends KeyIn<infer T> ? T : V;

export type Lifetime = Pick<PutOptions, 'ttlMs' | 'expiresAtMs'>;

/**
 * Checks and changes of up to 32 keys, with up to 1 MiB of new values. Nothing is sent before
 * `commit`. Of two changes of a key, the later one counts. Bad arguments throw at once.
 */
export interface Transaction<V, Found = V> {
  /** The same transaction, with the namespace and codec of another Kv of this connection. */
  in<T>(kv: KvOf<T>): Transaction<T, Found | T>;
  /** The key of the entry must still have its version. An entry of another namespace is refused. */
  check(entry: Entry<unknown>): this;
  /** The key must hold this. `undefined` means `'absent'`, so any result of a snapshot will do. */
  check(key: Key, expected: Version | Expect<V> | Entry<unknown> | undefined): this;
  /** Stores the value, if the transaction commits. */
  put(key: Key, value: V, options?: Lifetime): this;
  /** Deletes the key, if the transaction commits. */
  delete(key: Key): this;
  /** As `queue.add`, if the transaction commits. Counts as one key, or as two with an `id`. */
  add<T>(queue: Queue<T>, data: T, options?: AddOptions): this;
  /** As `stream.append`, if the transaction commits. `expected` is a check. Counts as one key. */
  append<E>(
    stream: Stream<E>,
    events: readonly E[],
    options?: Pick<AppendOptions, 'expected'>,
  ): this;
  /**
   * If all checks hold, makes all changes at one moment. Otherwise makes none.
   *
   * Retries never apply it twice. If it rejects with an unknown outcome, `kv.outcome` takes the
   * error's `requestId`. Calling `commit` again begins another transaction.
   * @throws NOT_SUPPORTED until the upgrade of the cluster is final.
   */
  commit(options?: TransactionOptions): Promise<CommitResult<Found>>;
}

export type CommitResult<V> =
  | {
      readonly committed: true;
      /** The new version of all keys that were changed. */
      readonly version: Version;
      readonly requestId: string;
    }
  | {
      readonly committed: false;
      /** A key whose check has failed, as it was given. For an append, a whole key of its stream. */
      readonly key: Uint8Array;
      /** The key for people to read. Bytes that are not UTF-8 become U+FFFD. */
      readonly keyText: string;
      /** What the key holds; undefined if it is absent, and for an append. */
      readonly found: Entry<V> | undefined;
      readonly requestId: string;
    };

export interface AtomicTogetherOptions extends AtomicOptions {
  /**
   * Lets calls that have only some keys in common share a transaction, such as orders of one item.
   * The keys of one call may then get different versions: use `versions`. Default: false.
   */
  readonly shareCommit?: boolean | undefined;
}

/** The result of `kv.atomic` over several keys. */
export interface UpdatedTogether<V, Values = (V | undefined)[]> {
  /** What the keys hold now, in their order. */
  readonly values: Values;
  /** The version of each of these values, for checks; undefined if a key was absent and still is. */
  readonly versions: (Version | undefined)[];
  /** The new version of the keys that were changed, with `shareCommit` their lowest; undefined if none was. */
  readonly version: Version | undefined;
  readonly changed: boolean;
}

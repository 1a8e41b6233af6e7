import type { Version } from '../../core/records/version.js';
import type { Expect } from '../linearizable.js';
import type { Entry, Key, PutOptions } from '../options.js';

/** `timeoutMs` covers all attempts together. */
export type TransactionOptions = Pick<PutOptions, 'timeoutMs' | 'signal'>;

export type Lifetime = Pick<PutOptions, 'ttlMs' | 'expiresAtMs'>;

/**
 * Checks and changes of up to 32 keys, with up to 1 MiB of new values. Nothing is sent before
 * `commit`. Of two changes of a key, the later one counts. Bad arguments throw at once.
 */
export interface Transaction<V> {
  /** The key of the entry must still have its version. */
  check(entry: Entry<unknown>): this;
  /** The key must hold this. `undefined` means `'absent'`, so any result of a snapshot will do. */
  check(key: Key, expected: Version | Expect<V> | Entry<unknown> | undefined): this;
  put(key: Key, value: V, options?: Lifetime): this;
  delete(key: Key): this;
  /**
   * If all checks hold, makes all changes at one moment. Otherwise makes none.
   *
   * Retries never apply it twice. If it rejects with an unknown outcome, `kv.outcome` takes the
   * error's `requestId`. Calling `commit` again begins another transaction.
   */
  commit(options?: TransactionOptions): Promise<CommitResult<V>>;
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
      /** A key whose check has failed. */
      readonly key: Uint8Array;
      /** The key for people to read. Bytes that are not UTF-8 become U+FFFD. */
      readonly keyText: string;
      /** What it holds; undefined if it is absent. */
      readonly found: Entry<V> | undefined;
      readonly requestId: string;
    };

/** The result of `kv.atomic` over several keys. */
export interface UpdatedTogether<V> {
  /** What the keys hold now, in their order. */
  readonly values: (V | undefined)[];
  /** The new version of the keys that were changed; undefined if none was. */
  readonly version: Version | undefined;
  readonly changed: boolean;
}

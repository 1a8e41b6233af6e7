// The public option and result types of the features that are built on LINEARIZABLE requests:
// compare-and-set, `atomic`, locks, leader elections and counters.

import type { Receipt } from '../../../core/quorums/receipt.js';
import type { Version } from '../../../core/records/version.js';
import type { DELETE } from '../delete.js';
import type { Entry, PutOptions } from './options.js';

/** The condition of a compare-and-set. */
export type Expect<V> =
  /**
   * Matches the version from an entry or a write result. Prefer this to `value`, because it also
   * detects a value that was changed and then changed back.
   */
  | { readonly version: Version }
  /**
   * Matches if a read would return this value. The spacing and field order of JSON do not count.
   * If the read loses a part of the stored value, such as a field that the schema omits or the
   * digits of a large number, the call fails with INVALID_ARGUMENT.
   */
  | { readonly value: V }
  /** Matches a key that does not exist or has expired. */
  | 'absent';

export interface CasOptions<V> extends Omit<PutOptions, 'consistency' | 'zone'> {
  /** The condition that the key must meet for the write to happen. */
  readonly expect: Expect<V>;
  /**
   * Preserves the current expiry, which takes a second request. `ttlMs` or `expiresAtMs` then
   * applies only if there is none. Default: false.
   */
  readonly keepTtl?: boolean | undefined;
}

/** The result of a compare-and-set. */
export type CasResult<V> =
  | {
      readonly swapped: true;
      /** The new version, which you can pass to the next compare-and-set. */
      readonly version: Version;
      /** Identifies this request for {@link Kv.outcome}. */
      readonly requestId: string;
      readonly expiresAtMs?: number;
      readonly receipt?: Receipt;
    }
  | {
      readonly swapped: false;
      /**
       * The current entry, or undefined if the key does not exist. After a retry, it may be newer
       * than the value that caused the mismatch, and may even match the condition.
       */
      readonly found: Entry<V> | undefined;
      readonly requestId: string;
      readonly receipt?: Receipt;
    };

/**
 * What an update returns for a key: its new value, or {@link DELETE}. Undefined leaves an absent key
 * absent, and is an error for a key that exists.
 */
export type UpdateResult<V> = V | typeof DELETE | undefined;

/**
 * Options for {@link Kv.atomic}. `timeoutMs` is the total time for all attempts.
 *
 * `ttlMs` restarts the time to live even if the value is unchanged. Without it, the key keeps its
 * expiry.
 */
export interface AtomicOptions extends Pick<PutOptions, 'timeoutMs' | 'signal' | 'ttlMs'> {
  /**
   * With true, `ttlMs` applies only if the key has no expiry. With false, the current expiry is
   * removed. Default: true, unless you pass `ttlMs`.
   */
  readonly keepTtl?: boolean | undefined;
}

/** The result of {@link Kv.atomic}. */
export interface Updated<V> {
  /** The value after the update, or undefined if the key does not exist. */
  readonly value: V | undefined;
  /** The version after the update, or undefined if the key existed neither before nor after. */
  readonly version: Version | undefined;
  /** Whether the value or its expiry has changed, or the time to live was restarted. */
  readonly changed: boolean;
}

/** The outcome of a LINEARIZABLE request. */
export type RequestOutcome =
  /** The request took effect, at this version. */
  | { readonly result: 'applied'; readonly version: Version }
  /**
   * The compare-and-set did not match. `version` is the version that it found, or undefined if the
   * key did not exist.
   */
  | { readonly result: 'lost'; readonly version: Version | undefined }
  /** The request has not taken effect, and never will. */
  | { readonly result: 'never' }
  /**
   * The key no longer remembers the request; see {@link Kv.outcome}. It may have taken effect. If
   * it has not, it never will.
   */
  | { readonly result: 'forgotten' };

export interface LockOptions {
  /**
   * The lease duration, 100 to 86,400,000. The holder renews the lock three times per lease, and
   * the lock is freed this long after the last renewal. Default: 10,000.
   */
  readonly ttlMs?: number | undefined;
  /**
   * A description of the holder, such as its address, which `kvctl lock` shows to waiting clients.
   * Default: none.
   */
  readonly as?: string | undefined;
  /**
   * The maximum time to wait for the lock. With 0, it is acquired only if it is free. Default: no
   * limit.
   *
   * When the time is up, the call rejects with TIMED_OUT, or with the error that prevented the
   * cluster from responding. The cluster always has at least half a second to respond, even if
   * `waitMs` is shorter.
   */
  readonly waitMs?: number | undefined;
  /**
   * Cancels the wait with CANCELLED. A lock acquired at that very moment is released again. Has no
   * effect once the call has returned the lock. Default: none.
   */
  readonly signal?: AbortSignal | undefined;
}

/**
 * An acquired lock.
 *
 * If your process pauses for longer than `ttlMs`, another process can acquire the lock before yours
 * notices. Where that would be harmful, the protected resource must check {@link Lock.token}.
 */
export interface Lock extends AsyncDisposable {
  readonly name: string;
  /**
   * The fencing token, a string that sorts after the tokens of all earlier holders. Send it with
   * every request to the protected resource, which must reject any token lower than the highest it
   * has seen.
   */
  readonly token: string;
  /**
   * Aborted when the lock is lost because it was not renewed in time, its key was removed, or the
   * connection is closing. A normal release does not abort it.
   */
  readonly signal: AbortSignal;
  /**
   * Whether the lock is still held according to both the wall clock and the monotonic clock. After
   * a system sleep or a clock jump, it may be false until the next successful renewal.
   */
  readonly held: boolean;
  /**
   * Releases the lock so that others can acquire it immediately. Returns false if it was already
   * lost, and never affects a later holder.
   *
   * Rejects if the cluster cannot process the release, in which case the lock expires after
   * `ttlMs`. Disposing of the lock also releases it, but ignores this error.
   */
  release(): Promise<boolean>;
}

/** The current leader of an election. */
export interface Leader {
  /** The `value` that the leader passed to {@link Election.campaign}. */
  readonly value: string;
  /** The fencing token for this term. See {@link Lock.token}. */
  readonly token: string;
}

/** A term as leader, which lasts until you resign or lose the leadership. */
export interface Leadership extends AsyncDisposable, Leader {
  /** Aborted when the leadership is lost. See {@link Lock.signal}. */
  readonly signal: AbortSignal;
  /** Whether this candidate is still the leader. See {@link Lock.held}. */
  readonly held: boolean;
  /**
   * Steps down so that another candidate can take over immediately. The result and errors are the
   * same as for {@link Lock.release}.
   */
  resign(): Promise<boolean>;
}

export interface Election {
  readonly name: string;
  /**
   * Waits until this candidate is elected. `value` identifies it to observers, for example by its
   * address. A candidate that has just resigned first waits 200 ms to give others a chance.
   */
  campaign(value: string, options?: Omit<LockOptions, 'ttlMs' | 'as'>): Promise<Leadership>;
  /**
   * Yields the current leader and then every change of leader, or undefined when there is none.
   *
   * A crashed leader is detected after it has failed to renew for `ttlMs`. Iteration continues
   * through transient failures until `signal` is aborted or the connection is closed.
   */
  observe(options?: {
    readonly signal?: AbortSignal | undefined;
  }): AsyncIterable<Leader | undefined>;
}

/**
 * An atomic counter, stored as a decimal string. A missing key counts as 0. The value always stays
 * within JavaScript's safe integer range.
 */
export interface Counter {
  /**
   * Reads the counter at LINEARIZABLE. Rejects with INVALID_ARGUMENT if the value is not an
   * integer.
   */
  get(options?: Pick<PutOptions, 'timeoutMs' | 'signal'>): Promise<number>;
  /**
   * Adds `delta` (default: 1), which may be negative, and returns the new value. Automatic retries
   * never add it twice.
   *
   * An existing expiry is preserved. `ttlMs` applies only if the counter has none, so the first
   * increment starts a fixed window.
   */
  add(delta?: number, options?: Omit<AtomicOptions, 'keepTtl'>): Promise<number>;
}

import type { Receipt } from '../core/quorums/receipt.js';
import type { Version } from '../core/records/version.js';
import type { Entry, PutOptions } from './options.js';

/** What a compare-and-set expects the key to hold. */
export type Expect<V> =
  /**
   * The version of the last change, from an entry or a write's result. Prefer it to `value`: it
   * also notices a value that was changed and changed back.
   */
  | { readonly version: Version }
  /** Compared by the bytes that the codec makes of the value. */
  | { readonly value: V }
  /** The key was never written, was deleted or has expired. */
  | 'absent';

export interface CasOptions<V> extends Omit<PutOptions, 'consistency' | 'zone'> {
  /** What the key must hold for the write to take place. */
  readonly expect: Expect<V>;
}

/** The result of a compare-and-set. */
export type CasResult<V> =
  | {
      readonly swapped: true;
      /** The version of this change. The next compare-and-set may expect it. */
      readonly version: Version;
      /** Identifies this request for {@link Kv.outcome}. */
      readonly requestId: string;
      readonly expiresAtMs?: number;
      readonly receipt?: Receipt;
    }
  | {
      readonly swapped: false;
      /**
       * What the key holds; undefined if it is absent. After a retry this may be newer than the
       * value that the compare-and-set lost to. It may even equal what was expected.
       */
      readonly found: Entry<V> | undefined;
      readonly requestId: string;
      readonly receipt?: Receipt;
    };

/**
 * `timeoutMs` covers all attempts together.
 *
 * With `ttlMs` the value expires that long after this call wrote it, even if the value stays the
 * same. Without `ttlMs` and `keepTtl` a changed value does not expire.
 */
export interface AtomicOptions extends Pick<PutOptions, 'timeoutMs' | 'signal' | 'ttlMs'> {
  /** Keeps the present expiry; `ttlMs` then counts only if there is none. Default: false. */
  readonly keepTtl?: boolean | undefined;
}

/** The result of {@link Kv.atomic}. */
export interface Updated<V> {
  /** What the key holds now; undefined if it is absent. */
  readonly value: V | undefined;
  /** The version of that value; undefined if the key was absent and still is. */
  readonly version: Version | undefined;
  /** False if nothing was written: the value and its expiry stayed the same. */
  readonly changed: boolean;
}

/** What became of a LINEARIZABLE request. */
export type RequestOutcome =
  /** The request took effect, at this version. */
  | { readonly result: 'applied'; readonly version: Version }
  /**
   * The key held something else than the compare-and-set expected: the value with this version, or
   * nothing if `version` is undefined.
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
   * How long the lock stays taken after its holder stops renewing it, 100 to 86,400,000. The holder
   * renews it every third of this time. Default: 10,000.
   */
  readonly ttlMs?: number | undefined;
  /**
   * Describes this holder to others while it holds the lock, for example by its address. `kvctl
   * lock` shows it to those that wait. Default: no description.
   */
  readonly as?: string | undefined;
  /**
   * How long to wait while others hold the lock. 0 takes the lock only if it is free. Default: no
   * limit.
   *
   * After that time the call rejects with TIMED_OUT, or with the failure that kept the cluster from
   * answering. A request for the lock always gets at least half a second to be answered, even if
   * `waitMs` is shorter.
   */
  readonly waitMs?: number | undefined;
  /**
   * Stops waiting: the call rejects with CANCELLED. If the lock was taken just before, it is
   * released. The signal has no effect once the lock is held. Default: none.
   */
  readonly signal?: AbortSignal | undefined;
}

/**
 * A lock that is held.
 *
 * A process may pause for longer than `ttlMs`. Another process can then take the lock before the
 * first one notices that it was lost. If that could do harm, the protected resource must check
 * {@link Lock.token}.
 */
export interface Lock extends AsyncDisposable {
  readonly name: string;
  /**
   * The fencing token: text that sorts after the tokens of all earlier holders. Send it with every
   * request to the protected resource. The resource must refuse a token lower than the highest that
   * it has seen.
   */
  readonly token: string;
  /**
   * Fires when the lock is lost: it could not be renewed in time, its record was removed, or the
   * connection is being closed. Does not fire when the lock is released.
   */
  readonly signal: AbortSignal;
  /**
   * Whether the lock is held now, by both clocks of this machine. After a sleep, or a step of the
   * wall clock, it may be false until a renewal has confirmed the lock.
   */
  readonly held: boolean;
  /**
   * Releases the lock, so that others can take it at once. Resolves with false if the lock had been
   * lost before. Never releases a lock that another holder has taken since.
   *
   * Rejects if the cluster cannot release it now. The lock then ends when its `ttlMs` has passed.
   * Disposing of the lock also releases it, but ignores such a failure.
   */
  release(): Promise<boolean>;
}

/** The present leader. */
export interface Leader {
  /** The `value` that the leader gave to {@link Election.campaign}. */
  readonly value: string;
  /** The fencing token of this term. Use it as {@link Lock.token}. */
  readonly token: string;
}

/** A leadership that is held, until it is resigned or lost. */
export interface Leadership extends AsyncDisposable, Leader {
  /** Fires when the leadership is lost, as {@link Lock.signal} does. */
  readonly signal: AbortSignal;
  /** Whether this candidate leads now, as {@link Lock.held} says for a lock. */
  readonly held: boolean;
  /**
   * Resigns, so that another candidate can lead at once. Resolves and rejects as {@link
   * Lock.release} does.
   */
  resign(): Promise<boolean>;
}

export interface Election {
  readonly name: string;
  /**
   * Waits until this candidate leads. `value` describes it to the others, for example by its
   * address. A candidate that has just resigned waits a fifth of a second first, so that others can
   * win.
   */
  campaign(value: string, options?: Omit<LockOptions, 'ttlMs' | 'as'>): Promise<Leadership>;
  /**
   * The present leader, and then each change of it; undefined while nobody leads.
   *
   * A leader that has died is noticed when it has not renewed its record for its `ttlMs`. Goes on
   * through failures that may pass, until `signal` fires or the connection is closed.
   */
  observe(options?: {
    readonly signal?: AbortSignal | undefined;
  }): AsyncIterable<Leader | undefined>;
}

/**
 * A whole number, stored as decimal digits. An absent key counts as 0. The number always stays
 * within what a JavaScript number represents exactly.
 */
export interface Counter {
  /** The number, read at LINEARIZABLE. Rejects with INVALID_ARGUMENT if the key holds none. */
  get(options?: Pick<PutOptions, 'timeoutMs' | 'signal'>): Promise<number>;
  /**
   * Adds `delta`, which may be negative, and resolves with the sum. Default: 1. Adds it once,
   * however many retries that takes. Never moves an expiry: `ttlMs` counts only if the counter has
   * none, as when it is new. So the first addition begins a window, and later ones fall into it.
   */
  add(delta?: number, options?: Omit<AtomicOptions, 'keepTtl'>): Promise<number>;
}

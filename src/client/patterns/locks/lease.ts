// The holder's side of a lock or leadership. Both are a lease: one key that names its holder.

import { KvError, type ErrorCode, type KvErrorDetails } from '../../../core/errors.js';
import { formatVersion, type Version } from '../../../core/records/version.js';
import type { Entry } from '../../api/types/options.js';
import { createGuardedController } from '../../api/callback-errors.js';
import {
  Renewals,
  type LossReason,
  type RenewableLease,
  type RenewalRequest,
} from '../renewals.js';
import { LeaseFeed } from './lease-feed.js';
import { storageTtlOf, HANDOVER_RECORD, type LeaseKv, type LeaseRecord } from './lease-record.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import { type LeaseAcquisition, getLeaseFairness } from './lease-fairness.js';
import { DELETE } from '../../api/delete.js';

/** The validated options of a lock or election. */
export interface LeaseConfig {
  /** Names the lease in error messages, for example `lock jobs`. */
  readonly label: string;
  readonly key: string;
  readonly ttlMs: number;
  /** How long to wait for the lease, or Infinity for no limit. */
  readonly waitMs: number;
  /**
   * The minimum timeout of a request to acquire the lease. It applies even if `waitMs` has elapsed.
   */
  readonly minRequestMs?: number;
  /** Whether to pause before reacquiring it, so that a leader that resigns does not win again. */
  readonly pausesAfterRelease: boolean;
  readonly signal: AbortSignal | undefined;
  /** How the holder describes itself to others, such as a leader's value. */
  readonly value: string | undefined;
}

/**
 * The holder stops relying on an unrenewed lease after this fraction of its TTL, to allow for clock
 * drift.
 */
export const HOLD_TTL_FRACTION = 0.9;
const REPLACED_ADVICE = 'Acquire it again.';
const TAKEN_ADVICE =
  'Stop the work that it protects. It expired, or its key was deleted, for example by deletePrefix.';
/**
 * Waiters that were queued when the lease was acquired are assumed to still be waiting for this
 * long.
 */
const STILL_WAITING_MS = 1_000;
/**
 * A holder watches its key, so that it notices a deletion immediately. Opening a watch costs more
 * than a short-lived lock does, so the watch starts only after this delay.
 */
const WATCH_AFTER_MS = 200;
/**
 * Nodes serve a limited number of watches. Beyond this many leases per connection, holders notice a
 * deletion at their next renewal.
 */
const MAX_WATCHED_LEASES = 256;
const getWatchedLeases = perConnection(() => new Set<Lease>());

/**
 * A held lease. It renews itself until it is lost or released. Closing the connection releases it.
 */
export class Lease {
  /** The fencing token. */
  readonly token: string;
  readonly #record: LeaseRecord;
  /** Aborted to tell the application that the lease is lost: see {@link signal}. */
  readonly #lost: AbortController;
  readonly #renewals: Renewals;
  /** Stops watching the key, or keeps the watch from starting. */
  #cancelWatch: () => void;
  /** The result of the first call to `release`, which later calls share. */
  #releaseResult: Promise<boolean> | undefined;

  constructor(
    /** A view from `forLease`, whose requests do not wait behind those of the application. */
    private readonly kv: LeaseKv,
    private readonly connection: Connection,
    private readonly config: LeaseConfig,
    // The value that `acquireLease` wrote, which names this holder.
    record: LeaseRecord,
    /** The version of this holder's last write, which its next compare-and-set expects. */
    private version: Version,
    private readonly acquisition: LeaseAcquisition,
  ) {
    this.#lost = createGuardedController(connection);
    this.token = formatVersion(version);
    this.#record = { ...record, token: this.token };
    const lease: RenewableLease = {
      durationMs: config.ttlMs,
      validMs: config.ttlMs * HOLD_TTL_FRACTION,
      renew: (options) => this.#renew(options),
      onLost: (reason) => this.#onLost(reason),
    };
    this.#renewals = new Renewals(connection, lease, acquisition);
    this.#cancelWatch = connection.timers.after(WATCH_AFTER_MS, () => void this.#watchKey());
    linkToSignal(connection.closingSignal, this);
    connection.onReplaced.add(this.#onClusterReplaced);
  }

  /** Fires when the lease is lost or the connection is being closed. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /**
   * After the machine has slept, this may be false until the next renewal, although `signal` has
   * not fired.
   */
  get held(): boolean {
    const { confirmed, isStopped } = this.#renewals;
    const ageMs = this.connection.sleepClock.nowMs() - confirmed.sentAtSleepClockMs;
    return !isStopped && ageMs < this.config.ttlMs * HOLD_TTL_FRACTION;
  }

  /** Removes the record if it is still this holder's. True if the lease was held until then. */
  release(): Promise<boolean> {
    this.#releaseResult ??= this.connection.pending.track(() => this.#removeRecord());
    return this.#releaseResult;
  }

  /**
   * Stops renewing the lease without releasing it, so that another process can renew it instead.
   * Returns the monotonic time at which the last successful write was sent.
   */
  detach(): number {
    this.#stop();
    return this.#renewals.confirmed.sentAtMs;
  }

  /** Releases the lease. `linkToSignal` calls this when the connection begins to close. */
  abort(reason: unknown): void {
    this.release().catch(() => undefined);
    this.#lost.abort(reason);
  }

  /**
   * Triggers a renewal if the key is deleted or taken over. The renewal decides whether the lease
   * is lost, so a failed watch does no harm.
   */
  async #watchKey(): Promise<void> {
    const watchedLeases = getWatchedLeases(this.connection);
    if (watchedLeases.size >= MAX_WATCHED_LEASES) return;
    watchedLeases.add(this);
    const controller = new AbortController();
    const { signal } = controller;
    // Without a reason, the abort would create an error with a stack trace.
    this.#cancelWatch = () => controller.abort('stopped');
    const feed = new LeaseFeed(this.kv, this.connection, this.config.key);
    while (!signal.aborted) {
      const found = await feed.next(this.version, this.config.ttlMs, signal);
      // The wait ended without a change.
      if (found === undefined) continue;
      if (found === 'free' || !this.#isOwn(found)) this.#renewals.renewNow();
    }
    feed.close();
    watchedLeases.delete(this);
  }

  async #renew(renewal: RenewalRequest): Promise<boolean> {
    const options = { ...renewal, ...storageTtlOf(this.#record, this.connection.isClockShared) };
    try {
      for (;;) {
        const expect = { version: this.version };
        const { key } = this.config;
        const result = await this.kv.cas(key, { ...options, expect }, this.#record);
        if (result.swapped) {
          this.version = result.version;
          return true;
        }
        if (!this.#isOwn(result.found)) return false;
        // An earlier renewal took effect although it seemed to fail.
        this.version = result.found.version;
      }
    } catch (error) {
      const isTransient = isEvictedRequest(error) || (error instanceof KvError && error.retryable);
      if (!isTransient && !this.#renewals.isStopped)
        this.#markLost('cannot be renewed', { cause: error });
      throw error;
    }
  }

  #onLost(reason: LossReason): void {
    if (reason === 'taken') this.#markLost('was taken away', { advice: TAKEN_ADVICE });
    else if (reason === 'expired') this.#markLost(`was not renewed within ${this.config.ttlMs} ms`);
    else this.#markLost('was not renewed after this machine slept or its clock was changed');
  }

  #isOwn(found: Entry<LeaseRecord> | undefined): found is Entry<LeaseRecord> {
    return found?.value.holder === this.#record.holder;
  }

  readonly #onClusterReplaced = (): void =>
    this.#markLost(
      'was lost: its cluster was replaced',
      { advice: REPLACED_ADVICE },
      'WRONG_CLUSTER',
    );

  #markLost(why: string, details: KvErrorDetails = {}, code: ErrorCode = 'TIMED_OUT'): void {
    this.#stop();
    this.#lost.abort(new KvError(code, `The ${this.config.label} ${why}.`, details));
  }

  #stop(): void {
    this.#renewals.stop();
    this.#cancelWatch();
    unlinkFromSignal(this.connection.closingSignal, this);
    this.connection.onReplaced.delete(this.#onClusterReplaced);
  }

  /**
   * Stops the renewals and removes this holder's record. Returns whether the lease was held until
   * then.
   */
  async #removeRecord(): Promise<boolean> {
    const wasHeld = this.held;
    // `held` may be false only because the machine slept. If the removal below succeeds, nobody
    // took the lease over during that sleep, and the lease counts as held after all.
    const wasHeldIgnoringSleep = !this.#renewals.isStopped && this.#renewals.remainingMs > 0;
    this.#stop();
    // Nodes queue the clients that wait for a lease. `turn` is the node's signal that let this
    // holder acquire it. If others were waiting then, leave a handover record that keeps newcomers
    // from overtaking them. Otherwise delete the key.
    const { turn, sentAtMs } = this.acquisition;
    const hasWaiters =
      turn?.hasOtherWaiters === true && this.connection.nowMs() - sentAtMs < STILL_WAITING_MS;
    const next = hasWaiters ? HANDOVER_RECORD : undefined;
    // Whether an earlier try, whose outcome is unknown, may have removed the record.
    let mayBeRemoved = false;
    for (;;) {
      const options = { ...(next && storageTtlOf(next)), expect: { version: this.version } };
      const result = await this.kv
        .cas(this.config.key, options, next ?? DELETE)
        .catch((error: unknown) => {
          if (isEvictedRequest(error) && this.#renewals.remainingMs > 0) return undefined;
          throw error;
        });
      // The outcome is unknown. Try again, to see what the key holds now.
      if (result === undefined) {
        mayBeRemoved = true;
        continue;
      }
      if (result.swapped) break;
      // The record is gone. Either an earlier try removed it, or the lease had been lost.
      if (!this.#isOwn(result.found)) return mayBeRemoved && wasHeld;
      // A renewal took effect although it seemed to fail. Try again with the version that it left.
      this.version = result.found.version;
    }
    // Remember the release, so that this connection lets others go first if it wants the lease
    // again.
    const { key } = this.config;
    getLeaseFairness(this.connection).recordRelease(key, this.acquisition, this.connection.nowMs());
    return wasHeldIgnoringSleep;
  }
}

/**
 * Returns whether a request was evicted from its key's deduplication table before its retry
 * arrived, which can happen under heavy contention. Its outcome is then unknown. A lease can safely
 * try again anyway, because its record shows who holds it.
 */
export function isEvictedRequest(error: unknown): boolean {
  return error instanceof KvError && error.code === 'REFUSED' && error.outcome === 'unknown';
}

// The holder's side of a lock or leadership. Both are a lease: one key that names its holder.

import { KvError, type ErrorCode, type KvErrorDetails } from '../../../core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../core/limits.js';
import { formatVersion, type Version } from '../../../core/records/version.js';
import type { Entry } from '../../api/types/options.js';
import { createGuardedController } from '../../api/callback-errors.js';
import { LeaseFeed } from './lease-feed.js';
import { storageTtlOf, HANDOVER_RECORD, type LeaseKv, type LeaseRecord } from './lease-record.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import { type LeaseAcquisition, getLeaseFairness } from './lease-fairness.js';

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
  /**
   * How long this connection may keep reacquiring the lease before it pauses to give others a
   * chance.
   */
  readonly maxStreakMs: number;
  readonly signal: AbortSignal | undefined;
  /** How the holder describes itself to others, such as a leader's value. */
  readonly value: string | undefined;
}

/** The holder renews the lease after this fraction of its TTL. */
const RENEW_TTL_FRACTION = 1 / 3;
/**
 * The holder stops relying on an unrenewed lease after this fraction of its TTL, to allow for clock
 * drift.
 */
export const HOLD_TTL_FRACTION = 0.9;
/** The pause after a renewal that failed with a transient error. */
const RETRY_MS = 100;
const NO_WAIT_MS = 0;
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
 *
 * Its age is measured from when the last successful write was sent, on two clocks:
 *
 * - The monotonic clock (`connection.nowMs`) schedules renewals and ends an unrenewed lease. It
 *   stops while the machine sleeps.
 * - The sleep clock also counts the time slept, which it infers from jumps of the wall clock.
 *   Someone may merely have set the wall clock, so a jump does not end the lease at once. It
 *   triggers a renewal, which shows whether the lease is still held.
 */
export class Lease {
  /** The fencing token. */
  readonly token: string;
  readonly #record: LeaseRecord;
  /** Aborted to tell the application that the lease is lost: see {@link signal}. */
  readonly #lost: AbortController;
  /** Aborted when the lease is released or lost. Stops the renewals, including one in flight. */
  readonly #stopped = new AbortController();
  readonly #renewalLoop: Promise<void>;
  /** When the last successful write was sent, by the monotonic clock. */
  #lastWriteSentAtMs: number;
  /** When the last successful write was sent, by the sleep clock. */
  #lastWriteSentAtSleepClockMs: number;
  /** Aborted to trigger an immediate renewal, when the lease may have been lost. */
  #renewNow = new AbortController();
  readonly #stopSleepGuard: () => void;
  readonly #cancelWatch: () => void;
  /** The result of the first call to `release`, which later calls share. */
  #releaseResult: Promise<boolean> | undefined;

  constructor(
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
    this.#lastWriteSentAtMs = acquisition.sentAtMs;
    this.#lastWriteSentAtSleepClockMs = acquisition.sentAtSleepClockMs;
    this.#stopSleepGuard = connection.sleepClock.guard({
      confirmedAtMs: () => this.#lastWriteSentAtSleepClockMs,
      durationMs: config.ttlMs * HOLD_TTL_FRACTION,
      renew: () => this.#renewNow.abort('slept'),
      lose: () =>
        this.#markLost('was not renewed after this machine slept or its clock was changed'),
    });
    this.#cancelWatch = connection.timers.after(WATCH_AFTER_MS, () => void this.#watchKey());
    linkToSignal(connection.closingSignal, this);
    connection.onReplaced.add(this.#onClusterReplaced);
    this.#renewalLoop = this.#runRenewals();
  }

  /** Fires when the lease is lost or the connection is being closed. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** After a sleep, this may be false until the next renewal, although `signal` has not fired. */
  get held(): boolean {
    const ageMs = this.connection.sleepClock.nowMs() - this.#lastWriteSentAtSleepClockMs;
    return !this.#stopped.signal.aborted && ageMs < this.config.ttlMs * HOLD_TTL_FRACTION;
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
    return this.#lastWriteSentAtMs;
  }

  /** Releases the lease. `linkToSignal` calls this when the connection begins to close. */
  abort(reason: unknown): void {
    this.release().catch(() => undefined);
    this.#lost.abort(reason);
  }

  /**
   * Returns the lease's remaining time by the monotonic clock, which stops while the machine
   * sleeps.
   */
  #remainingMs(): number {
    return (
      this.#lastWriteSentAtMs + this.config.ttlMs * HOLD_TTL_FRACTION - this.connection.nowMs()
    );
  }

  /**
   * Returns the time until the next renewal. It counts from when the last write was sent, as the
   * TTL does. Counting from the response would start the renewal late when the cluster is slow.
   */
  #renewalDueInMs(): number {
    const dueAtMs = this.#lastWriteSentAtMs + this.config.ttlMs * RENEW_TTL_FRACTION;
    return Math.max(Math.ceil(dueAtMs - this.connection.nowMs()), 0);
  }

  async #runRenewals(): Promise<void> {
    let waitMs = this.#renewalDueInMs();
    for (;;) {
      const signals = [this.#stopped.signal, this.#renewNow.signal];
      await this.connection.pause(Math.min(waitMs, this.#remainingMs()), ...signals);
      if (this.#stopped.signal.aborted) return;
      if (this.#renewNow.signal.aborted) this.#renewNow = new AbortController();
      const remainingMs = this.#remainingMs();
      if (remainingMs <= 0) return this.#markLost(`was not renewed within ${this.config.ttlMs} ms`);
      waitMs = await this.#renewOnce(remainingMs);
    }
  }

  /**
   * Triggers a renewal if the key is deleted or taken over. The renewal decides whether the lease
   * is lost, so a failed watch does no harm.
   */
  async #watchKey(): Promise<void> {
    const watchedLeases = getWatchedLeases(this.connection);
    if (watchedLeases.size >= MAX_WATCHED_LEASES) return;
    watchedLeases.add(this);
    const { signal } = this.#stopped;
    const feed = new LeaseFeed(this.kv, this.connection, this.config.key);
    while (!signal.aborted) {
      const found = await feed.next(this.version, this.config.ttlMs, signal);
      // The wait ended without a change.
      if (found === undefined) continue;
      if (found === 'free' || !this.#isOwn(found)) this.#renewNow.abort('changed');
    }
    feed.close();
    watchedLeases.delete(this);
  }

  /**
   * Renews the lease once. Returns how long `#runRenewals` must wait before its next iteration. If
   * the lease is lost, there is no wait, and that iteration ends the loop.
   */
  async #renewOnce(remainingMs: number): Promise<number> {
    const sentAtMs = this.connection.nowMs();
    const sentAtSleepClockMs = this.connection.sleepClock.nowMs();
    const { key } = this.config;
    const options = {
      ...storageTtlOf(this.#record, this.connection.isClockShared),
      expect: { version: this.version },
      timeoutMs: Math.min(remainingMs, MAX_TIMEOUT_MS),
      signal: this.#stopped.signal,
    };
    try {
      const result = await this.kv.cas(key, options, this.#record);
      if (result.swapped) {
        this.version = result.version;
        this.#lastWriteSentAtMs = sentAtMs;
        this.#lastWriteSentAtSleepClockMs = sentAtSleepClockMs;
        return this.#renewalDueInMs();
      }
      if (this.#isOwn(result.found)) {
        // An earlier renewal took effect although it seemed to fail. Renew again with the version
        // that it left.
        this.version = result.found.version;
        return NO_WAIT_MS;
      }
      this.#markLost('was taken away', { advice: TAKEN_ADVICE });
      return NO_WAIT_MS;
    } catch (error) {
      const isStopped = this.#stopped.signal.aborted;
      const isTransient = isEvictedRequest(error) || (error instanceof KvError && error.retryable);
      if (isStopped || isTransient) return RETRY_MS;
      this.#markLost('cannot be renewed', { cause: error });
      return NO_WAIT_MS;
    }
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
    // The reason is a dummy. Without one, each release would pay for an error with a stack trace.
    this.#stopped.abort('left');
    this.#stopSleepGuard();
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
    const wasHeldIgnoringSleep = !this.#stopped.signal.aborted && this.#remainingMs() > 0;
    this.#stop();
    // A renewal in flight would change the version that the removal expects.
    await this.#renewalLoop;
    // Nodes queue the clients that wait for a lease. If others were waiting when this lease was
    // acquired, leave a placeholder that keeps newcomers from overtaking them. Otherwise delete the
    // key, by writing undefined.
    const { turn, sentAtMs } = this.acquisition;
    const hasWaiters =
      turn?.hasOtherWaiters === true && this.connection.nowMs() - sentAtMs < STILL_WAITING_MS;
    const next = hasWaiters ? HANDOVER_RECORD : undefined;
    // Whether an earlier try, whose outcome is unknown, may have removed the record.
    let mayBeRemoved = false;
    for (;;) {
      const options = { ...(next && storageTtlOf(next)), expect: { version: this.version } };
      const result = await this.kv.cas(this.config.key, options, next).catch((error: unknown) => {
        if (isEvictedRequest(error) && this.#remainingMs() > 0) return undefined;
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

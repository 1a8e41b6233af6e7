import { KvError, type ErrorCode, type KvErrorDetails } from '../../core/errors.js';
import { MAX_TIMEOUT_MS } from '../../core/limits.js';
import { formatVersion, type Version } from '../../core/records/version.js';
import type { Entry } from '../options.js';
import { guardedController } from '../reason.js';
import { LeaseFeed } from './lease-feed.js';
import { lifetimeOf, PASSED_ON, type LeaseKv, type LeaseRecord } from './lease-record.js';
import type { Connection } from '../connection.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import type { Taking } from './lease-turns.js';

export interface LeaseTerms {
  /** The name for messages, such as `lock jobs`. */
  readonly what: string;
  readonly key: string;
  readonly ttlMs: number;
  /** Infinity for no limit. */
  readonly waitMs: number;
  /** The time that a request to take the lease gets even if `waitMs` has elapsed. */
  readonly minRequestMs?: number;
  /** How long this connection may keep retaking the lease before others get a chance. */
  readonly turnMs: number;
  readonly signal: AbortSignal | undefined;
  readonly value: string | undefined;
}

/** After these shares of the `ttlMs`, the holder renews the lease, and stops relying on it. */
const RENEW_SHARE = 1 / 3;
export const HOLD_SHARE = 0.9;
const RETRY_MS = 100;
const REPLACED_ADVICE = 'Acquire it again.';
const TAKEN_ADVICE =
  'Stop the work that it protects. Its time ran out, or its key was deleted, as by deletePrefix.';
/** For this time after they were seen, the waiters behind this holder count as still waiting. */
const STILL_WAITING_MS = 1_000;
/**
 * A holder watches its key, to hear at once if that is deleted. Opening a watch costs more than a
 * short lock does, so it waits this long.
 */
const WATCH_AFTER_MS = 200;
/** Nodes feed a limited number of watches. Further holders find out by their next renewal. */
const MAX_WATCHED = 256;

/** A lease that is held, and renewed until it is lost or released, as by closing the connection. */
export class Lease {
  /** The fencing token. */
  readonly token: string;
  readonly #record: LeaseRecord;
  readonly #lost = guardedController();
  /** Ends the renewals, also one in flight. */
  readonly #leaving = new AbortController();
  readonly #renewing: Promise<void>;
  #renewedAtMs: number;
  /** `#renewedAtMs`, by the clock that counts sleep. */
  #confirmedAtMs: number;
  /** Fires if the next renewal must not wait. */
  #doubt = new AbortController();
  readonly #stopGuard: () => void;
  readonly #cancelWatch: () => void;
  #released: Promise<boolean> | undefined;

  constructor(
    private readonly kv: LeaseKv,
    private readonly connection: Connection,
    private readonly terms: LeaseTerms,
    record: LeaseRecord,
    private version: Version,
    private readonly taking: Taking,
  ) {
    this.token = formatVersion(version);
    this.#record = { ...record, token: this.token };
    this.#renewedAtMs = taking.sentAtMs;
    this.#confirmedAtMs = taking.confirmedAtMs;
    this.#stopGuard = connection.sleepClock.guard({
      confirmedAtMs: () => this.#confirmedAtMs,
      lifeMs: terms.ttlMs * HOLD_SHARE,
      renew: () => this.#doubt.abort('slept'),
      lose: () => this.#lose('was not renewed after this machine slept, or its clock was set'),
    });
    this.#cancelWatch = connection.timers.after(WATCH_AFTER_MS, () => void this.#watch());
    abortWith(connection.leaving, this);
    connection.onReplaced.add(this.#loseWithCluster);
    this.#renewing = this.#renew();
  }

  /** Fires when the lease is lost or the connection is being closed. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  get held(): boolean {
    const ageMs = this.connection.sleepClock.nowMs() - this.#confirmedAtMs;
    return !this.#leaving.signal.aborted && ageMs < this.terms.ttlMs * HOLD_SHARE;
  }

  /** Removes the record if it is still this holder's. True if the lease was held until then. */
  release(): Promise<boolean> {
    this.#released ??= this.connection.window.during(() => this.#release());
    return this.#released;
  }

  /** Called when the connection begins to close. */
  abort(reason: unknown): void {
    this.release().catch(() => undefined);
    this.#lost.abort(reason);
  }

  /** How long the lease lasts by the monotonic clock, which does not count a sleep. */
  #leftMs(): number {
    return this.#renewedAtMs + this.terms.ttlMs * HOLD_SHARE - this.connection.nowMs();
  }

  /**
   * Counts from when the last write was sent, as the lease does. Counting from a slow answer would
   * leave the next renewal the least time just when it needs the most.
   */
  #renewalDueInMs(): number {
    const dueAtMs = this.#renewedAtMs + this.terms.ttlMs * RENEW_SHARE;
    return Math.max(Math.ceil(dueAtMs - this.connection.nowMs()), 0);
  }

  async #renew(): Promise<void> {
    let waitMs = this.#renewalDueInMs();
    for (;;) {
      const signals = [this.#leaving.signal, this.#doubt.signal];
      await this.connection.pause(Math.min(waitMs, this.#leftMs()), ...signals);
      if (this.#leaving.signal.aborted) return;
      if (this.#doubt.signal.aborted) this.#doubt = new AbortController();
      const leftMs = this.#leftMs();
      if (leftMs <= 0) return this.#lose(`was not renewed within ${this.terms.ttlMs} ms`);
      waitMs = await this.#renewOnce(leftMs);
    }
  }

  /** The watch only says when to renew. If it fails, the renewals go on as usual. */
  async #watch(): Promise<void> {
    const { watchedLeases } = this.connection;
    if (watchedLeases.size >= MAX_WATCHED) return;
    watchedLeases.add(this);
    const { signal } = this.#leaving;
    const feed = new LeaseFeed(this.kv, this.connection, this.terms.key);
    while (!signal.aborted) {
      const found = await feed.next(this.version, this.terms.ttlMs, signal);
      if (found === 'free' || (found && !this.#isOwn(found))) this.#doubt.abort('changed');
    }
    feed.close();
    watchedLeases.delete(this);
  }

  /** Renews the lease once. Returns how long to wait before the next renewal. */
  async #renewOnce(leftMs: number): Promise<number> {
    const sentAtMs = this.connection.nowMs();
    const confirmedAtMs = this.connection.sleepClock.nowMs();
    const { key } = this.terms;
    const options = {
      ...lifetimeOf(this.#record),
      expect: { version: this.version },
      timeoutMs: Math.min(leftMs, MAX_TIMEOUT_MS),
      signal: this.#leaving.signal,
    };
    try {
      const result = await this.kv.cas(key, options, this.#record);
      if (result.swapped) {
        this.version = result.version;
        this.#renewedAtMs = sentAtMs;
        this.#confirmedAtMs = confirmedAtMs;
        return this.#renewalDueInMs();
      }
      if (this.#isOwn(result.found)) {
        // An earlier renewal took effect although it seemed to fail. Renew again with the version
        // that it left.
        this.version = result.found.version;
        return 0;
      }
      this.#lose('was taken away', { advice: TAKEN_ADVICE });
      return 0;
    } catch (error) {
      const isLeaving = this.#leaving.signal.aborted;
      if (isLeaving || isForgotten(error) || (error instanceof KvError && error.retryable))
        return RETRY_MS;
      this.#lose('cannot be renewed', { cause: error });
      return 0;
    }
  }

  #isOwn(found: Entry<LeaseRecord> | undefined): found is Entry<LeaseRecord> {
    return found?.value.holder === this.#record.holder;
  }

  readonly #loseWithCluster = (): void =>
    this.#lose('is lost: its cluster was replaced', { advice: REPLACED_ADVICE }, 'WRONG_CLUSTER');

  #lose(why: string, details: KvErrorDetails = {}, code: ErrorCode = 'TIMED_OUT'): void {
    this.#leave();
    this.#lost.abort(new KvError(code, `The ${this.terms.what} ${why}.`, details));
  }

  #leave(): void {
    // Without a reason, each release would pay for an error with a stack trace.
    this.#leaving.abort('left');
    this.#stopGuard();
    this.#cancelWatch();
    releaseFrom(this.connection.leaving, this);
    this.connection.onReplaced.delete(this.#loseWithCluster);
  }

  async #release(): Promise<boolean> {
    const wasHeld = this.held;
    // If only the wall clock says that it is over, a removal that succeeds shows that nobody took it.
    const wasInTime = !this.#leaving.signal.aborted && this.#leftMs() > 0;
    this.#leave();
    // A renewal in flight would change the version that the removal expects.
    await this.#renewing;
    const { turn, sentAtMs } = this.taking;
    const isWanted =
      turn?.othersWait === true && this.connection.nowMs() - sentAtMs < STILL_WAITING_MS;
    const next = isWanted ? PASSED_ON : undefined;
    let mayBeRemoved = false;
    for (;;) {
      const options = { ...(next && lifetimeOf(next)), expect: { version: this.version } };
      const result = await this.kv.cas(this.terms.key, options, next).catch((error: unknown) => {
        if (isForgotten(error) && this.#leftMs() > 0) return undefined;
        throw error;
      });
      if (result === undefined) {
        mayBeRemoved = true;
        continue;
      }
      if (result.swapped) break;
      if (!this.#isOwn(result.found)) return mayBeRemoved && wasHeld;
      this.version = result.found.version;
    }
    const { key } = this.terms;
    this.connection.leaseTurns.gaveUp(key, this.taking, this.connection.nowMs());
    return wasInTime;
  }
}

/**
 * Many rivals can push a request out of the deduplication table of the key before its retry
 * arrives. A lease can try again all the same, because its record shows who holds it.
 */
export function isForgotten(error: unknown): boolean {
  return error instanceof KvError && error.code === 'REFUSED' && error.outcome === 'unknown';
}

// Renews the leases of locks, elections, consumers, jobs and sagas.

import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS } from '../../core/limits.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { Kv } from '../api/types/kv.js';
import type { Connection } from '../connection/connection.js';
import { viewOf } from '../keys/view.js';

/** A lease is renewed after this fraction of its duration. */
const RENEWAL_FRACTION = 1 / 3;
/** The pause after a renewal that failed. */
const RETRY_MS = 100;

/** When a write of a lease was sent. The lease counts from then, however late the response is. */
export interface SendTime {
  /** By the monotonic clock, which stops while the machine sleeps. */
  readonly sentAtMs: number;
  /** By the connection's `sleepClock`, which also counts the time that the machine sleeps. */
  readonly sentAtSleepClockMs: number;
}

/**
 * Why a lease was lost. `taken`: another client holds it. `expired`: no renewal succeeded in time.
 * `slept`: no renewal confirmed it after the machine slept or its wall clock jumped.
 */
export type LossReason = 'taken' | 'expired' | 'slept';

export interface RenewalRequest {
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
}

export interface RenewableLease {
  /** How long other clients wait after a renewal before they take the lease. */
  readonly durationMs: number;
  /** How long the holder may rely on a renewal. */
  readonly validMs: number;
  /** Whether the holder goes on after `validMs`, until it learns that the lease was taken. */
  readonly outlivesExpiry?: boolean;
  /** Writes the lease through a Kv from {@link forLease}. Returns false if it was taken. */
  renew(options: RenewalRequest): Promise<boolean>;
  /** Called for the first of consecutive failures. */
  onError?(error: unknown): void;
  onLost(reason: LossReason): void;
}

export function readSendTime(connection: Connection): SendTime {
  return { sentAtMs: connection.nowMs(), sentAtSleepClockMs: connection.sleepClock.nowMs() };
}

/** Returns a view of `kv` whose requests do not wait behind those of the application. */
export function forLease<V>(kv: Kv<V>): Kv<V> {
  return viewOf(kv).withPlan({ keepsLease: true }).toKv();
}

/**
 * Renews one lease until it is lost or `stop` is called. A renewal that fails is repeated.
 *
 * The monotonic clock schedules renewals and ends an unrenewed lease. The sleep clock infers a
 * sleep from a jump of the wall clock. Someone may merely have set that clock, so a jump does not
 * end the lease at once. It triggers a renewal, which shows whether the lease is still held.
 */
export class Renewals {
  /** When the last successful write of the lease was sent. */
  confirmed: SendTime;
  isStopped = false;
  /** Cancels the renewal in flight, if there is one. */
  #inFlight: AbortController | undefined;
  /** Whether another renewal must follow the one in flight at once. */
  #isUrgent = false;
  #isFailing = false;
  /** Cancels the next renewal or, while one is in flight, the expiry. */
  #cancelTimer: CancelTimer | undefined;
  readonly #stopSleepGuard: () => void;

  constructor(
    private readonly connection: Connection,
    private readonly lease: RenewableLease,
    acquired: SendTime,
  ) {
    this.confirmed = acquired;
    // After a sleep, the guard calls `renew`, and then `lose` unless a renewal confirms the lease.
    this.#stopSleepGuard = connection.sleepClock.guard({
      confirmedAtMs: () => this.confirmed.sentAtSleepClockMs,
      durationMs: lease.validMs,
      renew: () => this.renewNow(),
      lose: () => this.#lose('slept'),
    });
    this.#renewAfter(this.#dueInMs);
  }

  /** How much longer the holder may rely on the lease, by the monotonic clock. */
  get remainingMs(): number {
    return this.confirmed.sentAtMs + this.lease.validMs - this.connection.nowMs();
  }

  /** Finds out at once whether the lease is still held. */
  renewNow(): void {
    if (this.#inFlight !== undefined) this.#isUrgent = true;
    else if (!this.isStopped) void this.#renew();
  }

  stop(): void {
    if (this.isStopped) return;
    this.isStopped = true;
    this.#cancelTimer?.();
    this.#stopSleepGuard();
    // Without a reason, the abort would create an error with a stack trace.
    this.#inFlight?.abort('stopped');
  }

  get #dueInMs(): number {
    const dueAtMs = this.confirmed.sentAtMs + this.lease.durationMs * RENEWAL_FRACTION;
    return Math.ceil(dueAtMs - this.connection.nowMs());
  }

  get #expiresInMs(): number {
    return this.lease.outlivesExpiry === true ? Infinity : this.remainingMs;
  }

  #renewAfter(delayMs: number): void {
    const { timers } = this.connection;
    this.#cancelTimer?.();
    this.#cancelTimer = timers.after(Math.min(delayMs, this.#expiresInMs), () => this.renewNow());
  }

  async #renew(): Promise<void> {
    const expiresInMs = this.#expiresInMs;
    if (expiresInMs <= 0) return this.#lose('expired');
    const sent = readSendTime(this.connection);
    const { signal } = (this.#inFlight = new AbortController());
    this.#isUrgent = false;
    this.#expireAfter(expiresInMs, sent);
    // A renewal may take until the lease expires. If the holder goes on after the expiry
    // (`outlivesExpiry`), the renewal gets at least the default timeout. The timeout is rounded up,
    // because the SDK refuses a timeout below one millisecond.
    const maxWaitMs = Math.max(this.remainingMs, DEFAULT_TIMEOUT_MS);
    const timeoutMs = Math.min(maxWaitMs, Math.ceil(expiresInMs), MAX_TIMEOUT_MS);
    try {
      if (!(await this.lease.renew({ timeoutMs, signal }))) return this.#lose('taken');
      this.confirmed = sent;
      this.#isFailing = false;
    } catch (error) {
      if (!this.#isFailing && !this.isStopped) this.lease.onError?.(error);
      this.#isFailing = true;
    }
    this.#inFlight = undefined;
    if (this.isStopped) return;
    this.#renewAfter(this.#isUrgent ? 0 : this.#isFailing ? RETRY_MS : this.#dueInMs);
  }

  /** Ends the lease after `delayMs`, unless the renewal that was `sent` has succeeded by then. */
  #expireAfter(delayMs: number, sent: SendTime): void {
    const { timers } = this.connection;
    const expire = (): void => {
      if (this.confirmed !== sent) this.#lose('expired');
    };
    this.#cancelTimer?.();
    // After the event loop was blocked, timers run before responses are read. The renewal's
    // response may have arrived already, so wait one event loop turn for it.
    if (delayMs < Infinity) this.#cancelTimer = timers.after(delayMs, () => timers.turn(expire));
  }

  #lose(reason: LossReason): void {
    if (this.isStopped) return;
    this.stop();
    this.lease.onLost(reason);
  }
}

// Detects that the client machine was suspended, so that the SDK notices when a lease that it
// holds, such as a lock's, may have expired in the meantime.

import { LinkedList } from '../../../core/linked-list.js';
import type { Clock } from '../../../io/ports/clock.js';
import type { CancelTimer, Timers } from '../../../io/ports/timers.js';
import { CLOCK_JUMP_THRESHOLD_MS } from './server-clock.js';

/** No timer signals a sleep, so the clocks are compared at this interval while a lease is held. */
const CHECK_INTERVAL_MS = 100;
/**
 * How long after waking a renewal may take. No lease is declared lost before then, even if it has
 * expired by the wall clock.
 */
const CONFIRM_GRACE_MS = 1_000;

/** The lease of a lock, a job or a saga. Its times are those of a {@link SleepClock}. */
export interface GuardedLease {
  /** Returns the send time of the last request that confirmed the lease. */
  confirmedAtMs(): number;
  readonly durationMs: number;
  renew(): void;
  /** Tells the holder that the lease is lost. */
  lose(): void;
}

/**
 * A monotonic clock that also counts the time for which the machine slept.
 *
 * During a sleep, the system's monotonic clock and all timers stop, but leases still expire. The
 * only evidence is a forward jump of the wall clock. Setting the clock looks the same, so a jump
 * does not end a lease by itself. It triggers a renewal, whose result decides.
 */
export class SleepClock {
  readonly #leases = new LinkedList<GuardedLease>();
  /** The leases that have not been confirmed since the last jump. */
  #unconfirmed = new Set<GuardedLease>();
  /** Wall time minus monotonic time at the last reading. A sleep increases it. */
  #lastWallLeadMs = Infinity;
  #sleptMs = 0;
  #wokeAtMs = -Infinity;
  #stopChecking: CancelTimer | undefined;

  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
  ) {}

  /**
   * Returns the time including sleeps. If it detects a new sleep, it schedules a renewal of all
   * leases.
   */
  nowMs(): number {
    const monotonicMs = this.clock.monotonicMs();
    const wallLeadMs = this.clock.wallMs() - monotonicMs;
    const jumpMs = wallLeadMs - this.#lastWallLeadMs;
    this.#lastWallLeadMs = wallLeadMs;
    // A shared clock is that of a test store, whose jumps are not sleeps.
    if (jumpMs > CLOCK_JUMP_THRESHOLD_MS && this.clock.isShared !== true) {
      this.#sleptMs += jumpMs;
      this.#wokeAtMs = monotonicMs + this.#sleptMs;
      this.#unconfirmed = new Set(this.#leases.toArray());
      this.timers.turn(() => this.#unconfirmed.forEach((lease) => lease.renew()));
    }
    return monotonicMs + this.#sleptMs;
  }

  /**
   * Renews the lease after each sleep, and marks it lost if it expires without confirmation.
   * Returns a function that stops guarding it.
   */
  guard(lease: GuardedLease): () => void {
    const remove = this.#leases.add(lease);
    // The machine may have slept while the lease was being acquired.
    if (lease.confirmedAtMs() < this.#wokeAtMs) {
      this.#unconfirmed.add(lease);
      this.timers.turn(() => this.#unconfirmed.has(lease) && lease.renew());
    }
    this.#stopChecking ??= this.timers.every(CHECK_INTERVAL_MS, () => this.#checkLeases());
    return () => {
      remove();
      this.#unconfirmed.delete(lease);
      if (this.#leases.size > 0) return;
      this.#stopChecking?.();
      this.#stopChecking = undefined;
    };
  }

  #checkLeases(): void {
    const nowMs = this.nowMs();
    if (nowMs < this.#wokeAtMs + CONFIRM_GRACE_MS) return;
    for (const lease of this.#unconfirmed) {
      const confirmedAtMs = lease.confirmedAtMs();
      if (confirmedAtMs >= this.#wokeAtMs) this.#unconfirmed.delete(lease);
      else if (nowMs >= confirmedAtMs + lease.durationMs) lease.lose();
    }
  }
}

import type { Clock } from '../../io/ports/clock.js';
import type { CancelTimer, Timers } from '../../io/ports/timers.js';
import { JUMP_MS } from './server-clock.js';

/** No timer tells of a sleep, so the clocks are compared this often while a lease is held. */
const LOOK_MS = 100;
/** The time that a renewal has to confirm a lease which is over by the wall clock alone. */
const CONFIRM_MS = 1_000;

/** The lease of a lock, a job or a saga. Its times are those of a {@link SleepClock}. */
export interface GuardedLease {
  /** When the request was sent that last confirmed it. */
  confirmedAtMs(): number;
  readonly lifeMs: number;
  renew(): void;
  lose(): void;
}

/**
 * A monotonic clock that also counts the time for which the machine slept.
 *
 * During a sleep, the monotonic clock and all timers stand still, while leases run out. Only the
 * wall clock shows it, by a jump ahead. That looks the same as a clock that was set, so it does not
 * end a lease: a renewal decides.
 */
export class SleepClock {
  readonly #leases = new Set<GuardedLease>();
  /** The leases that were not confirmed since the last jump. */
  #inDoubt = new Set<GuardedLease>();
  #wallAheadMs = Infinity;
  #sleptMs = 0;
  #wokeAtMs = -Infinity;
  #stopLooking: CancelTimer | undefined;

  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
  ) {}

  nowMs(): number {
    const monotonicMs = this.clock.monotonicMs();
    const aheadMs = this.clock.wallMs() - monotonicMs;
    const jumpMs = aheadMs - this.#wallAheadMs;
    this.#wallAheadMs = aheadMs;
    if (jumpMs > JUMP_MS && this.clock.isShared !== true) {
      this.#sleptMs += jumpMs;
      this.#wokeAtMs = monotonicMs + this.#sleptMs;
      this.#inDoubt = new Set(this.#leases);
      this.timers.turn(() => this.#inDoubt.forEach((lease) => lease.renew()));
    }
    return monotonicMs + this.#sleptMs;
  }

  /** Renews the lease after each sleep, and loses it if that comes too late. Returns how to stop. */
  guard(lease: GuardedLease): () => void {
    this.#leases.add(lease);
    // The machine may have slept while the lease was being taken.
    if (lease.confirmedAtMs() < this.#wokeAtMs) {
      this.#inDoubt.add(lease);
      this.timers.turn(() => this.#inDoubt.has(lease) && lease.renew());
    }
    this.#stopLooking ??= this.timers.every(LOOK_MS, () => this.#look());
    return () => {
      this.#leases.delete(lease);
      this.#inDoubt.delete(lease);
      if (this.#leases.size > 0) return;
      this.#stopLooking?.();
      this.#stopLooking = undefined;
    };
  }

  #look(): void {
    const nowMs = this.nowMs();
    if (nowMs < this.#wokeAtMs + CONFIRM_MS) return;
    for (const lease of this.#inDoubt) {
      const confirmedAtMs = lease.confirmedAtMs();
      if (confirmedAtMs >= this.#wokeAtMs) this.#inDoubt.delete(lease);
      else if (nowMs >= confirmedAtMs + lease.lifeMs) lease.lose();
    }
  }
}

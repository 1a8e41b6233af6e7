import type { Clock } from '../../io/ports/clock.js';

/** Smaller forward steps are followed at once. */
const MAX_TRUSTED_STEP_MS = 1_000;
const TRUST_AFTER_MS = 24 * 3_600_000;

/**
 * A wall clock for irreversible decisions, such as garbage-collecting tombstones and expired
 * values. If the system clock jumps ahead while the node runs, it may be wrong, so this clock
 * follows a forward jump only after it has lasted for a day. It follows a backward step at once.
 */
export class CautiousClock {
  /** The offset of the trusted wall time from the monotonic clock. */
  #trustedOffsetMs: number;
  /** The monotonic time at which the current forward jump was first seen, if there is one. */
  #aheadSinceMs: number | undefined;

  constructor(private readonly clock: Clock) {
    this.#trustedOffsetMs = clock.wallMs() - clock.monotonicMs();
  }

  wallMs(): number {
    const nowMs = this.clock.monotonicMs();
    const offsetMs = this.clock.wallMs() - nowMs;
    const isAhead = offsetMs > this.#trustedOffsetMs + MAX_TRUSTED_STEP_MS;
    if (isAhead) this.#aheadSinceMs ??= nowMs;
    if (!isAhead || nowMs - (this.#aheadSinceMs as number) >= TRUST_AFTER_MS) {
      this.#trustedOffsetMs = offsetMs;
      this.#aheadSinceMs = undefined;
    }
    return Math.floor(nowMs + this.#trustedOffsetMs);
  }
}

import type { Clock } from '../../io/ports/clock.js';

/** Smaller steps ahead are followed at once. */
const STEP_MS = 1_000;
const TRUST_AFTER_MS = 24 * 3_600_000;

/**
 * The wall clock for decisions that cannot be undone. If the wall clock jumps ahead while the
 * node runs, it may be wrong. So a jump ahead is followed only after it has lasted for a day. A
 * step back is followed at once.
 */
export class CautiousClock {
  /** The wall clock that is followed, minus the monotonic clock. */
  #baseMs: number;
  #aheadSinceMs: number | undefined;

  constructor(private readonly clock: Clock) {
    this.#baseMs = clock.wallMs() - clock.monotonicMs();
  }

  wallMs(): number {
    const nowMs = this.clock.monotonicMs();
    const baseMs = this.clock.wallMs() - nowMs;
    const isAhead = baseMs > this.#baseMs + STEP_MS;
    if (isAhead) this.#aheadSinceMs ??= nowMs;
    if (!isAhead || nowMs - (this.#aheadSinceMs as number) >= TRUST_AFTER_MS) {
      this.#baseMs = baseMs;
      this.#aheadSinceMs = undefined;
    }
    return Math.floor(nowMs + this.#baseMs);
  }
}

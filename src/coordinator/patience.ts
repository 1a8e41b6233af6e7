import type { AnswerTimes } from '../core/load/answer-times.js';
import { HedgeBudget } from '../core/load/hedge-budget.js';

/** Requests are looked at every 5 ms. A longer gap than this means that the process stood still. */
const MAX_STEP_MS = 10;

/** Decides, for all kinds of requests, when to stop counting on a replica and ask another too. */
export class Patience {
  readonly #budget = new HedgeBudget();
  #runningMs = 0;
  #lastMs = 0;

  /**
   * A clock for waits, which leaves out the time in which this process stood still. After a blocked
   * event loop, timers run before sockets are read. Every replica would seem silent then.
   */
  runningMs(nowMs: number): number {
    this.#runningMs += Math.min(nowMs - this.#lastMs, MAX_STEP_MS);
    this.#lastMs = nowMs;
    return this.#runningMs;
  }

  /** Call this for each request that asks only some replicas. */
  earn(): void {
    this.#budget.earn();
  }

  /**
   * Whether a call that was sent at `sinceMs`, by {@link runningMs}, is to be hedged. A silent peer
   * may never answer, so all its overdue calls are. A peer that answers other calls is only busy.
   * Few of its calls are hedged, because that adds load.
   */
  isOverdue(times: AnswerTimes, sinceMs: number, nowMs: number): boolean {
    return (
      this.runningMs(nowMs) - sinceMs >= times.patienceMs &&
      (times.isSilent(nowMs) || this.#budget.spend())
    );
  }
}

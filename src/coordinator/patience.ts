import type { AnswerTimes } from '../core/load/answer-times.js';
import { HedgeBudget } from '../core/load/hedge-budget.js';

/** Requests are looked at every 5 ms. A longer gap than this means that the process stood still. */
const MAX_STEP_MS = 10;
/** A call that is overdue, and has waited this long, needs no budget. */
const LONGEST_WAIT_MS = 1_000;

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
   * Whether to stop counting on a call that was sent at `sinceMs`, by {@link runningMs}. `spare` is
   * the replica that would be asked instead, if there is one.
   *
   * A silent peer may never answer, so all its overdue calls are hedged. A peer that answers other
   * calls is only busy. Few of its calls are hedged, because that adds load.
   */
  isOverdue(
    times: AnswerTimes,
    spare: AnswerTimes | undefined,
    sinceMs: number,
    nowMs: number,
  ): boolean {
    const waitedMs = this.runningMs(nowMs) - sinceMs;
    if (waitedMs < times.patienceMs) return false;
    // When all nodes are slow, a hedge only adds load. So the spare must have been quick during this
    // wait. If it has nothing to answer, one hedge goes ahead to find out, and the others wait for it.
    if (spare?.isAwaited(nowMs) === true && !spare.hasAnsweredCallSince(nowMs - waitedMs / 2))
      return false;
    return waitedMs >= LONGEST_WAIT_MS || times.isSilent(nowMs) || this.#budget.spend();
  }
}

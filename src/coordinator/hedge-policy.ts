import type { AnswerTimes } from '../core/load/answer-times.js';
import { RetryBudget } from '../core/load/retry-budget.js';
import { STUCK_CALL_MS, TICK_MS } from '../core/load/tuning.js';
import type { PeerState } from './peer-state.js';

/** Decides, for all kinds of requests, when to stop counting on a replica and ask another too. */
export class HedgePolicy {
  readonly budget = new RetryBudget();
  #runningMs = 0;
  #lastMs = 0;

  /**
   * A clock for waits, which leaves out the time in which this process stood still. After a blocked
   * event loop, timers run before sockets are read. Every replica would seem silent then.
   */
  runningMs(nowMs: number): number {
    this.#runningMs += Math.min(nowMs - this.#lastMs, 2 * TICK_MS);
    this.#lastMs = nowMs;
    return this.#runningMs;
  }

  /** Whether to hedge a call of the class `times`, sent at `sinceMs` by {@link runningMs}. */
  isOverdue({ peer }: PeerState, times: AnswerTimes, sinceMs: number, nowMs: number): boolean {
    const waitedMs = this.runningMs(nowMs) - sinceMs;
    if (waitedMs < times.silenceMs() || peer.isTransferring === true) return false;
    return (times.isSilent(nowMs) || waitedMs >= STUCK_CALL_MS) && this.budget.withdraw(nowMs);
  }
}

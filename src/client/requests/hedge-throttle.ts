import type { RetryBudget } from '../../core/load/retry-budget.js';
import { MIN_SILENCE_MS } from '../../core/load/tuning.js';
import type { CallClass } from '../connection/nodes/call-class.js';
import { HEDGE_BATCH_SIZE } from '../connection/tuning.js';

/** A request that has waited at a slow node, and is about to be sent to a *second node* as well. */
interface Hedge {
  readonly callClass: CallClass;
  /** When the request was sent or the slow node last made progress, whichever is later. */
  readonly lastProgressMs: number;
  /** When the second node last responded to a request of this class. */
  readonly lastResponseMs: number;
  /** For a LINEARIZABLE request: whether it has time to wait for a later batch of hedges. */
  readonly canWait: boolean;
}

/**
 * Limits how fast hedges are sent, so that they do not overload the second node too. Every hedge
 * needs a token from the retry budget. Commits and LINEARIZABLE requests each have a further limit.
 */
export class HedgeThrottle {
  #lastTrialCommitAtMs = -Infinity;
  #lastLinearHedgeAtMs = -Infinity;
  /** The number of LINEARIZABLE requests in the current batch of hedges. */
  #batchSize = 0;

  constructor(private readonly budget: RetryBudget) {}

  /** Returns whether the hedge may be sent now. It then costs a token from the retry budget. */
  admit(hedge: Hedge, nowMs: number): boolean {
    if (hedge.callClass === 'commit') return this.#admitCommit(hedge, nowMs);
    if (hedge.callClass === 'linear') return this.#admitLinear(hedge, nowMs);
    return this.budget.withdraw(nowMs);
  }

  /**
   * Two coordinators of one commit slow each other down. If the slow node is still working, a burst
   * of hedges would keep any commit from finishing. So only one trial commit is hedged every
   * `MIN_SILENCE_MS`, until the second node has responded to a commit since `lastProgressMs`.
   */
  #admitCommit({ lastProgressMs, lastResponseMs }: Hedge, nowMs: number): boolean {
    if (lastResponseMs <= lastProgressMs) {
      if (nowMs - this.#lastTrialCommitAtMs < MIN_SILENCE_MS) return false;
      this.#lastTrialCommitAtMs = nowMs;
    }
    return this.budget.withdraw(nowMs);
  }

  /**
   * A burst of LINEARIZABLE requests can make a healthy node look lagging. Hedging them all would
   * overload the second node too, and their Paxos rounds would preempt each other. So they are
   * hedged in batches. A new batch starts if, since the last hedge, either node has responded or
   * this request was first sent.
   */
  #admitLinear({ lastProgressMs, lastResponseMs, canWait }: Hedge, nowMs: number): boolean {
    if (Math.max(lastProgressMs, lastResponseMs) > this.#lastLinearHedgeAtMs) this.#batchSize = 0;
    if (this.#batchSize >= HEDGE_BATCH_SIZE && canWait) return false;
    if (!this.budget.withdraw(nowMs)) return false;
    this.#batchSize++;
    this.#lastLinearHedgeAtMs = nowMs;
    return true;
  }
}

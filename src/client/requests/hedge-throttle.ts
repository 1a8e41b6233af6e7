import type { RetryBudget } from '../../core/load/retry-budget.js';
import { MIN_SILENCE_MS } from '../../core/load/tuning.js';
import type { CallClass } from '../connection/nodes/call-class.js';
import { HEDGE_BATCH_SIZE } from '../connection/tuning.js';

interface Hedge {
  readonly callClass: CallClass;
  /** When the request was sent, or its silent node last made progress. */
  readonly lastProgressMs: number;
  /** When the other node last responded to a request of this class. */
  readonly lastResponseMs: number;
  /** Whether the request has time to wait for a later batch. */
  readonly canWait: boolean;
}

/**
 * Limits how fast hedges are sent, so that they do not overload the other node too. Commits have
 * their own rule, because in batches of one they would fail over one after another.
 */
export class HedgeThrottle {
  #commitAtMs = -Infinity;
  #linearAtMs = -Infinity;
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
   * Two coordinators of one commit slow each other down. If the first node was merely slow, a burst
   * of hedges would keep any commit from finishing. So commits are hedged one at a time until the
   * other node has responded to one.
   */
  #admitCommit({ lastProgressMs, lastResponseMs }: Hedge, nowMs: number): boolean {
    if (lastResponseMs <= lastProgressMs) {
      if (nowMs - this.#commitAtMs < MIN_SILENCE_MS) return false;
      this.#commitAtMs = nowMs;
    }
    return this.budget.withdraw(nowMs);
  }

  /**
   * A burst of LINEARIZABLE requests can make a healthy node look lagging. Hedging them all would
   * overload the next node too, and their Paxos rounds would preempt each other. So they are hedged
   * in batches. Any response from either node starts a new batch, and so does a newer request.
   */
  #admitLinear({ lastProgressMs, lastResponseMs, canWait }: Hedge, nowMs: number): boolean {
    if (Math.max(lastProgressMs, lastResponseMs) > this.#linearAtMs) this.#batchSize = 0;
    if (this.#batchSize >= HEDGE_BATCH_SIZE && canWait) return false;
    if (!this.budget.withdraw(nowMs)) return false;
    this.#batchSize++;
    this.#linearAtMs = nowMs;
    return true;
  }
}

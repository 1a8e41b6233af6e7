import { RETRIES_PER_SECOND, RETRY_BURST, RETRY_SHARE } from './tuning.js';

/**
 * Limits retries and hedges to a share of the requests, by a token bucket. If every failed request
 * were retried, an overloaded cluster would get even more load, and would not recover. Callers pass
 * the time of a monotonic clock.
 */
export class RetryBudget {
  #tokens = RETRY_BURST;
  #filledMs = -Infinity;

  /** Call this for each first attempt. */
  deposit(): void {
    this.#tokens += RETRY_SHARE;
  }

  /** Whether a retry may be made now. If so, it is counted. */
  withdraw(nowMs: number): boolean {
    const earned = ((nowMs - this.#filledMs) * RETRIES_PER_SECOND) / 1_000;
    this.#tokens = Math.min(this.#tokens + earned, RETRY_BURST);
    this.#filledMs = nowMs;
    if (this.#tokens < 1) return false;
    this.#tokens--;
    return true;
  }
}

import { RETRIES_PER_SECOND, RETRY_BURST, RETRY_RATIO } from './tuning.js';

/**
 * A token bucket that limits retries and hedged requests to a fraction of all requests. If every
 * failed request were retried, an overloaded cluster would get even more load, and would not
 * recover. All times are from a monotonic clock.
 */
export class RetryBudget {
  #tokens = RETRY_BURST;
  #refilledAtMs = -Infinity;

  /** Adds the fraction of a token that each request earns. Call it for each first attempt. */
  deposit(): void {
    this.#tokens += RETRY_RATIO;
  }

  /** Takes a token for one retry, or returns false if the budget is exhausted. */
  withdraw(nowMs: number): boolean {
    const earned = ((nowMs - this.#refilledAtMs) * RETRIES_PER_SECOND) / 1_000;
    this.#tokens = Math.min(this.#tokens + earned, RETRY_BURST);
    this.#refilledAtMs = nowMs;
    if (this.#tokens < 1) return false;
    this.#tokens--;
    return true;
  }
}

// Rate-limits the retries of a connection's watches with a token bucket, which is refilled by a
// timer and by successful calls.

import type { Timers } from '../../../io/ports/timers.js';

/** While nothing succeeds, the watches of a connection retry 500 times per second in total. */
const INTERVAL_MS = 50;
const RETRIES_PER_INTERVAL = 25;
/** More than one, so that retries speed up as soon as the cluster has recovered. */
const RETRIES_PER_SUCCESS = 2;

/**
 * The retry budget of watches. It is separate from the budget of ordinary requests, because all
 * watches on a node fail at once and would exhaust that one.
 */
export class RetryQueue {
  readonly #waiting = new Set<() => void>();
  /** The tokens in the bucket: how many retries may start now. */
  #credit = RETRIES_PER_INTERVAL;
  #isRefillDue = false;

  constructor(private readonly timers: Timers) {}

  /** Calls `retry` when the budget allows, which may be at once. */
  add(retry: () => void): void {
    this.#waiting.add(retry);
    this.#addCreditAndRetry(0);
  }

  delete(retry: () => void): void {
    this.#waiting.delete(retry);
  }

  recordSuccess(): void {
    this.#addCreditAndRetry(RETRIES_PER_SUCCESS);
  }

  #scheduleRefill(): void {
    if (this.#isRefillDue) return;
    this.#isRefillDue = true;
    this.timers.after(INTERVAL_MS, () => {
      this.#isRefillDue = false;
      this.#addCreditAndRetry(RETRIES_PER_INTERVAL);
    });
  }

  #addCreditAndRetry(earned: number): void {
    this.#credit = Math.min(this.#credit + earned, RETRIES_PER_INTERVAL);
    for (const retry of this.#waiting) {
      this.#scheduleRefill();
      if (this.#credit === 0) return;
      this.#credit--;
      this.#waiting.delete(retry);
      retry();
    }
  }
}

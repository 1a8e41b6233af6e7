import { LONG_SILENCE_MS, MIN_SILENCE_MS, SILENCE_FACTOR, USUAL_WEIGHT } from './tuning.js';

/**
 * A response time above the p99 estimate multiplies it by P99_STEP_UP, and any other by
 * P99_STEP_DOWN. 99 steps down cancel one step up.
 */
const UP = 1.1;
const DOWN = UP ** (-1 / 99);

/**
 * Tracks how long a node usually takes for one class of calls, and whether it is *silent*: it has
 * calls in flight but has responded to none for unusually long. Callers use this to choose nodes
 * and to hedge requests. A frozen node, a broken link and a hung disk report no error, so silence
 * is the only sign of them. All times are from a monotonic clock.
 */
export class AnswerTimes {
  /**
   * An exponentially weighted mean. It is 0 before the first response, so that a new peer is tried.
   */
  typicalMs = 0;
  /**
   * An estimate that is used only for metrics ("Frugal Streaming for Estimating Quantiles": Ma et
   * al. 2013).
   */
  p99Ms = 10;
  /** When the node last responded. */
  answeredMs = -Infinity;
  #waiting = 0;
  /** Since when calls have waited without any response, or Infinity if none count as waiting. */
  #sinceMs = Infinity;
  #sentMs = -Infinity;

  /** Returns how long the node may go without responding before it counts as silent. */
  silenceMs(leastMs = MIN_SILENCE_MS): number {
    return Math.max(SILENCE_FACTOR * this.typicalMs, leastMs);
  }

  sent(nowMs: number): void {
    this.#waiting++;
    this.#sentMs = nowMs;
    if (this.#sinceMs === Infinity) this.#sinceMs = nowMs;
  }

  /**
   * Records a successful call. If no later call was sent, earlier calls that are still in flight
   * may be lost, and do not count as silence.
   */
  answered(sentAtMs: number, nowMs: number): void {
    this.measured(nowMs - sentAtMs, nowMs);
    this.#sinceMs = sentAtMs >= this.#sentMs ? Infinity : nowMs;
    this.ended();
  }

  /**
   * Records the end of a call. A rejected or failed call does not show that the node is healthy,
   * because a node with a hung disk rejects calls immediately. So this resets the silence only if
   * no calls remain.
   */
  ended(): void {
    if (--this.#waiting === 0) this.#sinceMs = Infinity;
  }

  measured(elapsedMs: number, nowMs: number): void {
    const weight = this.answeredMs === -Infinity ? 1 : USUAL_WEIGHT;
    this.typicalMs += (elapsedMs - this.typicalMs) * weight;
    this.p99Ms = Math.max(this.p99Ms * (elapsedMs > this.p99Ms ? UP : DOWN), 0.01);
    this.answeredMs = nowMs;
  }

  /**
   * Whether calls are in flight, and none has had a response for longer than both usual and
   * `minMs`.
   */
  isSilent(nowMs: number, leastMs = MIN_SILENCE_MS): boolean {
    return nowMs - this.#sinceMs >= this.silenceMs(leastMs);
  }

  /**
   * Whether new calls should avoid the node: it is silent, and was sent a call recently. Older
   * calls may just be lost.
   */
  isAvoided(nowMs: number): boolean {
    return this.isSilent(nowMs) && nowMs - this.#sentMs < LONG_SILENCE_MS;
  }
}

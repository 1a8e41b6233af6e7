import { LONG_SILENCE_MS, MIN_SILENCE_MS, SILENCE_FACTOR, RESPONSE_TIME_WEIGHT } from './tuning.js';

/**
 * A response time above the p99 estimate multiplies it by P99_STEP_UP, and any other by
 * P99_STEP_DOWN. 99 steps down cancel one step up.
 */
const P99_STEP_UP = 1.1;
const P99_STEP_DOWN = P99_STEP_UP ** (-1 / 99);
/** The steps multiply the estimate, so it must stay above 0. */
const MIN_P99_MS = 0.01;

/**
 * Tracks how long a node usually takes for one class of calls, and whether it is *silent*: it has
 * calls in flight but has responded to none for unusually long. Callers use this to choose nodes
 * and to hedge requests. A frozen node, a broken link and a hung disk report no error, so silence
 * is the only sign of them. All times are from a monotonic clock.
 */
export class ResponseTimes {
  /**
   * An exponentially weighted mean. It is 0 before the first response, so that a new peer is tried.
   */
  typicalMs = 0;
  /**
   * The estimated 99th percentile, which is used only for metrics. It starts at a guess, and moves
   * a step with each response ("Frugal Streaming for Estimating Quantiles": Ma et al. 2013).
   */
  p99Ms = 10;
  /** When the node last responded. */
  lastResponseMs = -Infinity;
  #inFlight = 0;
  /** Since when calls have waited without any response, or Infinity if none count as waiting. */
  #waitingSinceMs = Infinity;
  #lastSentMs = -Infinity;

  /** Returns how long the node may go without responding before it counts as silent. */
  silenceThresholdMs(minMs = MIN_SILENCE_MS): number {
    return Math.max(SILENCE_FACTOR * this.typicalMs, minMs);
  }

  recordSent(nowMs: number): void {
    this.#inFlight++;
    this.#lastSentMs = nowMs;
    if (this.#waitingSinceMs === Infinity) this.#waitingSinceMs = nowMs;
  }

  /**
   * Records a successful call, which ends the silence. If later calls were sent, a new silence is
   * timed from now. Otherwise no silence is timed, because any calls still in flight are older than
   * the successful call, and may simply be lost.
   */
  recordResponse(sentAtMs: number, nowMs: number): void {
    this.recordLatency(nowMs - sentAtMs, nowMs);
    this.#waitingSinceMs = sentAtMs >= this.#lastSentMs ? Infinity : nowMs;
    this.recordEnd();
  }

  /**
   * Records the end of a call. A rejected or failed call does not show that the node is healthy,
   * because a node with a hung disk rejects calls immediately. So this resets the silence only if
   * no calls remain.
   */
  recordEnd(): void {
    if (--this.#inFlight === 0) this.#waitingSinceMs = Infinity;
  }

  /** Updates the estimates with one response time. It does not affect the calls in flight. */
  recordLatency(elapsedMs: number, nowMs: number): void {
    // The first sample replaces the initial mean.
    const weight = this.lastResponseMs === -Infinity ? 1 : RESPONSE_TIME_WEIGHT;
    this.typicalMs += (elapsedMs - this.typicalMs) * weight;
    this.p99Ms = Math.max(
      this.p99Ms * (elapsedMs > this.p99Ms ? P99_STEP_UP : P99_STEP_DOWN),
      MIN_P99_MS,
    );
    this.lastResponseMs = nowMs;
  }

  /**
   * Whether calls are in flight, and the node has responded to none of them for much longer than
   * usual, and for at least `minMs`.
   */
  isSilent(nowMs: number, minMs = MIN_SILENCE_MS): boolean {
    return nowMs - this.#waitingSinceMs >= this.silenceThresholdMs(minMs);
  }

  /**
   * Whether the node is silent, and was sent a call within the last second. New calls then prefer
   * other nodes. If all unanswered calls are older, they may just be lost, so the node gets another
   * try.
   */
  isRecentlySilent(nowMs: number): boolean {
    return this.isSilent(nowMs) && nowMs - this.#lastSentMs < LONG_SILENCE_MS;
  }
}

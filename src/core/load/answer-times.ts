import { LatencyEstimate } from './latency.js';
import { AVOID_MS, MIN_SILENCE_MS, SILENCE_FACTOR } from './tuning.js';

/**
 * How long a node usually takes for one class of calls, and whether it has fallen silent. A frozen
 * node, a cut link and a hung disk report no error, so silence is the only sign of them. Callers
 * pass the time of a monotonic clock.
 */
export class AnswerTimes extends LatencyEstimate {
  /** When it last answered. */
  answeredMs = -Infinity;
  #waiting = 0;
  /** Since when calls have waited without any answer. */
  #sinceMs = Infinity;
  #sentMs = -Infinity;
  /** When the latest of the answered calls was sent. */
  #answeredSentMs = -Infinity;

  /** After how long without an answer the node is silent. */
  silenceMs(leastMs = MIN_SILENCE_MS): number {
    return Math.max(SILENCE_FACTOR * this.typicalMs, leastMs);
  }

  sent(nowMs: number): void {
    this.#waiting++;
    this.#sentMs = nowMs;
    if (this.#sinceMs === Infinity) this.#sinceMs = nowMs;
  }

  /** A call was carried out. If it was the last one sent, those that still wait may be lost. */
  answered(sentAtMs: number, nowMs: number): void {
    this.measured(nowMs - sentAtMs, nowMs);
    if (sentAtMs > this.#answeredSentMs) this.#answeredSentMs = sentAtMs;
    this.#sinceMs = sentAtMs >= this.#sentMs ? Infinity : nowMs;
    this.ended();
  }

  /** A call was refused or has failed. That ends no silence: a hung disk refuses calls at once. */
  ended(): void {
    if (--this.#waiting === 0) this.#sinceMs = Infinity;
  }

  measured(elapsedMs: number, nowMs: number): void {
    this.observe(elapsedMs);
    this.answeredMs = nowMs;
  }

  /** Whether calls wait, and none was answered for longer than usual and than `leastMs`. */
  isSilent(nowMs: number, leastMs = MIN_SILENCE_MS): boolean {
    return nowMs - this.#sinceMs >= this.silenceMs(leastMs);
  }

  /** Whether it is silent, and has been asked lately. Older calls may be lost. */
  isAvoided(nowMs: number): boolean {
    return this.isSilent(nowMs) && nowMs - this.#sentMs < AVOID_MS;
  }

  /** Whether it has answered a call that was sent at this time or later. */
  hasAnsweredCallSince(sentAtMs: number): boolean {
    return this.#answeredSentMs >= sentAtMs;
  }
}

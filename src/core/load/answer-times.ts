import { LONG_SILENCE_MS, MIN_SILENCE_MS, SILENCE_FACTOR, USUAL_WEIGHT } from './tuning.js';

/** An answer above the p99 multiplies it by UP, one below by DOWN. 99 steps down cancel one step up. */
const UP = 1.1;
const DOWN = UP ** (-1 / 99);

/**
 * How long a node usually takes for one class of calls, and whether it has fallen silent. A frozen
 * node, a cut link and a hung disk report no error, so silence is the only sign of them. Callers
 * pass the time of a monotonic clock.
 */
export class AnswerTimes {
  /** An exponentially weighted mean. It is 0 before the first answer, so that a new peer is tried. */
  typicalMs = 0;
  /** Only for metrics ("Frugal Streaming for Estimating Quantiles": Ma et al. 2013). */
  p99Ms = 10;
  /** When the node last answered. */
  answeredMs = -Infinity;
  #waiting = 0;
  /** Since when calls have waited without any answer. */
  #sinceMs = Infinity;
  #sentMs = -Infinity;

  /** After how long without an answer the node is silent. */
  silenceMs(leastMs = MIN_SILENCE_MS): number {
    return Math.max(SILENCE_FACTOR * this.typicalMs, leastMs);
  }

  sent(nowMs: number): void {
    this.#waiting++;
    this.#sentMs = nowMs;
    if (this.#sinceMs === Infinity) this.#sinceMs = nowMs;
  }

  /**
   * A call was carried out. If no later one was sent, earlier ones that still wait may be lost, and
   * do not count as silence.
   */
  answered(sentAtMs: number, nowMs: number): void {
    this.measured(nowMs - sentAtMs, nowMs);
    this.#sinceMs = sentAtMs >= this.#sentMs ? Infinity : nowMs;
    this.ended();
  }

  /** A call was refused or has failed. That ends no silence: a hung disk refuses calls at once. */
  ended(): void {
    if (--this.#waiting === 0) this.#sinceMs = Infinity;
  }

  measured(elapsedMs: number, nowMs: number): void {
    const weight = this.answeredMs === -Infinity ? 1 : USUAL_WEIGHT;
    this.typicalMs += (elapsedMs - this.typicalMs) * weight;
    this.p99Ms = Math.max(this.p99Ms * (elapsedMs > this.p99Ms ? UP : DOWN), 0.01);
    this.answeredMs = nowMs;
  }

  /** Whether calls wait, and none was answered for longer than usual and than `leastMs`. */
  isSilent(nowMs: number, leastMs = MIN_SILENCE_MS): boolean {
    return nowMs - this.#sinceMs >= this.silenceMs(leastMs);
  }

  /** Whether the node is silent, and has been asked lately. Older calls may be lost. */
  isAvoided(nowMs: number): boolean {
    return this.isSilent(nowMs) && nowMs - this.#sentMs < LONG_SILENCE_MS;
  }
}

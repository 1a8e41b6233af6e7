import { LatencyEstimate } from './latency.js';

/** No call is overdue sooner than this, however fast its peer usually is. */
export const MIN_PATIENCE_MS = 10;
/** Healthy processes stand still for a moment too: for a garbage collection, or a busy core. */
const MIN_SILENCE_MS = 20;
/** A peer that was slow is asked less, so its estimate may be out of date after this time. */
const FRESH_MS = 2_000;
/** A peer that is not asked cannot end its silence, so it gets another chance after this time. */
const AVOID_MS = 1_000;

/**
 * How long a peer usually takes for one kind of call, and whether it has fallen silent. A frozen
 * peer, a cut link and a hung disk report no error, so silence is the only sign of them. Callers
 * pass the time of a monotonic clock.
 */
export class AnswerTimes extends LatencyEstimate {
  #waiting = 0;
  /** Since when calls have waited without any answer. */
  #sinceMs = Infinity;
  #sentMs = -Infinity;
  #answeredMs = -Infinity;
  /** When the latest of the answered calls was sent. */
  #answeredSentMs = -Infinity;

  /**
   * After how long a call is overdue: twice the p99. The late answers after a freeze raise the p99
   * for thousands of calls, so it is bounded by the mean, which recovers within dozens.
   */
  get patienceMs(): number {
    const { typicalMs, p99Ms } = this;
    return Math.max(2 * typicalMs, 2 * Math.min(p99Ms, 4 * typicalMs), MIN_PATIENCE_MS);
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
    this.#answeredMs = nowMs;
  }

  /** Whether calls wait, and none was answered for longer than usual and than `leastMs`. */
  isSilent(nowMs: number, leastMs = MIN_SILENCE_MS): boolean {
    const silentMs = nowMs - this.#sinceMs;
    return silentMs >= leastMs && silentMs >= this.patienceMs;
  }

  /** Whether calls wait, and it has been asked lately. Older calls may be lost. */
  isAwaited(nowMs: number): boolean {
    return this.#sinceMs !== Infinity && nowMs - this.#sentMs < AVOID_MS;
  }

  isAvoided(nowMs: number): boolean {
    return this.isSilent(nowMs) && this.isAwaited(nowMs);
  }

  /** Whether it has answered a call that was sent at this time or later. */
  hasAnsweredCallSince(sentAtMs: number): boolean {
    return this.#answeredSentMs >= sentAtMs;
  }

  /** Whether recent answers have usually taken longer than `limitMs`. */
  isSlowerThan(limitMs: number, nowMs: number): boolean {
    return this.typicalMs > limitMs && nowMs - this.#answeredMs < FRESH_MS;
  }
}

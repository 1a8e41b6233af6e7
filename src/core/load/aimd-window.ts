/**
 * Limits how much may be in flight to one receiver, so that a slow receiver is not given ever more
 * work.
 *
 * The window grows with every timely answer, and halves when the receiver is overloaded (additive
 * increase, multiplicative decrease: Chiu and Jain 1989). Until the first overload it doubles with
 * each full window, as in TCP's slow start (Jacobson 1988).
 */
export class AimdWindow {
  #size: number;
  #isNew = true;
  /** When the window was last halved. What was sent before says nothing about its present size. */
  #cutAtMs = Number.NEGATIVE_INFINITY;

  constructor(
    private readonly min: number,
    private readonly max: number,
  ) {
    this.#size = min;
  }

  get size(): number {
    return Math.floor(this.#size);
  }

  /** An answer arrived in time. `share`: how much of one place in the window its call had. */
  grow(share = 1): void {
    const step = this.#isNew ? 1 : this.min / this.#size;
    this.#size = Math.min(this.max, this.#size + share * step);
  }

  /**
   * What was sent at `sentAtMs` was refused for overload, answered late, or lost. Halves the
   * window once for all that was in flight at that time.
   */
  cut(sentAtMs: number, nowMs: number): void {
    if (sentAtMs < this.#cutAtMs) return;
    this.#cutAtMs = nowMs;
    this.#isNew = false;
    this.#size = Math.max(this.min, this.#size / 2);
  }

  /** Starts again for a new connection. */
  reset(): void {
    this.#size = this.min;
    this.#isNew = true;
    this.#cutAtMs = Number.NEGATIVE_INFINITY;
  }
}

/**
 * Limits how much work may be in flight, so that a slow receiver is not given ever more. It is used
 * for background copying between replicas, a node's transaction commits, and the SDK's scans.
 *
 * The window grows with every timely response, and halves when the receiver is overloaded (additive
 * increase, multiplicative decrease: Chiu and Jain 1989). Until the first overload, it doubles with
 * each full window, as in TCP's slow start (Jacobson 1988).
 */
export class AimdWindow {
  #size: number;
  #isSlowStart = true;
  /**
   * When the window was last halved. Calls that were sent earlier say nothing about its current
   * size.
   */
  #shrunkAtMs = Number.NEGATIVE_INFINITY;

  constructor(
    private readonly min: number,
    private readonly max: number,
  ) {
    this.#size = min;
  }

  get size(): number {
    return Math.floor(this.#size);
  }

  /**
   * Records a timely response. After slow start, a full window of responses grows the window by
   * about `min`. `share` scales the growth down, for a caller that sends several calls for each
   * unit of the window.
   */
  grow(share = 1): void {
    const step = this.#isSlowStart ? 1 : this.min / this.#size;
    this.#size = Math.min(this.max, this.#size + share * step);
  }

  /**
   * Records that a call sent at `sentAtMs` was rejected for overload, was slow or was lost. The
   * window is halved only once for all calls that were in flight together.
   */
  shrink(sentAtMs: number, nowMs: number): void {
    if (sentAtMs < this.#shrunkAtMs) return;
    this.#shrunkAtMs = nowMs;
    this.#isSlowStart = false;
    this.#size = Math.max(this.min, this.#size / 2);
  }

  /** Starts again for a new connection. */
  reset(): void {
    this.#size = this.min;
    this.#isSlowStart = true;
    this.#shrunkAtMs = Number.NEGATIVE_INFINITY;
  }
}

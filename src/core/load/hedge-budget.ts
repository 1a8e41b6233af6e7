/**
 * Limits hedged requests to a share of the ordinary ones, plus a small burst. Without a limit,
 * hedging would double the load just when everything is slow (Dean and Barroso, "The Tail at
 * Scale", 2013).
 */
export class HedgeBudget {
  #left: number;

  constructor(
    readonly share = 0.005,
    readonly burst = 2,
  ) {
    this.#left = burst;
  }

  /** Call this for each ordinary request. */
  earn(): void {
    this.#left = Math.min(this.#left + this.share, this.burst);
  }

  /** Whether one more hedged request may be sent. If so, it is counted. */
  spend(): boolean {
    if (this.#left < 1) return false;
    this.#left -= 1;
    return true;
  }
}

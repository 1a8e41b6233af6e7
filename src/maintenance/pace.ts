import { WORK_SLICE_MS, computeRoundTripScale } from '../core/load/round-trip-scale.js';
import type { Clock } from '../io/ports/clock.js';
import { sleep, type Timers } from '../io/ports/timers.js';

/** The longest pause, even after a long piece of work on a slow disk. */
const MAX_PAUSE_MS = 500;

/**
 * Throttles background work with one peer, such as anti-entropy or hint delivery, while the node is
 * serving client requests. After each slice of work (`WORK_SLICE_MS`), it pauses for a multiple of the
 * time worked. An idle node never pauses.
 *
 * The peer's fastest response is taken as the network round-trip time, which counts as neither work
 * nor overload.
 */
export class Pacer {
  #fastestResponseMs: number | undefined;
  /** The time worked since the last pause, counted up to `#countedAtMs`. */
  #workedMs = 0;
  #countedAtMs: number;
  #pause: Promise<void> | undefined;

  /**
   * `isBusy` returns whether the node is serving client requests. `pauseRatio` is the length of a
   * pause, as a multiple of the work before it.
   */
  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
    private readonly isBusy: () => boolean,
    private readonly pauseRatio: number,
  ) {
    this.#countedAtMs = clock.monotonicMs();
  }

  get busy(): boolean {
    return this.isBusy();
  }

  /** The estimated round-trip time, or 0 until the peer has responded. */
  get roundTripMs(): number {
    return this.#fastestResponseMs ?? 0;
  }

  /**
   * The factor by which batch sizes and concurrency limits must grow to keep the peer busy at this
   * round-trip time.
   */
  get latencyScale(): number {
    return computeRoundTripScale(this.roundTripMs);
  }

  /**
   * Records the response to a call that was sent at `sentAtMs`. `pingMs` caps the sample, so that a
   * slow disk is not mistaken for network latency.
   */
  recordResponse(sentAtMs: number, pingMs = Infinity): void {
    this.recordRoundTrip(Math.min(this.clock.monotonicMs() - sentAtMs, pingMs));
  }

  recordRoundTrip(pingMs: number | undefined): void {
    if (pingMs !== undefined)
      this.#fastestResponseMs = Math.min(this.#fastestResponseMs ?? Infinity, pingMs);
  }

  resetRoundTrip(): void {
    this.#fastestResponseMs = undefined;
  }

  /**
   * Call this when work starts after an idle period, so that the idle time does not count as work.
   */
  begin(): void {
    if (this.#pause === undefined) this.#countedAtMs = this.clock.monotonicMs();
  }

  /**
   * Call this before each piece of work. Returns a promise to wait for if a pause is due, and
   * otherwise undefined.
   */
  pauseIfDue(): Promise<void> | undefined {
    if (this.#pause !== undefined) return this.#pause;
    const nowMs = this.clock.monotonicMs();
    const stepMs = nowMs - this.#countedAtMs;
    this.#countedAtMs = nowMs;
    // `stepMs` is the time since the previous call. If it is a whole slice or longer, the work is
    // assumed to have waited for the peer, so one round trip is subtracted.
    this.#workedMs += stepMs < WORK_SLICE_MS ? stepMs : Math.max(stepMs - this.roundTripMs, 0);
    if (this.#workedMs < WORK_SLICE_MS) return undefined;
    const pauseMs = Math.min(this.#workedMs * this.pauseRatio, MAX_PAUSE_MS);
    this.#workedMs = 0;
    if (this.busy) this.#pause = this.#pauseFor(pauseMs);
    return this.#pause;
  }

  async #pauseFor(pauseMs: number): Promise<void> {
    await sleep(this.timers, pauseMs);
    this.#pause = undefined;
    this.#countedAtMs = this.clock.monotonicMs();
  }
}

import { WORK_SLICE_MS, computeRoundTripScale } from '../core/load/round-trip-scale.js';
import type { Clock } from '../io/ports/clock.js';
import { sleep, type Timers } from '../io/ports/timers.js';

/** The longest pause, even after a long piece of work on a slow disk. */
const MAX_PAUSE_MS = 500;

/**
 * Throttles background work with one peer, such as anti-entropy or hint delivery, so that client
 * requests come first. The task calls `pauseIfDue` before each piece of work. Once it has worked
 * for `WORK_SLICE_MS`, it pauses for a multiple of the time worked. A node without client requests
 * never pauses.
 *
 * Waiting for the network is not work, so the pacer also estimates the round-trip time to the peer.
 * The estimate is the fastest response so far.
 */
export class Pacer {
  #fastestResponseMs: number | undefined;
  /** The time worked since the last pause, counted up to `#countedAtMs`. */
  #workedMs = 0;
  #countedAtMs: number;
  /** The current pause, which all callers share. */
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
   * Records the response to a call that was sent at `sentAtMs`. The response time includes the
   * peer's disk. Pass the peer's ping time, if known, so that a slow disk is not mistaken for
   * network latency.
   */
  recordResponse(sentAtMs: number, pingMs = Infinity): void {
    this.recordRoundTrip(Math.min(this.clock.monotonicMs() - sentAtMs, pingMs));
  }

  recordRoundTrip(roundTripMs: number | undefined): void {
    if (roundTripMs !== undefined)
      this.#fastestResponseMs = Math.min(this.#fastestResponseMs ?? Infinity, roundTripMs);
  }

  resetRoundTrip(): void {
    this.#fastestResponseMs = undefined;
  }

  /** Call this when work resumes, so that the idle time before it does not count as work. */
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
    // A long gap since the previous call probably includes a wait for the peer, so one round trip
    // of the gap does not count as work.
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

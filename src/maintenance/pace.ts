import { SLICE_MS, wideningAt } from '../core/load/distance.js';
import type { Clock } from '../io/ports/clock.js';
import { sleep, type Timers } from '../io/ports/timers.js';

/** Longest rest, even after a long piece of work on a slow disk. */
const MAX_REST_MS = 500;

/**
 * Slows background work with one peer down while the node serves requests. Otherwise it runs at
 * full speed. The quickest answer of the peer counts as distance, which is neither work nor overload.
 */
export class Pace {
  #quickestMs: number | undefined;
  /** The work since the last rest, counted up to `#countedAtMs`. */
  #workedMs = 0;
  #countedAtMs: number;
  #rest: Promise<void> | undefined;

  /**
   * `isBusy`: whether the node has client requests to serve. `restShare`: length of a rest, as a
   * multiple of the work before it.
   */
  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
    private readonly isBusy: () => boolean,
    private readonly restShare: number,
  ) {
    this.#countedAtMs = clock.monotonicMs();
  }

  get busy(): boolean {
    return this.isBusy();
  }

  /** 0 until the peer has answered. */
  get roundTripMs(): number {
    return this.#quickestMs ?? 0;
  }

  /** By how much windows and pages must grow at this distance. */
  get widening(): number {
    return wideningAt(this.roundTripMs);
  }

  /**
   * Notes the answer to a call sent at `sentAtMs`. `pingMs` keeps a slow disk from counting as
   * distance.
   */
  answered(sentAtMs: number, pingMs = Infinity): void {
    this.pinged(Math.min(this.clock.monotonicMs() - sentAtMs, pingMs));
  }

  pinged(pingMs: number | undefined): void {
    if (pingMs !== undefined) this.#quickestMs = Math.min(this.#quickestMs ?? Infinity, pingMs);
  }

  forgetDistance(): void {
    this.#quickestMs = undefined;
  }

  /** Work starts after a time without any. */
  begin(): void {
    if (this.#rest === undefined) this.#countedAtMs = this.clock.monotonicMs();
  }

  /** Undefined if work may go on. Otherwise wait for the promise before the next piece. */
  rest(): Promise<void> | undefined {
    if (this.#rest !== undefined) return this.#rest;
    const nowMs = this.clock.monotonicMs();
    const stepMs = nowMs - this.#countedAtMs;
    this.#countedAtMs = nowMs;
    // A long step has waited for the peer.
    this.#workedMs += stepMs < SLICE_MS ? stepMs : Math.max(stepMs - this.roundTripMs, 0);
    if (this.#workedMs < SLICE_MS) return undefined;
    const restMs = Math.min(this.#workedMs * this.restShare, MAX_REST_MS);
    this.#workedMs = 0;
    if (this.busy) this.#rest = this.#restFor(restMs);
    return this.#rest;
  }

  async #restFor(restMs: number): Promise<void> {
    await sleep(this.timers, restMs);
    this.#rest = undefined;
    this.#countedAtMs = this.clock.monotonicMs();
  }
}

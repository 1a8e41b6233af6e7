import type { Clock } from '../io/ports/clock.js';

const RESOLVED = Promise.resolve();

/**
 * The clock for a node's metrics and spans. It gives monotonic readings, can share one reading
 * among many requests, and converts readings to wall time.
 */
export class Stopwatch {
  #sharedMs = 0;
  /** Whether `#sharedMs` may still be reused. A microtask resets this. */
  #isFresh = false;
  /** Wall time minus monotonic time. */
  #wallOffsetMs = 0;

  constructor(private readonly clock: Clock) {}

  nowMs(): number {
    return this.clock.monotonicMs();
  }

  /**
   * Returns a monotonic reading that is cached until the current callback ends. Reading the clock
   * costs more than everything else that is recorded about a request. The requests that one
   * callback handles arrive or leave in the same network message, so they can share a reading.
   */
  sharedMs(): number {
    if (!this.#isFresh) {
      this.#isFresh = true;
      this.#sharedMs = this.nowMs();
      void RESOLVED.then(this.#expire);
    }
    return this.#sharedMs;
  }

  /**
   * Converts a monotonic reading to wall time. The wall clock has only whole milliseconds, so the
   * offset is updated only when it changes by more than 2 ms. Otherwise, close readings could swap
   * their order.
   */
  toWallMs(readingMs: number): number {
    const offsetMs = this.clock.wallMs() - this.nowMs();
    if (Math.abs(offsetMs - this.#wallOffsetMs) > 2) this.#wallOffsetMs = offsetMs;
    return readingMs + this.#wallOffsetMs;
  }

  readonly #expire = (): void => {
    this.#isFresh = false;
  };
}

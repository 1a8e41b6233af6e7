/** The clocks of one machine. Each simulated node has its own, with skew, drift and jumps. */
export interface Clock {
  /** Whole milliseconds since 1970. May jump either way, so it is only for versions and expiry. */
  wallMs(): number;
  /** Milliseconds with fractions, from any origin. Never goes back: for deadlines and latencies. */
  monotonicMs(): number;
  /**
   * All nodes and clients read this very clock, as in a test store. They measure no offsets then: a
   * reading from before the clock was set would look like a wrong clock.
   */
  readonly isShared?: boolean;
}

// Taken now, so that the fake timers of an application's tests do not stop this clock.
const { Date, performance } = globalThis;

export const systemClock: Clock = {
  wallMs: () => Date.now(),
  monotonicMs: () => performance.now(),
};

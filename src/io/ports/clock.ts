/**
 * The clocks of one machine. Nodes and the SDK read time only through this interface, so that the
 * simulation can give each node its own clock, with skew, drift and jumps.
 */
export interface Clock {
  /**
   * Returns whole milliseconds since 1970. It may jump either way, so use it only for versions and
   * expiry.
   */
  wallMs(): number;
  /**
   * Returns fractional milliseconds since an arbitrary origin. It never goes backward, so use it
   * for deadlines and latencies.
   */
  monotonicMs(): number;
  /**
   * True if all nodes and clients share this one clock, as in a test store. They then skip
   * measuring clock offsets, because a reading from before a test set the clock would look like
   * clock skew.
   */
  readonly isShared?: boolean;
}

// Captured at load time, so that fake timers in an application's tests do not stop this clock.
const { Date, performance } = globalThis;

export const systemClock: Clock = {
  wallMs: () => Date.now(),
  monotonicMs: () => performance.now(),
};

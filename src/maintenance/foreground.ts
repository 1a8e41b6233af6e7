import type { Clock } from '../io/ports/clock.js';

/** The node counts as busy for this long after a request, because more will probably follow. */
const LINGER_MS = 100;

/**
 * Returns a function that reports whether the node is busy with client requests, so that background
 * work can slow down.
 *
 * `inFlight` returns the number of current requests. `started` returns any counter that grows with
 * each request, which reveals requests that began and ended between two checks.
 */
export function watchForeground(clock: Clock, underWay: () => number, begun: () => number) {
  let seen = begun();
  let lastMs = -Infinity;
  return (): boolean => {
    const nowMs = clock.monotonicMs();
    if (underWay() > 0 || begun() !== seen) lastMs = nowMs;
    seen = begun();
    return nowMs - lastMs < LINGER_MS;
  };
}

import type { Clock } from '../io/ports/clock.js';

/** The node counts as busy for this long after a request, because more will probably follow. */
const LINGER_MS = 100;

/**
 * Returns a function that reports whether the node is busy with client requests, so that background
 * work can slow down.
 *
 * `countInFlight` returns the number of current requests. `countStarted` returns any counter that
 * grows with each request, which reveals requests that began and ended between two checks.
 */
export function createBusyCheck(clock: Clock, inFlight: () => number, started: () => number) {
  let lastStarted = started();
  let lastActiveAtMs = -Infinity;
  return (): boolean => {
    const nowMs = clock.monotonicMs();
    if (inFlight() > 0 || started() !== lastStarted) lastActiveAtMs = nowMs;
    lastStarted = started();
    return nowMs - lastActiveAtMs < LINGER_MS;
  };
}

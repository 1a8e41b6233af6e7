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
export function createBusyCheck(
  clock: Clock,
  countInFlight: () => number,
  countStarted: () => number,
) {
  let lastStartedCount = countStarted();
  let lastActiveAtMs = -Infinity;
  return (): boolean => {
    const nowMs = clock.monotonicMs();
    if (countInFlight() > 0 || countStarted() !== lastStartedCount) lastActiveAtMs = nowMs;
    lastStartedCount = countStarted();
    return nowMs - lastActiveAtMs < LINGER_MS;
  };
}

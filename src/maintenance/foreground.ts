import type { Clock } from '../io/ports/clock.js';

/** The node counts as busy for this long after a request, because more will probably follow. */
const LINGER_MS = 100;

/**
 * Returns a check of whether the node has client requests to serve. Background work then slows down.
 * `underWay` counts the requests in flight, and `begun` all so far, in any unit that grows with them.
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

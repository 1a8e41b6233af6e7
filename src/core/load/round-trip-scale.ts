// Scales concurrency windows and page sizes with the round-trip time to a node, so that scans and
// background copying keep a distant node as busy as a nearby one.

/**
 * A window or page holds about this much work, so that other requests never wait long behind it.
 */
export const WORK_SLICE_MS = 10;
/** Bounds the extra memory that is used for a distant node. */
const MAX_SCALE_FACTOR = 16;

/**
 * Returns the factor by which to multiply a window or page size. A size that keeps a nearby node
 * busy leaves a distant one idle for most of each round trip. So the factor grows by one for each
 * slice of work that fits into the round trip.
 */
export function computeRoundTripScale(roundTripMs: number): number {
  return Math.min(1 + Math.floor(roundTripMs / WORK_SLICE_MS), MAX_SCALE_FACTOR);
}

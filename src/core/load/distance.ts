/** Windows and pages hold about this much work, so that requests need not wait long behind one. */
export const SLICE_MS = 10;
/** Bounds the memory that distance takes. */
const MAX_WIDENING = 16;

/**
 * A window or page that keeps a near node busy leaves a distant one idle for most of each round
 * trip. So it is multiplied by this: one more for each slice of work that fits into the round trip.
 */
export function wideningAt(roundTripMs: number): number {
  return Math.min(1 + Math.floor(roundTripMs / SLICE_MS), MAX_WIDENING);
}

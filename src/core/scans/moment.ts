import { changedOf, expiryOf, isExpiryTombstone } from '../records/record.js';

/** A replica lets go of a snapshot that nobody has asked for in this time. */
export const SNAPSHOT_IDLE_MS = 60_000;

/** Leaves time for the request to reach the replicas, however little drift is allowed. */
const LEAST_MARGIN_MS = 300;

/**
 * How far the moment of a new snapshot lies ahead, and how long after it a replica closes the
 * snapshot. Two healthy clocks differ by two drifts at most, and a stamp may be one more ahead.
 */
export function momentMarginMs(maxDriftMs: number): number {
  return Math.max(3 * maxDriftMs, LEAST_MARGIN_MS);
}

/**
 * Whether a record, or its head, was changed after the moment. The ballot does not count, because a
 * later CASPaxos round may only complete an earlier change. An expiry tombstone counts from the
 * expiry, because a snapshot before that needs the value.
 */
export function isAfter(head: Uint8Array, momentMs: number): boolean {
  if (isExpiryTombstone(head) && (expiryOf(head) as number) > momentMs) return true;
  return changedOf(head).wallMs > momentMs;
}

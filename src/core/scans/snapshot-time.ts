// Timing rules for cluster-wide snapshots, which backups read. A snapshot is the state of all keys
// as of one wall-clock millisecond, the *snapshot time*.

import { changedVersionOf, expiryOf, isExpiryTombstone } from '../records/record.js';

/** A replica releases a snapshot that has received no requests for this long. */
export const SNAPSHOT_IDLE_MS = 60_000;

/** Leaves time for the request to reach the replicas, however little clock drift is allowed. */
const MIN_MARGIN_MS = 300;

/**
 * Returns how far in the future a new snapshot's time is set. A replica waits equally long after
 * that time before it closes the snapshot. Two healthy clocks differ by at most twice `maxDriftMs`,
 * and a write's timestamp may be another `maxDriftMs` ahead.
 */
export function snapshotMarginMs(maxDriftMs: number): number {
  return Math.max(3 * maxDriftMs, MIN_MARGIN_MS);
}

/**
 * Whether a record's value changed after the snapshot time. Takes a record or its extended header.
 *
 * This uses the version of the last change rather than the record's own version. A Paxos round
 * rewrites the record with a new version even if it only completes an earlier change. A tombstone
 * that replaced an expired value counts as a change at the expiry time, because a snapshot from
 * before that time needs the value.
 */
export function isChangedAfter(extendedHeader: Uint8Array, timeMs: number): boolean {
  if (isExpiryTombstone(extendedHeader) && (expiryOf(extendedHeader) as number) > timeMs)
    return true;
  return changedVersionOf(extendedHeader).wallMs > timeMs;
}

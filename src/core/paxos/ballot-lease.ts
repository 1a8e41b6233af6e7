// Ballot leases let a coordinator that repeatedly writes a key skip the Paxos prepare phase, like a
// Multi-Paxos leader. Replicas use these functions to reject other writers' ballots during a lease.
// A ballot is a version: a timestamp plus the id of its *writer*, the process that issued it.

import { maxVersionAt } from '../clocks/hlc.js';
import { isLeased, isPlainRecord, VERSION_OFFSET } from '../records/record.js';
import { compareBytesAt, encodeVersion, readWallMs, VERSION_BYTES } from '../records/version.js';

/** Each lease ends at the next multiple of this many milliseconds. */
export const LEASE_MS = 128;

/** The offset of the writer id in a version. */
const WRITER_OFFSET = 8;
const WRITER_BYTES = VERSION_BYTES - WRITER_OFFSET;

// A CASPaxos round needs two round trips to a majority: prepare, then accept.
//
// A record that is proposed at ballot b may be marked as leased. A replica that stores it also
// promises the next ballots exclusively to the writer of b: all ballots after b and before the next
// multiple of LEASE_MS. So once a majority has accepted b, its writer may send an accept at a
// ballot b2 in that interval without a prepare. This is as safe as if that majority had promised b2
// and reported the record of b:
//
// - No other writer can get a record chosen between b and b2. It would need a replica of that
//   majority. Each of them holds b, or a later record of the same writer with the same lease, and
//   rejects the ballots of others.
// - The writer cannot overlook a record of its own between b and b2. It runs one round per key at a
//   time, and builds on what a majority accepted last. If it does not know whether a ballot was
//   accepted, it prepares again.
// - No two processes share a writer id, because it is generated at every start. The node's clock
//   issues b2, so no ballot is used twice. Plain (non-Paxos) writes that the node stamps for its
//   clients have the same writer id, so replicas reject all plain writes in the interval as well.
// - A replica may forget a lease, or lose it with a corrupt record. It then learns of the lease
//   from other replicas, like any other promise, before it votes again
//   (maintenance/bootstrap/rebuild.ts, maintenance/record-repair.ts).
//
// A lease covers ballots, not time. So it is safe with any clocks, and nobody waits for it to end:
// another coordinator simply prepares a ballot above the lease, which preempts b2.
//
// Ballots must not run ahead of the clocks. So a record is leased only if the same writer proposed
// the previous one, and only if its ballot is not ahead of the writer's clock.
//
// Tombstone GC may drop a record together with its promise. So a delete is never leased, and an
// expiring record only if it expires after the last ballot of the lease. A GC horizon that drops
// such a record is above all of those ballots, and rejects them itself. This does not depend on any
// clock: an expired record keeps its promise until a horizon has passed its expiry
// (records/horizon.ts).
//
// "Paxos Made Simple" (Lamport 2001) calls such a writer a distinguished proposer. CASPaxos
// (Rystsov, arXiv 1802.07000, 2.2.1) instead piggybacks the next prepare on an accept. That
// requires knowing the next ballot in advance, but ours must be above the id of a request that has
// not arrived yet.

/**
 * Whether a replica must reject `record`, because the lease on its `stored` record promises that
 * version to another writer. Takes records or headers.
 */
export function leaseRefuses(stored: Uint8Array, record: Uint8Array): boolean {
  if (!isLeased(stored) || readWallMs(record, VERSION_OFFSET) >= leasedUntilMs(stored))
    return false;
  return isPlainRecord(record) || !isSameWriter(stored, record, VERSION_OFFSET);
}

/** Like {@link leaseRefuses}, but for an encoded ballot of 16 bytes. */
export function leaseRefusesBallot(stored: Uint8Array, ballot: Uint8Array): boolean {
  return (
    isLeased(stored) &&
    readWallMs(ballot, 0) < leasedUntilMs(stored) &&
    !isSameWriter(stored, ballot, 0)
  );
}

/** Returns the wall time of the first version that the lease does not cover. */
export function leasedUntilMs(stored: Uint8Array): number {
  return (Math.floor(readWallMs(stored, VERSION_OFFSET) / LEASE_MS) + 1) * LEASE_MS;
}

/** Returns the last version that the lease covers, encoded as 16 bytes. */
export function encodeLastLeasedBallot(stored: Uint8Array): Uint8Array {
  return encodeVersion(maxVersionAt(leasedUntilMs(stored) - 1));
}

function isSameWriter(stored: Uint8Array, other: Uint8Array, versionOffset: number): boolean {
  const writerOffset = VERSION_OFFSET + WRITER_OFFSET;
  return (
    compareBytesAt(stored, writerOffset, other, versionOffset + WRITER_OFFSET, WRITER_BYTES) === 0
  );
}

// A ballot lease reserves a range of a key's Paxos ballots for one coordinator, which can then
// write the key repeatedly without the prepare phase, like a Multi-Paxos leader. Replicas use these
// functions to reject other coordinators' ballots in that range.
//
// A ballot is a version, whose writer id names the process that issued it, its *writer*. A
// coordinator takes a lease by setting the `leased` flag on a record that it proposes. The lease
// runs from that record's ballot to the next multiple of LEASE_MS. For example, n1 gets a leased
// record accepted with ballot timestamp 1000. n1 may then skip the prepare phase for ballots below
// 1024, and replicas reject n2's ballot at 1010.
//
// A replica compares only these timestamps, and never consults its clock. So a lease is safe with
// any clocks, and nobody waits for it to expire: another coordinator can immediately prepare a
// ballot with timestamp 1024, which preempts the lease holder.

import { maxVersionAt } from '../clocks/hlc.js';
import { isLeased, isPlainRecord, VERSION_OFFSET } from '../records/record.js';
import { compareBytesAt, encodeVersion, readWallMs, VERSION_BYTES } from '../records/version.js';

/** A lease reserves the ballots whose timestamps are below the next multiple of this number. */
export const LEASE_MS = 128;

/** The offset of the writer id in a version. */
const WRITER_OFFSET = 8;
const WRITER_BYTES = VERSION_BYTES - WRITER_OFFSET;

// Why skipping the prepare is safe:
//
// A replica that stores a leased record with ballot b also promises the reserved ballots to the
// writer of b. Once a majority has accepted b, that writer may send an accept at a reserved ballot
// b2. This is as safe as if the majority had promised b2 and reported the record of b:
//
// - No other writer can get a record chosen between b and b2, because it would need a vote from
//   that majority. Every replica of the majority holds the lease, and rejects other writers.
// - The writer cannot overlook a record of its own between b and b2. It runs one round per key at a
//   time, and builds on what a majority accepted last. If it does not know whether a ballot was
//   accepted, it prepares again.
// - No ballot is used twice. Each process generates a new writer id when it starts, and its clock
//   never repeats a version.
// - No plain write can land between b and b2. The lease holder's own plain writes have its writer
//   id too, so replicas reject all plain writes in the range, from any writer.
// - A replica may lose a lease with its data or with a corrupt record. It then fetches the lease
//   from the other replicas before it votes again, like any other promise
//   (maintenance/bootstrap/rebuild.ts, maintenance/record-repair.ts).
//
// A coordinator sets the `leased` flag only if all of these hold (linear-decision.ts):
//
// - The same coordinator proposed the previous record.
// - The ballot is not ahead of the coordinator's clock. Each preemption makes ballots jump ahead,
//   so without this rule they could run away from real time.
// - The record is not a delete, and does not expire within the reserved range. Garbage collection
//   would drop such a record, and the lease with it.
//
// A record that expires after the range is safe, whatever the clocks say. Garbage collection drops
// it only once the horizon has passed the expiry. The horizon is then above the whole range, and
// replicas reject all ballots up to the horizon.
//
// "Paxos Made Simple" (Lamport 2001) calls the lease holder a distinguished proposer. CASPaxos
// (Rystsov, arXiv 1802.07000, 2.2.1) instead piggybacks the next prepare on an accept, which
// requires choosing the next ballot in advance. That is impossible here. A ballot must be above its
// request's id, which is also a version, and the next request's id is not known yet.

/**
 * Whether a replica must reject the incoming `record`, because its version is in the range that the
 * replica's `stored` record reserves, and it is a plain write or comes from another writer. Each
 * argument may be a whole record or just its header (checksum, flags and version).
 */
export function leaseRefuses(stored: Uint8Array, record: Uint8Array): boolean {
  if (!isLeased(stored) || readWallMs(record, VERSION_OFFSET) >= leasedUntilMs(stored))
    return false;
  return isPlainRecord(record) || !isSameWriter(stored, record, VERSION_OFFSET);
}

/** Like {@link leaseRefuses}, but for a bare ballot: an encoded version, starting at offset 0. */
export function leaseRefusesBallot(stored: Uint8Array, ballot: Uint8Array): boolean {
  return (
    isLeased(stored) &&
    readWallMs(ballot, 0) < leasedUntilMs(stored) &&
    !isSameWriter(stored, ballot, 0)
  );
}

/**
 * Returns the lowest ballot timestamp that the lease does not reserve: 1024 in the example above.
 */
export function leasedUntilMs(stored: Uint8Array): number {
  return (Math.floor(readWallMs(stored, VERSION_OFFSET) / LEASE_MS) + 1) * LEASE_MS;
}

/** Returns the last version that the lease reserves, encoded as 16 bytes. */
export function encodeLastLeasedBallot(stored: Uint8Array): Uint8Array {
  return encodeVersion(maxVersionAt(leasedUntilMs(stored) - 1));
}

/** Whether `stored` has the same writer id as the version at `otherVersionOffset` in `other`. */
function isSameWriter(stored: Uint8Array, other: Uint8Array, otherVersionOffset: number): boolean {
  const writerOffset = VERSION_OFFSET + WRITER_OFFSET;
  return (
    compareBytesAt(
      stored,
      writerOffset,
      other,
      otherVersionOffset + WRITER_OFFSET,
      WRITER_BYTES,
    ) === 0
  );
}

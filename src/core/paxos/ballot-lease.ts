// A ballot lease reserves a range of a key's Paxos ballots for one coordinator, which can then
// write the key repeatedly without the prepare phase, like a Multi-Paxos leader. Replicas use these
// functions to reject other coordinators' ballots in that range.
//
// A ballot is a *version*: a wall-clock timestamp, a counter, and the id of the *writer* (the
// process that issued it). Ballots sort by timestamp first, so a range of ballots is expressed in
// milliseconds. For example, a leased record whose ballot has timestamp 1000 reserves all higher
// ballots with timestamps below 1024, the next multiple of LEASE_MS.
//
// A replica compares only these timestamps, and never consults its clock. So a lease is safe with
// any clocks, and nobody waits for it to expire: another coordinator can immediately prepare a
// ballot with timestamp 1024, which preempts the lease holder.

import { maxVersionAt } from '../clocks/hlc.js';
import { isLeased, isPlainRecord, VERSION_OFFSET } from '../records/record.js';
import { compareBytesAt, encodeVersion, readWallMs, VERSION_BYTES } from '../records/version.js';

/** A lease covers the ballots whose timestamps are below the next multiple of this number. */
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
// - No other writer can get a record chosen between b and b2. It would need a replica of that
//   majority. Each of them holds b, or a later record of the same writer with the same lease, and
//   rejects the ballots of others.
// - The writer cannot overlook a record of its own between b and b2. It runs one round per key at a
//   time, and builds on what a majority accepted last. If it does not know whether a ballot was
//   accepted, it prepares again.
// - No ballot is used twice: each process generates a new writer id when it starts, and its clock
//   never repeats a version. That clock also issues versions for *plain* (non-Paxos) writes, which
//   therefore have the same writer id. So replicas reject all plain writes in the range as well.
// - A replica that forgets a lease, or loses it with a corrupt record, fetches it from the other
//   replicas before it votes again, like any other promise (maintenance/bootstrap/rebuild.ts,
//   maintenance/record-repair.ts).
//
// When a coordinator marks a record as leased (linear-decision.ts):
//
// - It must also have proposed the previous record, and its ballot must not be ahead of its clock.
//   Preempting a lease makes ballots jump ahead, and they must not run away from real time.
// - The record must not be a delete, or expire within the reserved range. Garbage collection drops
//   such records, and would drop the lease with them. A record that expires later is safe. It is
//   dropped only once the *GC horizon*, the version up to which replicas have agreed to collect
//   garbage, has passed its expiry. Replicas reject all ballots up to that horizon, which by then
//   includes the whole range. This does not depend on any clock either.
//
// "Paxos Made Simple" (Lamport 2001) calls the lease holder a distinguished proposer. CASPaxos
// (Rystsov, arXiv 1802.07000, 2.2.1) instead piggybacks the next prepare on an accept, which
// requires choosing the next ballot in advance. That is impossible here: each request has an id
// that is itself a version, and its ballot must be above that id, which is unknown until it
// arrives.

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

/** Returns the lowest ballot timestamp that the lease does not cover: 1024 in the example above. */
export function leasedUntilMs(stored: Uint8Array): number {
  return (Math.floor(readWallMs(stored, VERSION_OFFSET) / LEASE_MS) + 1) * LEASE_MS;
}

/** Returns the last version that the lease covers, encoded as 16 bytes. */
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

// Decides a key of a snapshot whose replicas differ. The newest record may hold a change that
// reached only a minority and was never chosen, such as a compare-and-set that then failed. So each
// replica votes for the last change that it knows of, and the value is the one that a majority votes
// for. replica/snapshots/README.md explains why.

import { NO_BYTES } from '../bytes.js';
import { withoutSum } from '../paxos/addition.js';
import {
  changedVersionOf,
  compareRecords,
  encodeRecord,
  isPlainRecord,
  isTombstone,
  versionOf,
} from '../records/record.js';
import { compareVersions, ZERO_VERSION, type Version } from '../records/version.js';

/** A replica's record, a bare vote, or undefined if the key is absent there. */
export type SnapshotVote = Uint8Array | undefined;

/**
 * Encodes a vote for a change whose value the replica lacks. It has the form of a record at version
 * zero, which no stored record has. A vote for the change zero is an abstention.
 */
export function encodeBareVote(key: Uint8Array, changed: Version): Uint8Array {
  return encodeRecord(key, { version: ZERO_VERSION, changed, tombstone: true, value: NO_BYTES });
}

export function isBareVote(header: Uint8Array): boolean {
  return !isPlainRecord(header) && compareVersions(versionOf(header), ZERO_VERSION) === 0;
}

/**
 * Returns the key's record in the snapshot, undefined if it has no value, or 'undecided' if these
 * votes are not enough.
 */
export function countSnapshotVotes(
  votes: readonly SnapshotVote[],
  quorum: number,
): Uint8Array | undefined | 'undecided' {
  const held = votes.filter((vote) => vote === undefined || !isBareVote(vote));
  const records = held.filter((vote) => vote !== undefined).sort((a, b) => compareRecords(b, a));
  // A plain write needs no majority to take effect.
  if (held.length >= quorum && records[0] && isPlainRecord(records[0])) return records[0];
  const chosen = records.find(
    (record) => votes.filter((vote) => isVoteFor(vote, record)).length >= quorum,
  );
  if (chosen !== undefined) return chosen;
  const withoutValue = held.filter((vote) => vote === undefined || isTombstone(vote));
  return withoutValue.length >= quorum ? undefined : 'undecided';
}

function isVoteFor(vote: SnapshotVote, record: Uint8Array): boolean {
  if (vote === undefined) return false;
  const [voted, changed] = [changedVersionOf(vote), changedVersionOf(record)];
  if (isBareVote(vote) && compareVersions(voted, ZERO_VERSION) === 0) return false;
  // A deduplication table lists a counter's addition without its writer id.
  return compareVersions(voted, changed) === 0 || compareVersions(voted, withoutSum(changed)) === 0;
}

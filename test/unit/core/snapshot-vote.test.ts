import { expect, test } from 'vitest';
import { withoutSum } from '../../../src/core/paxos/addition.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { countSnapshotVotes, encodeBareVote } from '../../../src/core/scans/snapshot-vote.js';

const KEY = Buffer.from('k');

function at(wallMs: number): Version {
  return { wallMs, logical: 0, writerHi: 1, writerLo: 1 };
}

function plain(wallMs: number): Uint8Array {
  return encodeRecord(KEY, { version: at(wallMs), tombstone: false, value: Buffer.from('v') });
}

/** The record of a round with the ballot `ballotMs`, whose value last changed at `changedMs`. */
function round(changedMs: number, ballotMs = changedMs, tombstone = false): Uint8Array {
  const fields = { version: at(ballotMs), changed: at(changedMs), tombstone };
  const dedupTable = encodeDedupTable(ZERO_VERSION);
  return encodeRecord(KEY, { ...fields, dedupTable, value: Buffer.from('v') });
}

const ABSTAINS = encodeBareVote(KEY, ZERO_VERSION);

test.each([
  ['a change that a majority holds', [round(2), round(1), round(2, 3)], round(2, 3)],
  ['an older change if only a minority has the newest', [round(2), round(1), round(1)], round(1)],
  ['a change that others know of', [round(2), encodeBareVote(KEY, at(2))], round(2)],
  ['an addition that others know of', [round(2), encodeBareVote(KEY, withoutSum(at(2)))], round(2)],
  ['the newest record if it is a plain write', [plain(2), round(1)], plain(2)],
  ['a plain write that a round has stored again', [plain(1), round(1, 2)], round(1, 2)],
  ['no value if a majority has none', [round(2), undefined, round(0, 1, true)], undefined],
  ['nothing if two replicas differ', [round(2), round(1)], 'undecided'],
  [
    'nothing if the voters lack the value',
    [encodeBareVote(KEY, at(2)), encodeBareVote(KEY, at(2)), plain(1)],
    'undecided',
  ],
  ['nothing with an abstention and one vote', [ABSTAINS, round(0, 1, true)], 'undecided'],
])('of three replicas, the votes choose %s', (_, votes, expected) => {
  expect(countSnapshotVotes(votes, /* quorum */ 2)).toEqual(expected);
});

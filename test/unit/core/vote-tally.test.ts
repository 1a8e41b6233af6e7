// A replica has `voted` for a stage, has `refused` it, or has `withdrawn` its vote. Its answer is
// `unknown` if the call failed, and a replica that is `unasked` counts as refusing.
//
// The verdict `unanimous` commits the transaction, and `majority` lets a Paxos round commit it.
// `refused` means that no majority can vote. `undecided` means that unknown or withdrawn votes may
// still form a majority.

import { expect, test } from 'vitest';
import { firstSlots } from '../../../src/core/quorums/slots.js';
import { VoteTally } from '../../../src/core/transactions/stages/vote-tally.js';
import { expectFailedAssertion } from '../../support/assertions.js';

type Answer = 'voted' | 'refused' | 'unknown' | 'withdrawn' | 'pending' | 'unasked';

/** Builds a tally from one word per replica. The quorum is a majority of the words. */
function tallyOf(answers: string): VoteTally {
  const list = answers.split(' ') as Answer[];
  const tally = new VoteTally(firstSlots(list.length), (list.length >> 1) + 1);
  for (const [slot, answer] of list.entries()) {
    if (answer === 'unasked') continue;
    tally.recordSent(slot);
    if (answer === 'pending') continue;
    tally.recordAnswer(slot, answer === 'withdrawn' ? 'voted' : answer);
    if (answer === 'withdrawn') tally.recordWithdrawal(slot);
  }
  return tally;
}

test.each([
  // An undefined verdict means that the coordinator must wait for the pending replicas.
  ['voted voted voted', 'unanimous'],
  ['voted voted pending', undefined],
  ['voted voted refused', 'majority'],
  ['voted voted unasked', 'majority'],
  ['voted voted unknown', 'majority'],
  ['withdrawn voted voted', 'majority'],
  ['voted refused pending', undefined],
  ['voted refused unasked', 'refused'],
  ['pending refused refused', 'refused'],
  ['voted refused unknown', 'undecided'],
  ['withdrawn voted refused', 'undecided'],
  ['voted voted voted refused pending', 'majority'],
  ['voted voted refused refused pending', undefined],
])('the votes "%s" have the verdict %s', (answers, verdict) => {
  expect(tallyOf(answers).verdict).toBe(verdict);
});

test('a round can decide once a majority has voted or refused', () => {
  // A replica that has withdrawn its vote still counts as having voted.
  const answers = ['withdrawn refused pending', 'voted unknown pending', 'voted unasked pending'];
  expect(answers.map((each) => tallyOf(each).canDecide)).toEqual([true, false, false]);
});

test('a second answer from the same replica fails an assertion', () => {
  expectFailedAssertion(() => tallyOf('voted pending pending').recordAnswer(0, 'voted'), 'twice');
});

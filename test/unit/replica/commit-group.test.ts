import { expect, test } from 'vitest';
import type { KeyHash } from '../../../src/core/cluster/key-groups.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { CommitGroup } from '../../../src/replica/commit/commit-group.js';
import { applyCall, bytes, recordOf } from './fixtures.js';

test('keys with the same hash are told apart', () => {
  const names = ['a', 'b', 'ab', 'a', 'b', 'ab'];
  const round = new CommitGroup(names.length, {
    horizons: new HorizonTable(),
    promises: new PromisedBallots(false),
  });
  const calls = names.map((name, at) => ({
    ...applyCall(bytes(name), recordOf(bytes(name), at)),
    keyHash: 0xffff_fff0 as KeyHash,
  }));
  const first = calls.map((call, slot) => round.add(call, slot) !== undefined);
  expect(first).toEqual([true, true, true, false, false, false]);
  const winners = round.decide();
  expect(winners.map((held) => Buffer.from(held.key).toString())).toEqual(['a', 'b', 'ab']);
  expect(round.respond()).toEqual({ applied: 3, kept: 3 });
  const kinds = calls.map((call) => call.answers[0]?.kind);
  expect(kinds.join(' ')).toBe('kept kept kept applied applied applied');
});

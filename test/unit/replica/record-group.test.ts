import { expect, test } from 'vitest';
import type { KeyHash } from '../../../src/core/cluster/key-groups.js';
import { RecordGroup } from '../../../src/replica/commit/record-group.js';
import { applyCall, bytes, recordOf } from './fixtures.js';
import { emptyWriteRules } from './commit-fixtures.js';

test('keys with the same hash are told apart', () => {
  const names = ['a', 'b', 'ab', 'a', 'b', 'ab'];
  const round = new RecordGroup(names.length, emptyWriteRules());
  const calls = names.map((name, at) => ({
    ...applyCall(bytes(name), recordOf(bytes(name), at)),
    keyHash: 0xffff_fff0 as KeyHash,
  }));
  for (const [slot, call] of calls.entries()) round.add(call, slot);
  expect(round.keys.map(({ key }) => key)).toEqual(['a', 'b', 'ab'].map((name) => bytes(name)));
  expect(round.decide()).toEqual(round.keys);
  expect(round.respond()).toEqual({ applied: 3, kept: 3 });
  const kinds = calls.map((call) => call.answers[0]?.kind);
  expect(kinds.join(' ')).toBe('kept kept kept applied applied applied');
});

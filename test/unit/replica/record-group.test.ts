import { expect, test } from 'vitest';
import type { KeyHash } from '../../../src/core/cluster/key-groups.js';
import { RecordGroup } from '../../../src/replica/commit/record-group.js';
import { applyCall, bytes, recordOf } from './fixtures.js';
import { emptyWriteRules } from './commit-fixtures.js';

test('a group tells apart keys that have the same hash, and applies the newest write of each', () => {
  const names = ['a', 'b', 'ab', 'a', 'b', 'ab'];
  const group = new RecordGroup(names.length, emptyWriteRules());
  const calls = names.map((name, at) => ({
    ...applyCall(bytes(name), recordOf(bytes(name), at)),
    keyHash: 0xffff_fff0 as KeyHash,
  }));
  for (const [slot, call] of calls.entries()) group.add(call, slot);
  expect(group.keys.map(({ key }) => key)).toEqual(['a', 'b', 'ab'].map((name) => bytes(name)));
  expect(group.decide()).toEqual(group.keys);
  expect(group.respond()).toEqual({ applied: 3, kept: 3 });
  const kinds = calls.map((call) => call.answers[0]?.kind);
  expect(kinds.join(' ')).toBe('kept kept kept applied applied applied');
});

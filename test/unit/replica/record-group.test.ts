// A `RecordGroup` holds the writes of one commit. A write is `applied`, or `kept` out by a newer
// one.

import { expect, test } from 'vitest';
import type { KeyHash } from '../../../src/core/cluster/key-groups.js';
import { RecordGroup } from '../../../src/replica/commit/record-group.js';
import { applyCall, bytes, recordOf } from './fixtures.js';
import { emptyWriteRules } from './commit-fixtures.js';

test('a group tells apart keys that have the same hash, and applies the newest write of each', () => {
  const names = ['a', 'b', 'ab', 'a', 'b', 'ab'];
  const group = new RecordGroup(names.length, emptyWriteRules());
  // Each write is newer than those before it, and all get the same, arbitrary hash.
  const calls = names.map((name, at) => ({
    ...applyCall(bytes(name), recordOf(bytes(name), at)),
    keyHash: 0xffff_fff0 as KeyHash,
  }));
  for (const [slot, call] of calls.entries()) group.add(call, slot);
  expect(group.keys.map(({ key }) => key)).toEqual(['a', 'b', 'ab'].map((name) => bytes(name)));
  // `decide` returns the keys that get a new record.
  expect(group.decide()).toEqual(group.keys);
  expect(group.respond()).toEqual({ applied: 3, kept: 3 });
  const kinds = calls.map((call) => call.answers[0]?.kind);
  expect(kinds.join(' ')).toBe('kept kept kept applied applied applied');
});

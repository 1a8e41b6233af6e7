// A coordinator caches, for each key, the record that its last Paxos round chose. `take` removes
// and returns a key's record, and `peek` only returns it.

import { expect, test } from 'vitest';
import { ChosenRecords } from '../../../src/coordinator/paxos/chosen-records.js';
import { bytes } from './fixture.js';

const KEY_BYTES = 4_096;
const MAX_BYTES = 16 * 1024 * 1024;
/** The cache stores these two numbers with each record. They do not affect eviction. */
const INCARNATIONS_VERSION = 1;
const PLACEMENT_VERSION = 1;
/** The limit on the number of keys, however small their records are. */
const MAX_KEYS = 16_384;

test('the cache of chosen records is limited in bytes and in keys, and drops the oldest first', () => {
  const chosen = new ChosenRecords(MAX_BYTES);
  const record = bytes('small');
  // About 24 MiB of keys, which exceeds the limit in bytes.
  const keys = Array.from({ length: 6_000 }, (_, i) => `${i}`.padEnd(KEY_BYTES, '.'));
  for (const key of keys) chosen.put(key, record, INCARNATIONS_VERSION, PLACEMENT_VERSION);
  const kept = keys.map((key) => chosen.take(key) !== undefined);
  const count = kept.filter((is) => is).length;
  expect(count).toBe(Math.floor(MAX_BYTES / (KEY_BYTES + record.length)));
  expect(kept.lastIndexOf(false)).toBe(keys.length - count - 1);

  const short = Array.from({ length: 20_000 }, (_, i) => `${i}`);
  for (const key of short) chosen.put(key, record, INCARNATIONS_VERSION, PLACEMENT_VERSION);
  expect(short.filter((key) => chosen.take(key) !== undefined)).toEqual(short.slice(-MAX_KEYS));
});

test('a record that is larger than the cache evicts only the earlier record of its key', () => {
  const chosen = new ChosenRecords(/* maxBytes */ 100);
  for (const key of ['a', 'b'])
    chosen.put(key, bytes('small'), INCARNATIONS_VERSION, PLACEMENT_VERSION);
  chosen.put('b', new Uint8Array(100), INCARNATIONS_VERSION, PLACEMENT_VERSION);
  expect(['a', 'b'].map((key) => chosen.peek(key)?.length)).toEqual(['small'.length, undefined]);
});

// The record cache is a ring buffer in which new records overwrite the oldest. `find` takes a
// record's header and returns its position, and `get` returns the record at a position. The last
// argument of `add` and `replace` is the number of keys in the store: the ring starts at no more
// than 8 MiB, and grows toward the size in its constructor only if it cannot hold a record per key.

import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { NOT_CACHED, RecordRing } from '../../../src/replica/cache/record-ring.js';
import { bytes, recordOf } from './fixtures.js';

const MIB = 1024 * 1024;
const recordAt = (atMs: number, valueBytes: number) =>
  recordOf(bytes('k'), atMs, 'v'.repeat(valueBytes));

test('a cached record stays unchanged until it is evicted, and the newest is found by its header', () => {
  const lengths = fc.array(fc.integer({ min: 0, max: 60 }), { maxLength: 60 });
  fc.assert(
    fc.property(lengths, (valueLengths) => {
      const ring = new RecordRing(300);
      const added: { readonly place: number; readonly record: Uint8Array }[] = [];
      for (const [i, length] of valueLengths.entries()) {
        const record = recordAt(i, length);
        expect(ring.find(record)).toBe(NOT_CACHED);
        ring.add(record, 1);
        const place = ring.find(record);
        expect(ring.get(place)).toBeDefined();
        added.push({ place, record });
        for (const one of added) {
          expect([one.place, NOT_CACHED]).toContain(ring.find(one.record));
          expect(Buffer.compare(ring.get(one.place) ?? one.record, one.record)).toBe(0);
        }
      }
    }),
    { seed: 6, numRuns: 100 },
  );
});

test('a header finds its own record or none, however records replace each other', () => {
  const writes = fc.array(fc.tuple(fc.nat(3), fc.nat(60)), { maxLength: 80 });
  fc.assert(
    fc.property(writes, (steps) => {
      const ring = new RecordRing(600);
      const latest = new Map<number, Uint8Array>();
      const all: Uint8Array[] = [];
      for (const [i, [key, length]] of steps.entries()) {
        const [earlier, record] = [latest.get(key), recordAt(i, length)];
        if (!earlier || !ring.replace(earlier, record, 4)) ring.add(record, 4);
        latest.set(key, record);
        all.push(record);
        expect(ring.find(record)).not.toBe(NOT_CACHED);
        for (const one of all) expect(Buffer.compare(ring.get(ring.find(one)) ?? one, one)).toBe(0);
      }
    }),
    { seed: 7, numRuns: 100 },
  );
});

test('a key that is written again and again pushes no other record out', () => {
  const ring = new RecordRing(2 ** 12);
  const other = recordAt(0, 50);
  for (const record of [other, recordAt(1, 50)]) ring.add(record, 2);
  for (let i = 1; i < 1_000; i++)
    expect(ring.replace(recordAt(i, 50), recordAt(i + 1, 50), 2)).toBe(true);
  expect(ring.find(other)).not.toBe(NOT_CACHED);
});

test('an empty ring returns nothing, and a record that is too long is not kept', () => {
  const ring = new RecordRing(2 ** 16);
  expect(ring.get(NOT_CACHED)).toBeUndefined();
  // With their headers of 25 bytes, these records have 4,096 and 4,097 bytes.
  const [longest, tooLong] = [recordAt(1, 4_071), recordAt(2, 4_072)];
  for (const record of [longest, tooLong]) ring.add(record, 2);
  expect(ring.find(tooLong)).toBe(NOT_CACHED);
  expect(ring.get(ring.find(longest))).toHaveLength(4_096);
});

test.each([
  ['stays small for few keys', 10, false],
  ['grows for many keys', 5_000, true],
])('the ring %s', (_, keys, grows) => {
  const ring = new RecordRing(64 * MIB);
  // 20 MB of records: more than the initial ring, and less than its maximum.
  const records = Array.from({ length: 5_000 }, (__, i) => recordAt(i, 4_000));
  ring.add(records[0] as Uint8Array, keys);
  const firstPlace = ring.find(records[0] as Uint8Array);
  for (const record of [...records, ...records]) ring.add(record, keys);
  expect(records.every((record) => ring.find(record) !== NOT_CACHED)).toBe(grows);
  // In both cases, the first position is no longer valid.
  expect(ring.get(firstPlace)).toBeUndefined();
});

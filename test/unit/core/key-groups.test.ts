// The second argument of `hashKey` and `findRangePartition` says whether the cluster has key
// groups. A partition is the top 8 bits of a 32-bit hash, hence `>>> 24`.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { computeClusterId, hasKeyGroups } from '../../../src/core/cluster/cluster-id.js';
import { findGroup, findRangePartition, hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hash32 } from '../../../src/core/records/hash.js';
import { reservedKey } from '../../../src/core/reserved-keys.js';
import { isInRange } from '../../../src/core/scans/key-range.js';

const SEEDED = { seed: 1, numRuns: 2_000 };
const texts = fc.string({ unit: fc.constantFrom(...'a{}~é'.split('')), maxLength: 6 });
const keys = texts.map((text) => Buffer.from(text));
const partitionWithGroups = (key: string) => partitionOf(hashKey(Buffer.from(key), true));

test.each([
  ['user/{42}/cart', '42'],
  ['{a}{b}', 'a'],
  ['{{a}}', '{a'],
  ['}{a}', 'a'],
  ['{}{a}', undefined],
  ['user/{42', undefined],
  ['user/42}', undefined],
])('the group of %s is %s', (key, group) => {
  expect(findGroup(Buffer.from(key))).toEqual(group && Buffer.from(group));
});

test('a reserved key is in no group', () => {
  expect(findGroup(reservedKey('{a}'))).toBeUndefined();
});

test('without key groups, braces do not affect the hash or the partition', () => {
  fc.assert(
    fc.property(keys, (key) => {
      expect(hashKey(key, false)).toBe(hash32(key));
      expect(partitionOf(hashKey(key, false))).toBe(hash32(key) >>> 24);
    }),
    SEEDED,
  );
});

test('a key is in the partition of its group, and keeps its own hash in the low bits', () => {
  fc.assert(
    fc.property(texts, (text) => {
      const [key, group] = [Buffer.from(text), /^[^{]*\{([^}]+)\}/.exec(text)?.[1]];
      expect(partitionWithGroups(text)).toBe(hash32(Buffer.from(group ?? text)) >>> 24);
      // `>>> 0` keeps the low 32 bits. The bits above them adjust the partition for the group.
      expect(hashKey(key, true) >>> 0).toBe(hash32(key));
    }),
    SEEDED,
  );
});

test("a group's name is hashed like a key, whatever its length and offset", () => {
  // The hash reads 16 bytes at a time, so these lengths and offsets cross several such boundaries.
  for (let length = 1; length < 70; length++) {
    const name = '0123456789'.repeat(7).slice(0, length);
    const key = `${'x'.repeat(length % 19)}{${name}}/rest`;
    expect(partitionWithGroups(key)).toBe(hash32(Buffer.from(name)) >>> 24);
  }
});

test.each([
  // `0` is the character after `/`, and `~` the one after `}`. An empty `lt` means no upper bound.
  { gte: 'user/{42}/', lt: 'user/{42}0', isWithin: true },
  { gte: 'user/{42}', lt: 'user/{42~', isWithin: true },
  { gte: 'user/{42}', lt: 'user/{42~\0', isWithin: false },
  { gte: 'user/{42}', lt: 'user/{43}', isWithin: false },
  { gte: 'user/{42}', lt: '', isWithin: false },
  { gte: 'user/{42', lt: 'user/{43', isWithin: false },
])('the range from $gte to $lt is within one key group: $isWithin', ({ gte, lt, isWithin }) => {
  const range = { gte: Buffer.from(gte), lt: Buffer.from(lt) };
  expect(findRangePartition(range, true)).toBe(isWithin ? partitionWithGroups(gte) : undefined);
  expect(findRangePartition(range, false)).toBeUndefined();
});

test('if a range has a partition, every key of the range is in it', () => {
  const near = texts.map((text) => Buffer.from(`{a${text}`));
  fc.assert(
    fc.property(near, near, near, (gte, lt, key) => {
      const partition = findRangePartition({ gte, lt }, true);
      fc.pre(partition !== undefined && isInRange(key, { gte, lt }));
      expect(partitionOf(hashKey(key, true))).toBe(partition);
    }),
    { seed: 1, numRuns: 50, maxSkipsPerRun: 10_000 },
  );
});

test("a cluster's id tells whether it has key groups", () => {
  fc.assert(
    fc.property(fc.string(), fc.boolean(), (name, keyGroups) => {
      expect(
        hasKeyGroups(computeClusterId(name, /* members */ [], /* replication */ 3, keyGroups)),
      ).toBe(keyGroups);
    }),
    { seed: 1 },
  );
});

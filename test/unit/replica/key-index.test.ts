// The key index keeps the header and the rounded size of records in memory, under a fingerprint of
// their key. An *unindexed* key may be on disk, but the index does not have its header, for example
// after an eviction. A Bloom filter tells such keys from absent ones. `recordOf(key, n)` builds a
// record whose version has the time n, and `stampedAt` returns n.

import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { INDEX_BYTES_PER_KEY } from '../../../src/core/memory-plan.js';
import { haveSameHeader, HEADER_BYTES, headerOf } from '../../../src/core/records/record.js';
import { Fingerprint } from '../../../src/replica/cache/fingerprint.js';
import {
  KeyIndex,
  MAX_BATCH_KEYS,
  type HeaderLookup,
} from '../../../src/replica/cache/key-index.js';
import { bytes, recordOf, stampedAt } from './fixtures.js';

const createIndex = (keys: number, seed = 'seed') =>
  new KeyIndex(keys * INDEX_BYTES_PER_KEY, bytes(seed));
const longestKey = () => Buffer.alloc(DEFAULT_LIMITS.maxKeyBytes, 0xff);
const createKeys = (name: string, length: number) =>
  Array.from({ length }, (_, i) => bytes(`${name}/${i}`));

test('the size of a record above 1 KiB is never too low and at most a tenth too high, and that of a small one is 0', () => {
  const index = createIndex(4);
  const key = bytes('key');
  expect(index.recordSize(key)).toBeUndefined();
  fc.assert(
    fc.property(fc.integer({ min: 1_025, max: 4_194_304 }), (size) => {
      index.set(key, recordOf(key, 1), size);
      expect(index.sizeOf(key)).toBeGreaterThanOrEqual(size);
      expect(index.sizeOf(key)).toBeLessThan(1.1 * size);
      index.set(key, recordOf(key, 2));
      expect(index.sizeOf(key)).toBe(0);
    }),
    { seed: 1 },
  );
});

test('a lookup tells an absent key from an unindexed one', () => {
  const index = createIndex(4);
  const keys = createKeys('key', 3);
  const [indexed, unindexed] = keys as [Buffer, Buffer];
  index.set(indexed, recordOf(indexed, 1));
  index.markUnindexed(unindexed);
  const header = new Uint8Array(headerOf(recordOf(indexed, 1)));
  expect(index.getMany(keys)).toEqual([header, 'unindexed', 'absent']);
});

test('after any operations, the index has the latest header of a key, or says that it may have the key', () => {
  const keys = createKeys('key', 24);
  const action = fc.constantFrom(
    'set',
    'set',
    'set',
    'get',
    'setIfUnknown',
    'markUnindexed',
    'remove',
  );
  const stepArbitrary = fc.record({ action, key: fc.constantFrom(...keys), clears: fc.nat(60) });
  const steps = fc.array(stepArbitrary, { maxLength: 150, size: 'max' });
  fc.assert(
    fc.property(fc.integer({ min: 1, max: 30 }), fc.string(), steps, (capacity, seed, history) => {
      const index = createIndex(capacity, seed);
      // For each key that was added, the time of its latest record, or undefined if that is
      // unknown.
      const model = new Map<Uint8Array, number | undefined>();
      for (const [atMs, { key, ...step }] of history.entries()) {
        // About one step in 60 clears the index.
        if (step.clears === 30) [index, model].forEach((both) => both.clear());
        if (step.action === 'set' || step.action === 'setIfUnknown')
          index[step.action](key, recordOf(key, atMs));
        else index[step.action](key);
        if (step.action === 'set' || (step.action === 'setIfUnknown' && !model.has(key)))
          model.set(key, atMs);
        else if (step.action === 'markUnindexed') model.set(key, undefined);
        else if (step.action === 'remove') model.delete(key);
        // A key that was just set is indexed, and no key of the model is reported as absent.
        if (step.action === 'set' && index.get(key) === undefined) return false;
        if (![...model.keys()].every((known) => index.mayHave(known))) return false;
      }
      const indexed = keys.filter((key) => index.get(key) !== undefined);
      expect(indexed.map((key) => stampedAt(index.get(key) as Uint8Array))).toEqual(
        indexed.map((key) => model.get(key)),
      );
      return indexed.length === index.size && index.size <= capacity;
    }),
    { seed: 3, numRuns: 500 },
  );
});

test('an index with enough capacity keeps every header, and reuses the slots of removed keys', () => {
  const index = createIndex(20_000);
  for (const round of ['first', 'second']) {
    const keys = createKeys(round, 20_000);
    expect(keys.some((key) => index.mayHave(key))).toBe(false);
    for (const key of keys) index.set(key, recordOf(key, 1));
    const isKept = (key: Buffer) =>
      Buffer.compare(index.get(key) ?? key, headerOf(recordOf(key, 1))) === 0;
    expect(keys.every(isKept)).toBe(true);
    for (const key of keys) index.remove(key);
    expect(index.size).toBe(0);
  }
});

test('an index that shrinks forgets no key, and keeps the right headers of as many as fit', () => {
  const index = createIndex(20_000);
  const keys = createKeys('key', 24_000);
  // Of the 50 bytes per key, the filter takes 5 and a slot 45.
  const filterBytes = 20_000 * 5;
  let added = 0;
  // The capacities lie around the boundaries of pages, which have 4,096 slots.
  for (const capacity of [20_000, 16_384, 16_383, 9_000, 4_096]) {
    index.shrink(filterBytes + 45 * capacity);
    for (const key of keys.slice(added, added + (added === 0 ? 20_000 : 1_000)))
      // The nth key gets the time n.
      index.set(key, recordOf(key, ++added));
    const times = keys.map((key) => index.get(key)).map((header) => header && stampedAt(header));
    expect(times.every((atMs, i) => atMs === undefined || atMs === i + 1)).toBe(true);
    expect(times.filter(Boolean)).toHaveLength(capacity);
    expect(keys.slice(0, added).every((key) => index.mayHave(key))).toBe(true);
  }
  // One page always stays, and the index never grows back.
  for (const limit of [0, Infinity]) index.shrink(limit);
  expect(index.capacity).toBe(4_096);
});

test.each(['get', 'markUsed'] as const)(
  'keys that are seen once evict each other, but no key that %s often uses',
  (use) => {
    const index = createIndex(16);
    const hot = createKeys('hot', 8);
    for (const key of hot) index.set(key, recordOf(key, 1));
    for (const cold of createKeys('cold', 100)) {
      index.set(cold, recordOf(cold, 1));
      expect(hot.filter((key) => !index[use](key))).toEqual([]);
    }
  },
);

test('keys that are too long are not indexed, but the index says that it may have them', () => {
  const index = createIndex(16);
  const [first, other] = [Buffer.alloc(5_000, 'a'), Buffer.alloc(5_000, 'b')];
  index.setIfUnknown(first, recordOf(first, 1));
  index.set(other, recordOf(other, 1));
  expect([index.size, index.mayHave(first), index.mayHave(other)]).toEqual([0, true, true]);
});

test('each part of a fingerprint depends on the seed, the length and every byte of a key', () => {
  const keys = [Buffer.alloc(1), Buffer.alloc(2), longestKey(), longestKey().subarray(1)];
  for (const at of [0, 1, 2_000, DEFAULT_LIMITS.maxKeyBytes - 1]) {
    keys.push(longestKey().fill(0xfe, at, at + 1));
  }
  const parts = ['one', 'other'].flatMap((seed) => {
    const fingerprint = new Fingerprint(bytes(seed));
    return keys.flatMap((key) => {
      fingerprint.compute(key);
      return [...fingerprint.parts];
    });
  });
  expect(new Set(parts).size).toBe(parts.length);
});

test('the sums of a fingerprint are exact, even for the longest key', () => {
  const fingerprint = new Fingerprint(bytes('seed'));
  const partOf = (first: number, last: number) => {
    fingerprint.compute(
      longestKey()
        .fill(first, 0, 1)
        .fill(last, DEFAULT_LIMITS.maxKeyBytes - 1),
    );
    return fingerprint.parts[2] as number;
  };
  // The third part is linear in the key, modulo the prime 2^23 - 15. So changing the first byte has
  // the same effect whatever the last byte is, unless a sum was rounded.
  const difference = partOf(1, 0) - partOf(0, 0) - (partOf(1, 0xff) - partOf(0, 0xff));
  expect(Math.abs(difference) % (2 ** 23 - 15)).toBe(0);
});

test('a batch finds the headers and sizes that single lookups find', () => {
  const keys = createKeys('key', 100);
  const batch = fc.array(fc.record({ key: fc.constantFrom(...keys), isWanted: fc.boolean() }), {
    maxLength: MAX_BATCH_KEYS,
    size: 'max',
  });
  const target = new Uint8Array(MAX_BATCH_KEYS * HEADER_BYTES);
  fc.assert(
    fc.property(fc.nat(keys.length), batch, (added, asked) => {
      // Fewer than the keys, so that some are evicted.
      const index = createIndex(70);
      for (const [i, key] of keys.slice(0, added).entries())
        index.set(key, recordOf(key, i), 100 * (i + 1));
      const lookups = asked.map(({ key, isWanted }): HeaderLookup => ({
        key,
        keyHash: hashKey(key, /* keyGroups */ false),
        isWanted,
        size: 1,
      }));
      // This overwrites each `size`: with undefined if the key is not wanted or not indexed.
      index.copyHeaders(lookups, new DataView(target.buffer));
      const headerAt = (i: number) => target.slice(i * HEADER_BYTES, (i + 1) * HEADER_BYTES);
      expect(lookups.map(({ size }, i) => size && [size, headerAt(i)])).toEqual(
        asked.map(({ key, isWanted }) => {
          const header = isWanted ? index.get(key) : undefined;
          return header && [index.recordSize(key), header];
        }),
      );
    }),
    { seed: 4, numRuns: 40, examples: [[0, [{ key: bytes('key'), isWanted: true }]]] },
  );
});

test('many keys are set and found as if one by one, also while they evict each other', () => {
  const keys = [
    ...createKeys('key', 3 * MAX_BATCH_KEYS),
    // Too long to be indexed.
    Buffer.concat([longestKey(), bytes('x')]),
  ];
  const groups = fc.array(fc.shuffledSubarray(keys), { maxLength: 5 });
  fc.assert(
    fc.property(fc.integer({ min: 1, max: 2 * keys.length }), groups, (capacity, history) => {
      const index = createIndex(capacity);
      const latest = new Map<Uint8Array, Uint8Array>();
      for (const [atMs, group] of history.entries()) {
        const records = group.map((key) => recordOf(key, atMs));
        const wereIndexed = group.map((key) => index.recordSize(key) !== undefined);
        // `setMany` returns by how much each record has shrunk, or undefined if its key was not
        // indexed.
        expect(index.setMany(group, records).map((shrink) => shrink !== undefined)).toEqual(
          wereIndexed,
        );
        group.forEach((key, i) => latest.set(key, records[i] as Uint8Array));
      }
      const found = index.getMany(keys);
      expect(found).toEqual(
        keys.map((key) => index.get(key) ?? (index.mayHave(key) ? 'unindexed' : 'absent')),
      );
      const isRight = (record: Uint8Array | undefined, header: (typeof found)[number]) =>
        typeof header === 'object'
          ? record !== undefined && haveSameHeader(record, header)
          : record === undefined || header === 'unindexed';
      expect(keys.filter((key, i) => !isRight(latest.get(key), found[i] ?? 'absent'))).toEqual([]);
      const indexable = [...latest.keys()].filter((key) => key !== keys.at(-1));
      expect(index.size).toBe(Math.min(capacity, indexable.length));
    }),
    { seed: 5, numRuns: 30 },
  );
});

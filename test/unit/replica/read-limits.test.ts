// `maxReads` limits the concurrent reads of the store, and `fitsCache` says whether a read of these
// keys may use LevelDB's block cache. Both go by the record sizes in the key index.

import { expect, test } from 'vitest';
import { MIN_MEMORY_BYTES, planMemory } from '../../../src/core/memory-plan.js';
import { KeyIndex } from '../../../src/replica/cache/key-index.js';
import { createReadLimits } from '../../../src/replica/reads/read-limits.js';
import { metaKey, recordKey } from '../../../src/replica/store/layout.js';
import { bytes, recordOf } from './fixtures.js';

test('a large value lowers the number of concurrent reads, but keeps no small value out of the block cache', () => {
  const plan = planMemory(MIN_MEMORY_BYTES);
  const index = new KeyIndex(plan.indexBytes, bytes('seed'));
  const { maxReads, fitsCache } = createReadLimits(plan, () => index);
  const indexRecord = (key: string, size: number) =>
    index.set(bytes(key), recordOf(bytes(key), 1), size);
  const fitInCache = (...keys: string[]) => fitsCache(keys.map((key) => recordKey(bytes(key))));

  indexRecord('small', 100);
  // Without large values, the limit is the threads that are not reserved for commits.
  expect([maxReads(), fitInCache('small', 'unindexed')]).toEqual([12, true]);

  indexRecord('large', 2 ** 20);
  // Each read may now hold a block of 1 MiB, and the smallest memory plan has room for four.
  expect(maxReads()).toBe(4);
  expect([fitInCache('small'), fitsCache([metaKey('any')])]).toEqual([true, true]);
  // A key that is not in the index may be large too.
  expect([fitInCache('small', 'large'), fitInCache('unindexed')]).toEqual([false, false]);
});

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
  expect(maxReads()).toBe(4);
  expect([fitInCache('small'), fitsCache([metaKey('any')])]).toEqual([true, true]);
  expect([fitInCache('small', 'large'), fitInCache('unindexed')]).toEqual([false, false]);
});

// A memory plan divides a node's memory budget among its buffers, caches and indexes. `tableBytes`
// is the memory that LevelDB's tables need, which the key index cannot use. `planDefaultMemory`
// takes the machine's memory, and budgets half of it, up to 1,536 MiB.

import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  INDEX_BYTES_PER_KEY,
  isTooSmall,
  keyIndexBytes,
  memoryForStore,
  WRITE_BUFFERS,
  MAX_MEMORY_BYTES,
  MIN_MEMORY_BYTES,
  planDefaultMemory,
  planMemory,
} from '../../../src/core/memory-plan.js';

const MIB = 1024 * 1024;

test('a memory plan leaves 148 MiB, and room for garbage, beside its buffers, caches and indexes', () => {
  fc.assert(
    fc.property(fc.integer({ min: MIN_MEMORY_BYTES, max: MAX_MEMORY_BYTES }), (totalBytes) => {
      const plan = planMemory(totalBytes);
      const parts = [
        Math.ceil(WRITE_BUFFERS * plan.writeBufferBytes),
        plan.blockCacheBytes,
        plan.recordBytes + plan.chosenBytes,
        plan.changeBytes + plan.indexBytes,
      ];
      // Even the smallest budget gives each part a useful size.
      expect(Math.min(...parts)).toBeGreaterThanOrEqual(4 * MIB);
      // The base is what any node needs for its code, heap and connections.
      const baseBytes = 156 * MIB;
      // Garbage gets an eighth of the budget above the base, up to 128 MiB.
      const garbageBytes = Math.min(Math.floor((totalBytes - baseBytes) / 8), 128 * MIB);
      // The base includes 8 MiB of the block cache, which `parts` counts too. That leaves 148 MiB.
      const baseWithoutCacheBytes = baseBytes - 8 * MIB;
      const leftBytes = parts.reduce((left, bytes) => left - bytes, totalBytes);
      expect(leftBytes).toBe(baseWithoutCacheBytes + garbageBytes);
    }),
    { seed: 1 },
  );
});

test('the budget that is recommended for a store holds its tables and indexes its keys', () => {
  fc.assert(
    fc.property(fc.nat(500_000_000), fc.nat(2_000 * MIB), (records, tableBytes) => {
      const plan = planMemory(memoryForStore(records, tableBytes));
      expect(isTooSmall(plan, tableBytes)).toBe(false);
      expect(keyIndexBytes(plan, tableBytes)).toBeGreaterThan(records * INDEX_BYTES_PER_KEY);
    }),
    { seed: 1 },
  );
});

test('a default node on a machine with 3 GiB indexes at least the 12.3 million keys of release 0.9.0', () => {
  // The tables of that many keys with values of 256 bytes take 85 MiB, and twice as much during a
  // backup.
  const indexBytes = keyIndexBytes(planDefaultMemory(3_072 * MIB), 170 * MIB);
  expect(indexBytes / INDEX_BYTES_PER_KEY).toBeGreaterThan(12_330_000);
});

test('a default budget above 1 GiB enlarges only the index and the limit of the heap', () => {
  const { totalBytes, indexBytes, oldSpaceBytes } = planMemory(1_536 * MIB);
  const larger = { totalBytes, indexBytes, oldSpaceBytes };
  expect(planDefaultMemory(MAX_MEMORY_BYTES)).toEqual({ ...planMemory(1_024 * MIB), ...larger });
});

test('the block cache grows from 8 MiB to 32 MiB with the memory', () => {
  const sizes = [192, 512, 1024, 4096].map((mib) => planMemory(mib * MIB).blockCacheBytes / MIB);
  expect(sizes).toEqual([8, 16, 32, 32]);
});

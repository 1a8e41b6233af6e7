import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { MAX_MEMORY_BYTES, MIN_MEMORY_BYTES, planMemory } from '../../../src/core/memory-plan.js';
import { INDEX_BYTES_PER_KEY } from '../../../src/replica/cache/key-index.js';

const MIB = 1024 * 1024;

test('buffers, caches, filters and the index leave 128 MiB of every memory setting to the process', () => {
  fc.assert(
    fc.property(fc.integer({ min: MIN_MEMORY_BYTES, max: MAX_MEMORY_BYTES }), (totalBytes) => {
      const plan = planMemory(totalBytes);
      const { indexBytes, filterBytes } = plan;
      const parts = [
        2 * plan.writeBufferBytes,
        plan.blockCacheBytes,
        plan.recordBytes + plan.chosenBytes,
        plan.changeBytes + indexBytes + filterBytes,
      ];
      expect(8 * filterBytes).toBeGreaterThanOrEqual(
        20 * Math.floor(indexBytes / INDEX_BYTES_PER_KEY),
      );
      expect(Math.min(...parts)).toBeGreaterThanOrEqual(7 * MIB);
      expect(parts.reduce((left, bytes) => left - bytes, totalBytes)).toBe(128 * MIB);
    }),
    { seed: 1 },
  );
});

test('the block cache grows from 8 MiB to 32 MiB with the memory', () => {
  const sizes = [192, 512, 1024, 4096].map((mib) => planMemory(mib * MIB).blockCacheBytes / MIB);
  expect(sizes).toEqual([8, 16, 32, 32]);
});

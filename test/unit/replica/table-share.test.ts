// LevelDB needs memory for each of its table files. `TableShare` takes that memory from the key
// index.

import { expect, test, vi } from 'vitest';
import { MIN_MEMORY_BYTES, planMemory } from '../../../src/core/memory-plan.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { KeyIndex } from '../../../src/replica/cache/key-index.js';
import { TableShare } from '../../../src/replica/cache/table-share.js';
import { Trees } from '../../../src/replica/merkle/trees.js';
import { bytes } from './fixtures.js';

const MIB = 1024 * 1024;

test('the key index shrinks by the peak memory of the tables, and the node warns once if they do not fit', () => {
  const plan = planMemory(MIN_MEMORY_BYTES);
  const index = new KeyIndex(plan.indexBytes, bytes('seed'));
  const [tableMemory, warn] = [{ bytes: 0 }, vi.fn()];
  const share = new TableShare({ tableMemory }, plan, index, new Trees(), { ...silentLog, warn });
  const capacityWith = (tableBytes: number): number => {
    tableMemory.bytes = tableBytes;
    share.update();
    return index.capacity;
  };
  const full = index.capacity;
  // Each key takes a slot of 45 bytes. The index does not grow back when the tables shrink.
  expect([45_000, 0, 90_000].map((each) => full - capacityWith(each))).toEqual([
    1_000, 1_000, 2_000,
  ]);
  expect(warn).not.toHaveBeenCalled();

  // Both sizes exceed the budget, and leave the index at its minimum.
  expect(capacityWith(100 * MIB)).toBe(capacityWith(200 * MIB));
  expect(warn).toHaveBeenCalledExactlyOnceWith(
    expect.objectContaining({ event: 'node.memory-small' }),
    expect.stringContaining('Start it with --memory 512MiB'),
  );
});

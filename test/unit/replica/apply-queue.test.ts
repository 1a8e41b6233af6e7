// The queue divides writes into groups, each of which is committed together. A call's size is its
// record plus its key, here 1 byte. The tests use a call's slot as its number.

import { describe, expect, test } from 'vitest';
import { ApplyQueue } from '../../../src/replica/commit/apply-queue.js';
import { applyCall, bytes } from './fixtures.js';

const BOUNDS = { groupCalls: 3, groupBytes: 100, queueCalls: 5, queueBytes: 1_000 };

const callOf = (recordBytes: number) => applyCall(bytes('k'), new Uint8Array(recordBytes));

describe('the queue of writes', () => {
  test('splits calls into groups by count and by bytes, in the order of their arrival', () => {
    const queue = new ApplyQueue({ ...BOUNDS, queueCalls: 100 });
    [10, 10, 10, 10, 80, 10, 500, 10].forEach((size, slot) => queue.add(callOf(size), slot));
    const groups: number[][] = [];
    for (let group = queue.take(); group !== undefined; group = queue.take()) {
      groups.push(group.slots);
    }
    // The first group is full by count. The others end before 100 bytes, but take at least one
    // call.
    expect(groups).toEqual([[0, 1, 2], [3, 4], [5], [6], [7]]);
  });

  test('refuses calls beyond its bounds, until a group is taken out', () => {
    const queue = new ApplyQueue(BOUNDS);
    for (let slot = 0; slot < 5; slot++) expect(queue.add(callOf(10), slot)).toBe(true);
    expect(queue.add(callOf(10), 5)).toBe(false);
    expect(queue.length).toBe(5);
    queue.take();
    // Two calls of 11 bytes are left, so 901 more bytes fit into the 1,000, and another 101 do not.
    expect(queue.add(callOf(900), 6)).toBe(true);
    expect(queue.add(callOf(100), 7)).toBe(false);
    expect(queue.add(callOf(10), 8)).toBe(true);
  });
});

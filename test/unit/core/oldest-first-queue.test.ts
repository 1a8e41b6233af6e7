// An `OldestFirstQueue` orders calls by `startedMs`, when a call began to wait for anything. That
// defaults to `arrivedMs`, when the call entered this queue. Under overload, the queue sheds
// (refuses) the calls at its front that have waited for over a quarter of their timeout.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { OldestFirstQueue } from '../../../src/core/load/oldest-first-queue.js';
import { QUEUE_INTERVAL_MS } from '../../../src/core/load/tuning.js';
import type { Waiter } from '../../../src/core/load/wait-queue.js';

const SEED = 20_260_101;

test('an overloaded queue refuses a call by how long it waited in this queue, not by when it started', () => {
  const queue = new OldestFirstQueue<Waiter>(/* nowMs */ 0);
  const NOW_MS = 2_000;
  const refused: string[] = [];
  const add = (name: string, times: { startedMs: number; arrivedMs: number }) =>
    queue.add({ ...times, deadlineMs: 5_000, refuse: () => void refused.push(name) });
  // Overload the queue: in each interval, three calls arrive and only one ends. These calls
  // have the newest times, so they stay behind the two calls under test.
  for (let elapsedMs = 0; elapsedMs <= NOW_MS; elapsedMs += QUEUE_INTERVAL_MS) {
    for (let i = 0; i < 3; i++) add('filler', { startedMs: NOW_MS, arrivedMs: NOW_MS });
    queue.countEnd(/* wasServed */ true, elapsedMs);
  }
  // Both calls started about 2 s ago, but the second has only just entered this queue. It starts 1
  // ms later so that it is second in line, because shedding stops at the first call that stays.
  add('waited here', { startedMs: 0, arrivedMs: 0 });
  add('waited elsewhere', { startedMs: 1, arrivedMs: NOW_MS });
  queue.shedOldCalls(NOW_MS);
  expect(refused).toEqual(['waited here']);
});

test('the first call of a queue is the oldest, and among equally old calls the one that was added first', () => {
  // Each step adds a call, and about every second step also deletes one. There are few different
  // arrival times, so that ties are common.
  const step = fc.record({ arrivedMs: fc.nat(20), deleteIndex: fc.option(fc.nat(), { freq: 2 }) });
  const property = fc.property(fc.array(step, { maxLength: 60, size: 'max' }), (steps) => {
    const queue = new OldestFirstQueue<Waiter>(/* nowMs */ 0);
    // The expected order. `sort` is stable, so equally old calls stay in the order of addition.
    const sorted: Waiter[] = [];
    const remove = (at: number): void => {
      const [call] = sorted.splice(at, 1) as [Waiter];
      // The second deletion finds nothing to delete.
      expect([queue.delete(call), queue.delete(call)]).toEqual([true, false]);
    };
    for (const { arrivedMs, deleteIndex } of steps) {
      const call = { arrivedMs, deadlineMs: Infinity, refuse() {} };
      queue.add(call);
      sorted.push(call);
      sorted.sort((a, b) => a.arrivedMs - b.arrivedMs);
      if (deleteIndex !== null) remove(deleteIndex % sorted.length);
      expect(queue.first).toBe(sorted[0]);
    }
    while (queue.size > 0) {
      expect(queue.first).toBe(sorted[0]);
      remove(0);
    }
    expect(sorted).toEqual([]);
  });
  fc.assert(property, { seed: SEED, numRuns: 30 });
});

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { OldestFirstQueue } from '../../../src/core/load/oldest-first-queue.js';
import type { Waiter } from '../../../src/core/load/wait-queue.js';

const SEED = 20_260_101;

test('an overloaded queue refuses a call by how long it waited in this queue, not by when it started', () => {
  const queue = new OldestFirstQueue<Waiter>(0);
  const refused: string[] = [];
  const add = (name: string, startedMs: number, arrivedMs: number) =>
    queue.add({ startedMs, arrivedMs, deadlineMs: 5_000, refuse: () => void refused.push(name) });
  // Overload the queue: in each interval, three calls arrive and only one ends.
  for (let nowMs = 0; nowMs <= 2_000; nowMs += 250) {
    for (let i = 0; i < 3; i++) add('later', 2_000, 2_000);
    queue.countEnd(true, nowMs);
  }
  add('waited here', 0, 0);
  add('waited for a key', 1, 2_000);
  queue.shedOldCalls(2_000);
  expect(refused).toEqual(['waited here']);
});

test('the first call of a queue is the oldest, and among equally old calls the one that was added first', () => {
  const step = fc.record({ arrivedMs: fc.nat(20), deletes: fc.option(fc.nat(), { freq: 2 }) });
  const property = fc.property(fc.array(step, { maxLength: 60, size: 'max' }), (steps) => {
    const queue = new OldestFirstQueue<Waiter>(0);
    const sorted: Waiter[] = [];
    const remove = (at: number): void => {
      const [call] = sorted.splice(at, 1) as [Waiter];
      expect([queue.delete(call), queue.delete(call)]).toEqual([true, false]);
    };
    for (const { arrivedMs, deletes } of steps) {
      const call = { arrivedMs, deadlineMs: Infinity, refuse() {} };
      queue.add(call);
      sorted.push(call);
      sorted.sort((a, b) => a.arrivedMs - b.arrivedMs);
      if (deletes !== null) remove(deletes % sorted.length);
      expect(queue.first).toBe(sorted[0]);
    }
    for (; queue.size > 0; remove(0)) expect(queue.first).toBe(sorted[0]);
    expect(sorted).toEqual([]);
  });
  fc.assert(property, { seed: SEED, numRuns: 30 });
});

// A `ReadScheduler` limits how many disk reads run at once. `run` queues one read, and `runMany(n,
// read)` is a call that queues n of them.

import { setImmediate as nextTurn } from 'node:timers/promises';
import { expect, test, vi } from 'vitest';
import { ReadScheduler } from '../../../src/io/level/reads/read-scheduler.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const READ_THREADS = 12;

/** A disk whose reads end, oldest first, when the test says so. */
function createDisk() {
  const running: (() => void)[] = [];
  return {
    running,
    read: (index = 0) => new Promise<number>((resolve) => running.push(() => resolve(index))),
    async finish(count: number) {
      for (let i = 0; i < count; i++) {
        running.shift()?.();
        await nextTurn();
        expect(running.length).toBeLessThanOrEqual(READ_THREADS);
      }
    },
  };
}

test('reads use all of their threads and no more, and their results keep their order', async () => {
  const [scheduler, disk] = [new ReadScheduler(() => READ_THREADS), createDisk()];
  const calls = [40, 0, 3].map((count) => scheduler.runMany(count, disk.read));
  expect(disk.running).toHaveLength(READ_THREADS);
  // Let the first reads end in reverse order.
  disk.running.reverse();
  await disk.finish(43);
  expect(await Promise.all(calls)).toEqual([[...Array(40).keys()], [], [0, 1, 2]]);
});

test('fewer reads run once memory allows fewer', async () => {
  let limit = 5;
  const [scheduler, disk] = [new ReadScheduler(() => limit), createDisk()];
  void scheduler.runMany(40, disk.read);
  expect(disk.running).toHaveLength(5);
  limit = 2;
  await disk.finish(10);
  expect(disk.running).toHaveLength(2);
});

test('a single read does not wait for a call with many', async () => {
  const [scheduler, disk] = [new ReadScheduler(() => READ_THREADS), createDisk()];
  void scheduler.runMany(1_000, disk.read);
  const single = vi.fn(disk.read);
  void scheduler.run(single);
  // The two calls take turns, so the single read gets one of the next two free threads.
  await disk.finish(2);
  expect(single).toHaveBeenCalledOnce();
});

test('a call with a failed read rejects only after its other reads, and frees its threads', async () => {
  const [scheduler, disk] = [new ReadScheduler(() => READ_THREADS), createDisk()];
  const onFailed = vi.fn();
  scheduler
    .runMany(30, (i) => (i < 29 ? Promise.reject(new Error('EIO')) : disk.read()))
    .catch(onFailed);
  await nextTurn();
  expect(onFailed).not.toHaveBeenCalled();
  await disk.finish(1);
  expect(onFailed).toHaveBeenCalledOnce();
  void scheduler.runMany(30, disk.read);
  expect(disk.running).toHaveLength(READ_THREADS);
});

test('background work pauses for a slow read only as long as its own last step took', async () => {
  const [scheduler, disk, time] = [
    new ReadScheduler(() => READ_THREADS),
    createDisk(),
    createVirtualTime(),
  ];
  const [pause, work] = [scheduler.createPause(time.clock, time.timers), vi.fn()];
  await time.advance(100);
  await pause();
  // The work's last step, between two pauses, takes 10 ms. The read never ends.
  await time.advance(10);
  void scheduler.run(disk.read);
  void pause().then(work);
  await time.advance(9);
  expect(work).not.toHaveBeenCalled();
  await time.advance(1);
  expect(work).toHaveBeenCalledOnce();
});

test('background work waits for earlier reads, but later ones cannot starve it', async () => {
  const [scheduler, disk] = [new ReadScheduler(() => READ_THREADS), createDisk()];
  const work = vi.fn();
  void scheduler.runMany(2, disk.read);
  void scheduler.afterEarlierReads().then(work);
  void scheduler.runMany(1_000, disk.read);
  await disk.finish(1);
  expect(work).not.toHaveBeenCalled();
  await disk.finish(1);
  expect(work).toHaveBeenCalledOnce();
});

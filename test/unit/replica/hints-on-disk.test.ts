// Tests when `Hints` loads and saves its hints, and how it handles disk failures. Hints are saved
// 10 ms after a change, in batches of at most 256. A failed load or save is retried after a second.
//
// `mark` adds a hint for a target node. A delivery starts with `take`, which returns a hinted key,
// and ends with `confirm` (delivered), `drop` (given up) or `requeue`. `hinted` counts all hints.

import { describe, expect, test } from 'vitest';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { silentLog, type LogFields } from '../../../src/io/ports/log.js';
import type { Store, StoreBatch, StoreRange } from '../../../src/io/ports/store.js';
import { Hints, type HintBounds } from '../../../src/replica/hints/hints.js';
import { ALL_HINTS, hintKey, PRESENT } from '../../../src/replica/store/layout.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { bytes } from './fixtures.js';

/** A hint for a key of one byte takes this much memory. */
const HINT_BYTES = 65;

/**
 * Opens hints on a disk that already has a hint for the target n2 and the key `0`. The first
 * `readFailures` attempts to load it fail.
 */
async function openHints(
  readFailures = 0,
  bounds: HintBounds = { keysPerTarget: 999, bytes: 1e6 },
) {
  const time = createVirtualTime();
  const store = await createMemoryStoreOpener().open();
  await store
    .batch()
    .put(hintKey(bytes('n2'), bytes('0')), PRESENT)
    .commit({ sync: true });
  const disk = { readFailures, fails: false, syncMs: 0 };
  /** When each batch was filled, and with how many hints, such as `10 ms: 2`. */
  const batches: string[] = [];
  const logged: unknown[] = [];
  const cursor = (range: StoreRange) => {
    if (disk.readFailures-- > 0) throw new Error('unreadable');
    return store.cursor(range);
  };
  async function addToNextBatch(fill: (batch: StoreBatch) => void): Promise<void> {
    const batch = store.batch();
    fill(batch);
    batches.push(`${time.clock.monotonicMs()} ms: ${batch.length}`);
    if (disk.syncMs > 0)
      await new Promise<void>((resolve) => void time.timers.after(disk.syncMs, resolve));
    if (disk.fails) throw new Error('unwritable');
    await batch.commit({ sync: true });
  }
  const log = { ...silentLog, warn: ({ event }: LogFields) => void logged.push(event) };
  const { timers } = time;
  const hints = new Hints({ store: { cursor } as Store, addToNextBatch, timers, log, bounds });
  hints.start();
  await time.runReady();

  /** Adds hints for `count` keys, which are named by the numbers from `first` on. */
  function mark(count: number, target = 'n3', first = 0): void {
    for (let i = first; i < first + count; i++) hints.mark(target, bytes(`${i}`));
  }

  async function countOnDisk(): Promise<number> {
    const all = store.cursor(ALL_HINTS);
    const { length } = await all.next(10_000);
    await all.close();
    return length;
  }

  return { time, hints, disk, batches, logged, mark, countOnDisk };
}

const ignoreBatch = () => Promise.resolve();

describe('hints that cannot be read', () => {
  test('are tried again after a second, and none is delivered or dropped before', async () => {
    const { time, hints, logged, mark } = await openHints(/* readFailures */ 1);
    mark(1, 'n2', /* first */ 1);
    hints.dropAllForNode('n2');
    expect([hints.take('n2'), hints.hinted]).toEqual([undefined, 1]);
    await time.advance(1_000);
    expect([hints.take('n2'), hints.hinted, logged]).toEqual(['1', 2, ['hints.unreadable']]);
  });

  test('are given up after ten tries, so that new ones are delivered', async () => {
    const { time, hints, logged, mark } = await openHints(/* readFailures */ Infinity);
    mark(1);
    await time.advance(20_000);
    expect([hints.take('n3'), logged.length]).toEqual(['0', 10]);
  });

  test('are not tried again once the replica stops', async () => {
    const { time, hints } = await openHints(/* readFailures */ Infinity);
    await hints.stop();
    expect(time.waiting).toBe(0);
  });

  test('are not tried again if the replica stops during the read', async () => {
    const time = createVirtualTime();
    const store = await createMemoryStoreOpener().open();
    await store.close();
    const hints = new Hints({
      store,
      addToNextBatch: ignoreBatch,
      timers: time.timers,
      log: silentLog,
    });
    hints.start();
    await hints.stop();
    await time.runReady();
    expect(time.waiting).toBe(0);
  });
});

describe('hints are saved', () => {
  test('together after a short delay, and not again unless they change', async () => {
    const { time, batches, mark } = await openHints();
    mark(1, 'n2');
    mark(1);
    await time.advance(5);
    mark(2);
    await time.advance(95);
    mark(3);
    await time.advance(100);
    // The first batch has n3's keys 0 and 1, and the second its key 2. n2's hint was on disk
    // already.
    expect(batches).toEqual(['10 ms: 2', '110 ms: 1']);
  });

  test('at once if they fill a batch, even if they are for several targets', async () => {
    const { time, disk, batches, mark } = await openHints();
    disk.syncMs = 3;
    // 513 hints make two full batches. The last hint waits the usual 10 ms after the second sync.
    mark(256);
    mark(200, 'n4');
    mark(57, 'n5');
    await time.advance(100);
    expect(batches).toEqual(['0 ms: 256', '3 ms: 256', '16 ms: 1']);
  });

  test('once a second while the disk fails, and as before afterwards', async () => {
    const { time, disk, batches, mark } = await openHints();
    disk.fails = true;
    mark(1);
    await time.advance(500);
    mark(257);
    await time.advance(1_000);
    disk.fails = false;
    await time.advance(1_500);
    expect(batches).toEqual(['10 ms: 1', '1010 ms: 256', '2010 ms: 256', '2020 ms: 1']);
  });

  test('by a later batch if markDurably has failed', async () => {
    const { time, hints, disk, countOnDisk } = await openHints();
    disk.fails = true;
    await hints.markDurably('n3', [bytes('a')]).catch(() => {});
    disk.fails = false;
    await time.advance(10);
    // The new hint, and n2's from the beginning.
    expect(await countOnDisk()).toBe(2);
  });

  test('before the replica stops, once the batch in flight has ended, and not afterwards', async () => {
    const { time, hints, disk, batches, mark } = await openHints();
    disk.syncMs = 3;
    mark(257);
    const stopped = hints.stop();
    await time.advance(6);
    await stopped;
    mark(1, 'n4');
    expect([batches, time.waiting]).toEqual([['0 ms: 256', '3 ms: 1'], 0]);
  });

  test.each([
    { state: 'nothing to save', count: 0, fails: false, expected: [] },
    { state: 'one unsaved hint', count: 1, fails: false, expected: ['0 ms: 1'] },
    { state: 'a failing disk', count: 256, fails: true, expected: ['0 ms: 256', '3 ms: 256'] },
  ])(
    'only by the stop itself, and not by a later timer, if it finds $state',
    async ({ count, fails, expected }) => {
      const { time, hints, disk, batches, mark } = await openHints();
      Object.assign(disk, { fails, syncMs: 3 });
      mark(count);
      void hints.stop();
      await time.advance(2_000);
      expect(batches).toEqual(expected);
    },
  );
});

describe('the memory for hints', () => {
  const bounds = { keysPerTarget: 999, bytes: 2 * HINT_BYTES };

  test.each(['confirm', 'drop', 'dropAllForNode'] as const)(
    'is free again after %s',
    async (end) => {
      const { hints, mark } = await openHints(/* readFailures */ 0, bounds);
      mark(1, 'n2');
      mark(2);
      // Only two hints fit, and one of them is n2's.
      expect([hints.pendingCount('n3'), hints.isHinted('n4', bytes('0'))]).toEqual([1, false]);
      hints[end]('n2', hints.take('n2') as string);
      mark(3);
      expect(hints.status()).toEqual({
        hinted: [{ nodeId: 'n3', keys: 2 }],
        delivered: end === 'confirm' ? 1 : 0,
        // Two of n3's hints did not fit. n2's hint counts too, unless it was delivered.
        dropped: end === 'confirm' ? 2 : 3,
      });
    },
  );

  test('is reported as full a second time only after the target has caught up', async () => {
    const { hints, logged, mark } = await openHints(/* readFailures */ 0, bounds);
    // n2 has caught up when both of its hints that fit have been delivered.
    const lines = [];
    for (const delivered of [0, 1, 2]) {
      for (let i = 0; i < delivered; i++) hints.confirm('n2', hints.take('n2') as string);
      mark(3, 'n2');
      lines.push(logged.length);
    }
    expect(lines).toEqual([1, 1, 2]);
  });
});

test('a hint stays, without a disk write, if its key is missed again while it is being sent', async () => {
  const { time, hints, batches, mark } = await openHints();
  // Ending a delivery that never began has no effect.
  hints.requeue('n2', 'never taken');
  hints.drop('n2', 'never taken');
  hints.take('n2');
  mark(1, 'n2');
  hints.drop('n2', '0');
  await time.advance(10);
  expect([hints.hinted, hints.status().dropped, batches]).toEqual([1, 0, []]);
});

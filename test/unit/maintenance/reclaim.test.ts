// A `SpaceReclaimer` checks at intervals whether to compact the store. It watches two counts: the
// records that tombstone GC has `dropped`, and `releasedBytes`, the size of deleted values. A disk
// that is full may still have the store's own reserve of space. Without it, `admit` returns false.

import { expect, test } from 'vitest';
import { silentLog } from '../../../src/io/ports/log.js';
import { SpaceReclaimer } from '../../../src/maintenance/tombstones/space-reclaimer.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import type { LocalReplica } from '../../../src/replica/local-replica.js';

type ReplicaStatus = Awaited<ReturnType<LocalReplica['status']>>;

const EVERY_MS = 1_000;
const MB = 1024 * 1024;

/**
 * Starts a reclaimer on a store of 1,000 records that is compacted in three parts of one second
 * each. `begun` lists the parts that were started.
 */
function startReclaimer(status: Partial<ReplicaStatus> = {}, meta: { saved?: Uint8Array } = {}) {
  const time = createVirtualTime(0);
  const { clock, timers } = time;
  const begun: { readonly part: number; readonly atMs: number }[] = [];
  const replica = {
    horizons: { hidden: { dropped: 0 } },
    space: { isFull: false, reservedBytes: 0, admit: () => true },
    releasedBytes: 0,
    loadMeta: async () => meta.saved,
    saveMeta: async (_: Uint8Array, value: Uint8Array) => void (meta.saved = value),
    status: async () =>
      ({ records: 1_000, storeBytes: MB, liveBytes: MB, ...status }) as ReplicaStatus,
    async compact(from?: Uint8Array) {
      const part = from?.[0] ?? 0;
      begun.push({ part, atMs: clock.monotonicMs() });
      await new Promise<void>((resolve) => {
        timers.after(1_000, resolve);
      });
      return part === 2 ? undefined : Uint8Array.of(part + 1);
    },
  };
  const reclaim = new SpaceReclaimer({ replica, clock, timers, log: silentLog, everyMs: EVERY_MS });
  reclaim.start();
  return { time, replica, begun, reclaim };
}

test('the store is compacted once, after the last tombstones are dropped, with pauses between its parts', async () => {
  const { time, replica, begun, reclaim } = startReclaimer();
  for (let i = 0; i < 5; i++) {
    replica.horizons.hidden.dropped += 100;
    await time.advance(EVERY_MS);
  }
  expect(begun).toEqual([]);
  await time.advance(60_000);
  expect(begun.map(({ part }) => part)).toEqual([0, 1, 2]);
  const [first, second] = begun;
  // A part takes one second, and the pause after it three times as long.
  expect((second?.atMs ?? 0) - (first?.atMs ?? 0)).toBeGreaterThanOrEqual(4_000);
  await reclaim.stop();
});

test('dropped tombstones cause a compaction once they are a twentieth of the records', async () => {
  const { time, replica, begun, reclaim } = startReclaimer();
  replica.horizons.hidden.dropped = 49;
  await time.advance(60_000);
  expect(begun).toEqual([]);
  replica.horizons.hidden.dropped = 50;
  await time.advance(60_000);
  expect(begun).toHaveLength(3);
  await reclaim.stop();
});

test('a few large values cause a compaction, once they are a twentieth of the store', async () => {
  const { time, replica, begun, reclaim } = startReclaimer({
    storeBytes: 100 * MB,
    liveBytes: 99 * MB,
  });
  replica.releasedBytes = 4 * MB;
  await time.advance(60_000);
  expect(begun).toEqual([]);
  replica.releasedBytes = 5 * MB;
  await time.advance(600_000);
  expect(begun.filter(({ part }) => part === 2)).toHaveLength(1);
  await reclaim.stop();
});

test('released bytes are not forgotten in a restart', async () => {
  const meta = {};
  const before = startReclaimer({}, meta);
  before.replica.releasedBytes = 150 * MB;
  await before.time.advance(EVERY_MS);
  await before.reclaim.stop();
  const { time, begun, reclaim } = startReclaimer({}, meta);
  await time.advance(60_000);
  expect([before.begun.length, begun.at(-1)?.part]).toEqual([0, 2]);
  await reclaim.stop();
});

test('a full disk is compacted once, and again after each delete', async () => {
  const { time, replica, begun, reclaim } = startReclaimer();
  replica.space.isFull = true;
  await time.advance(600_000);
  expect(begun).toHaveLength(3);
  replica.releasedBytes = 100;
  await time.advance(600_000);
  expect(begun).toHaveLength(6);
  await reclaim.stop();
});

test('disk space left over from before a restart is freed, in one try', async () => {
  const { time, begun, reclaim } = startReclaimer({ storeBytes: 200 * MB, liveBytes: 50 * MB });
  await time.advance(600_000);
  expect(begun).toHaveLength(3);
  await reclaim.stop();
});

test('a compaction does not continue when the node stops', async () => {
  const { time, replica, begun, reclaim } = startReclaimer();
  replica.horizons.hidden.dropped = 500;
  await time.advance(EVERY_MS * 2.5);
  expect(begun).toHaveLength(1);
  const stopped = reclaim.stop();
  await time.advance(60_000);
  await stopped;
  expect(begun).toHaveLength(1);
});

test('bytes that are released during a compaction count for the next one', async () => {
  const { time, replica, begun, reclaim } = startReclaimer();
  replica.releasedBytes = 5 * MB;
  await time.until(() => begun.length > 0, 60_000);
  replica.releasedBytes += 100;
  await time.advance(60_000);
  // Part 0 runs twice, because a compaction for released bytes first flushes LevelDB's memory.
  expect([replica.releasedBytes, begun.map(({ part }) => part)]).toEqual([100, [0, 0, 1, 2]]);
  await reclaim.stop();
});

test('a full disk without its reserve waits for the deletes to end, then compacts without pauses', async () => {
  const { time, replica, begun, reclaim } = startReclaimer();
  Object.assign(replica.space, { isFull: true, admit: () => false });
  await time.advance(5 * EVERY_MS);
  for (let i = 0; i < 5; i++) {
    replica.releasedBytes += 100;
    await time.advance(EVERY_MS);
  }
  expect(begun).toEqual([]);
  await time.advance(4 * EVERY_MS);
  expect(begun).toHaveLength(3);
  await time.advance(60_000);
  await reclaim.stop();
});

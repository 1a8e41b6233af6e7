// A node stores a *limit* on disk, and issues no version beyond it. After a crash, it continues
// above the limit, and so never issues a version twice.
//
// Opening the same disk again is a restart. `skewMs` sets the virtual wall clock off the true time.
// `MAX_DRIFT_MS` is how far ahead of the wall clock a new limit normally lies.

import { expect, test } from 'vitest';
import { compareVersions, formatVersion, type Version } from '../../../src/core/records/version.js';
import { createFaultyDisk } from './faulty-disk.js';
import {
  closeReplica,
  MAX_DRIFT_MS,
  openTestReplica,
  START_WALL_MS,
  type TestReplica,
} from './fixtures.js';
import { createVirtualTime } from '../../support/virtual-time.js';

async function stampOf({ replica, time }: TestReplica) {
  const stamping = replica.stamp();
  await time.runReady();
  return stamping;
}

test('the first stamp waits until the limit is on disk, and later stamps below it need no commit', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  const commits = disk.commits;
  const first = await stampOf(node);
  expect(first.wallMs).toBe(START_WALL_MS);
  expect(disk.commits).toBe(commits + 1);
  expect(node.replica.hlc.limitMs).toBe(START_WALL_MS + MAX_DRIFT_MS);
  for (let i = 0; i < 100; i++) await stampOf(node);
  expect(disk.commits).toBe(commits + 1);
});

test('a clock in use raises its limit ahead of time, and an idle one writes nothing', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  await stampOf(node);
  const commits = disk.commits;
  // A stamp raises the limit when less than half of MAX_DRIFT_MS is left until it.
  await node.time.advance(MAX_DRIFT_MS * 0.6);
  await stampOf(node);
  expect(disk.commits).toBe(commits + 1);
  await node.time.advance(3_600_000);
  expect(disk.commits).toBe(commits + 1);
});

test('no version is issued twice, whatever the wall clock does during crashes', async () => {
  const disk = createFaultyDisk();
  const time = createVirtualTime(START_WALL_MS);
  let last = { wallMs: 0, logical: 0, writerHi: 0, writerLo: 0 };
  for (const jumpMs of [0, 200, -900, 0, -400, 5_000, -100]) {
    time.clock.skewMs += jumpMs;
    const node = await openTestReplica(disk, {}, time);
    for (let i = 0; i < 20; i++) {
      const version = await stampOf(node).catch(() => undefined);
      if (version !== undefined) {
        expect(compareVersions(version, last)).toBeGreaterThan(0);
        last = version;
      }
      await time.advance(7);
    }
    // A crash: the store is closed, and nothing else.
    await disk.store.close();
  }
  // The jumps add up to 3,800 ms and the waits to almost 1,000, so stamps were issued late in the
  // run.
  expect(last.wallMs).toBeGreaterThan(START_WALL_MS + 4_000);
});

test('after a quick restart, stamps are close enough to the wall clock for replicas to accept them', async () => {
  const disk = createFaultyDisk();
  const time = createVirtualTime(START_WALL_MS);
  const node = await openTestReplica(disk, {}, time);
  await stampOf(node);
  await disk.store.close();
  const again = await openTestReplica(disk, {}, time);
  const version = await stampOf(again);
  // The node continues 1 ms above its stored limit. Replicas accept three times MAX_DRIFT_MS.
  expect(version.wallMs - time.clock.wallMs()).toBeLessThanOrEqual(MAX_DRIFT_MS + 1);
});

test('when the wall clock is set back by an hour, stamps follow it, while the node runs and after a restart', async () => {
  const disk = createFaultyDisk();
  const time = createVirtualTime(START_WALL_MS);
  const stamps: Version[] = [];
  const stampNearWall = async (node: TestReplica): Promise<void> => {
    const version = await stampOf(node);
    const aheadMs = version.wallMs - time.clock.wallMs();
    expect(aheadMs).toBeGreaterThanOrEqual(0);
    expect(aheadMs).toBeLessThanOrEqual(MAX_DRIFT_MS);
    stamps.push(version);
  };
  const node = await openTestReplica(disk, {}, time);
  for (const skewMs of [3_600_000, 0, 3_600_000, 0, 0]) {
    time.clock.skewMs = skewMs;
    await stampNearWall(node);
  }
  time.clock.skewMs = 3_600_000;
  await stampNearWall(node);
  await closeReplica(node);
  time.clock.skewMs = 0;
  const again = await openTestReplica(disk, {}, time);
  await stampNearWall(again);
  await stampNearWall(again);
  expect(new Set(stamps.map(formatVersion)).size).toBe(stamps.length);
  expect(compareVersions(stamps.at(-1) as Version, stamps.at(-2) as Version)).toBeGreaterThan(0);
});

test('no stamp is issued beyond the limit while the disk fails, and stamps go on when it works again', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  // The commit of the limit reaches the disk but reports an error, and the first reopening fails.
  disk.failNextCommit = 'written';
  disk.openFailures = 1;
  const failed = node.replica.stamp();
  const outcome = expect(failed).rejects.toMatchObject({ code: 'STORE_FAILED', outcome: 'none' });
  await node.time.runReady();
  await outcome;
  await expect(stampOf(node)).rejects.toMatchObject({ code: 'STORE_FAILED', outcome: 'none' });
  // Long enough for the store to be reopened, which is tried every second.
  await node.time.advance(5_000);
  expect((await stampOf(node)).wallMs).toBeGreaterThanOrEqual(START_WALL_MS);
});

test('the stamps of a node that keeps crashing run ahead by only 1 ms per crash', async () => {
  const disk = createFaultyDisk();
  const time = createVirtualTime(START_WALL_MS);
  for (let crashes = 0; crashes < 20; crashes++) {
    const node = await openTestReplica(disk, {}, time);
    const version = await stampOf(node);
    // No time passes, and each restart continues 1 ms above the stored limit.
    expect(version.wallMs - time.clock.wallMs()).toBeLessThanOrEqual(MAX_DRIFT_MS + crashes);
    await disk.store.close();
  }
});

test('stamps are issued even if each sync takes longer than the limit is usually ahead', async () => {
  const disk = createFaultyDisk();
  const { replica, time } = await openTestReplica(disk);
  /** Makes every commit wait for the next multiple of twice MAX_DRIFT_MS. */
  const syncSlowly = () => {
    disk.commitGate = new Promise((resolve) => {
      time.timers.after(2 * MAX_DRIFT_MS, () => {
        syncSlowly();
        resolve();
      });
    });
  };
  syncSlowly();
  let stampedAtMs: number | undefined;
  void replica.stamp().then(({ wallMs }) => {
    stampedAtMs = wallMs;
    return undefined;
  });
  await time.advance(20 * MAX_DRIFT_MS);
  // The first sync has shown how slow the disk is. So the next limit is further ahead than a sync
  // takes.
  expect(stampedAtMs).toBe(START_WALL_MS + 4 * MAX_DRIFT_MS);
});

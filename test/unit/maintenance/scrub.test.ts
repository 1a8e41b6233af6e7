// `treesDiffered` counts the times that the scrub found a hash tree that did not match the disk.

import { expect, test, vi } from 'vitest';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { StoreError } from '../../../src/io/ports/store.js';
import { Scrub } from '../../../src/maintenance/scrub.js';
import { recordKey, segmentEntryKey } from '../../../src/replica/store/layout.js';
import { createFaultyDisk } from '../replica/faulty-disk.js';
import { applyOne, bytes, closeReplica, openTestReplica, recordOf } from '../replica/fixtures.js';
import { summarizeTrees, treesOnDisk } from '../replica/tree-fixtures.js';
import { seededRandom } from '../../support/seeded-random.js';

const KEY = bytes('key');
const KEY_HASH = hashKey(KEY, false);
/** These tests scrub one partition every 10 ms, so a pass over all 256 has ended after this. */
const PASS_MS = 10 * 257;

test('the scrub skips a partition that cannot be read, and tries it again later', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  await applyOne(node, KEY, recordOf(KEY, 1));
  disk.damagedKey = recordKey(KEY);
  const { timers } = node.time;
  const random = seededRandom(3);
  new Scrub({ replica: node.replica, timers, random, log: silentLog, everyMs: 10 }).start();
  await node.time.advance(PASS_MS);
  // `scrubPasses` is a fraction, to which each scrubbed partition adds 1/256.
  expect((await node.replica.status()).scrubPasses).toBeGreaterThan(254 / 256);
  disk.damagedKey = undefined;
  await node.time.advance(PASS_MS);
  expect((await node.replica.status()).scrubPasses).toBeGreaterThan(510 / 256);
});

test('the scrub checks each of 256 shares of the files within a day', async () => {
  const { replica, time } = await openTestReplica(createFaultyDisk());
  const checkFiles = vi.spyOn(replica, 'checkFiles');
  const options = { replica, timers: time.timers, random: seededRandom(3), log: silentLog };
  new Scrub({ ...options, everyMs: 10 }).start();
  // Advance by as many intervals of 10 ms as a day has default intervals.
  await time.advance((10 * 24 * 3_600_000) / DEFAULT_TIMING.scrubMs);
  const shares = Array.from({ length: PARTITIONS }, (_, share) => [share, PARTITIONS]);
  expect(checkFiles.mock.calls).toEqual(expect.arrayContaining(shares));
});

test('the scrub loads the key index again if loading it had failed', async () => {
  const disk = createFaultyDisk();
  const first = await openTestReplica(disk);
  await applyOne(first, KEY, recordOf(KEY, 1));
  const closed = first.replica.close();
  await first.time.runReady();
  await closed;
  disk.indexLoadGate = Promise.reject(new StoreError('failed', 'Input/output error'));
  const node = await openTestReplica(disk);
  await node.time.runReady();
  // `filterComplete` tells whether the key index has been loaded.
  expect(await node.replica.status()).toMatchObject({ treesReady: true, filterComplete: false });
  disk.indexLoadGate = undefined;
  const { timers } = node.time;
  const random = seededRandom(3);
  new Scrub({ replica: node.replica, timers, random, log: silentLog, everyMs: 10 }).start();
  await node.time.advance(20);
  expect(await node.replica.status()).toMatchObject({ treesReady: true, filterComplete: true });
});

test('the scrub ignores a replica that is being rebuilt', async () => {
  const disk = createFaultyDisk();
  const before = await openTestReplica(disk);
  await applyOne(before, KEY, recordOf(KEY, 1));
  await disk.store.batch().del(segmentEntryKey(KEY_HASH, KEY)).commit({ sync: true });
  await closeReplica(before);
  // The missing index entry is a difference. Without `trustFolder`, the replica does not serve, so
  // the scrub must not find it.
  for (const [trustFolder, differed] of [
    [false, 0],
    [true, 1],
  ] as const) {
    const node = await openTestReplica(disk, { trustFolder });
    const random = seededRandom(3);
    const { timers } = node.time;
    new Scrub({ replica: node.replica, timers, random, log: silentLog, everyMs: 10 }).start();
    await node.time.advance(PASS_MS);
    expect((await node.replica.status()).treesDiffered).toBe(differed);
    await closeReplica(node);
  }
});

test('the scrub rebuilds hash trees that are wrong', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  await applyOne(node, KEY, recordOf(KEY, 1));
  node.replica.trees.replace(KEY_HASH, undefined, recordOf(KEY, 5));
  const { timers } = node.time;
  new Scrub({
    replica: node.replica,
    timers,
    random: seededRandom(3),
    log: silentLog,
    everyMs: 10,
  }).start();
  await node.time.advance(10 * 256 + 100);
  expect(summarizeTrees(node.replica.trees)).toEqual(summarizeTrees(await treesOnDisk(disk.store)));
  expect((await node.replica.status()).treesDiffered).toBe(1);
});

// A clean stop saves the Merkle trees, so that the next start need not rebuild them from all
// records.
//
// `treesOnDisk` computes the expected trees from the records. `TREES_KEY` is the entry that lists
// the saved trees, so damaging it forces a rebuild. A rebuild is part of the index load, which
// waits for `indexLoadGate`.

import { describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { ALL_RECORDS, recordKey } from '../../../src/replica/store/layout.js';
import { treeKey, TREES_KEY } from '../../../src/replica/store/meta.js';
import { createFaultyDisk, type FaultyDisk } from './faulty-disk.js';
import { applyCall, bytes, closeReplica, openTestReplica, type TestReplica } from './fixtures.js';
import { crash, recordFor, summarizeTrees, treesOnDisk } from './tree-fixtures.js';

const KINDS = ['put', 'delete', 'expire'];
const KEYS = Array.from({ length: 30 }, (_, i) => bytes(`key/${i}`));

/**
 * Writes each key: a value, a tombstone or a value that expires. `atMs` varies the kinds and
 * versions.
 */
function fill({ replica }: TestReplica, atMs: number): void {
  KEYS.forEach((key, i) => {
    const kind = KINDS[(i + atMs) % KINDS.length] as string;
    replica.apply(applyCall(key, recordFor({ key, atMs: atMs + i, kind })), /* slot */ 0);
  });
}

/** Returns the disk of a node that has written records and stopped cleanly. */
async function createStoppedDisk(): Promise<FaultyDisk> {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  fill(node, 1);
  await node.time.runReady();
  await closeReplica(node);
  return disk;
}

async function editEntry(disk: FaultyDisk, key: Uint8Array, how: (value: Buffer) => void) {
  const store = await disk.open();
  const value = Buffer.from((await store.get(key)) ?? []);
  how(value);
  await store.batch().put(key, value).commit({ sync: true });
  await store.close();
}

const flipLastBit = (value: Buffer) =>
  value.writeUInt8(value.readUInt8(value.length - 1) ^ 1, value.length - 1);

/**
 * Opens the replica with its scan of all records blocked. Its trees are then ready only if it has
 * loaded saved ones.
 */
async function openWithoutIndexLoad(disk: FaultyDisk): Promise<TestReplica> {
  disk.indexLoadGate = new Promise(() => {});
  const node = await openTestReplica(disk);
  disk.indexLoadGate = undefined;
  return node;
}

describe('the trees after a restart', () => {
  test('are those of the clean stop, before any record has been read', async () => {
    const disk = await createStoppedDisk();
    const node = await openWithoutIndexLoad(disk);
    expect(node.replica.trees.ready).toBe(true);
    expect(summarizeTrees(node.replica.trees)).toEqual(
      summarizeTrees(await treesOnDisk(disk.store)),
    );
    const partition = partitionOf(hashKey(KEYS[1] as Buffer, /* keyGroups */ false));
    // KEYS[1] expires, and the time from which tombstone GC may drop it was saved too.
    expect(node.replica.trees.dropTimes(partition).earliestMs).toBeLessThan(Infinity);
  });

  test('are right after several clean stops', async () => {
    const disk = await createStoppedDisk();
    for (let atMs = 2; atMs < 5; atMs++) {
      const node = await openTestReplica(disk);
      fill(node, atMs);
      await node.time.runReady();
      expect(summarizeTrees(node.replica.trees)).toEqual(
        summarizeTrees(await treesOnDisk(disk.store)),
      );
      await closeReplica(node);
    }
  });

  test.each([
    ['the list of them is damaged', TREES_KEY],
    [
      'one of them is damaged',
      treeKey(partitionOf(hashKey(KEYS[0] as Buffer, /* keyGroups */ false))),
    ],
  ])('are rebuilt when %s', async (_, entry) => {
    const disk = await createStoppedDisk();
    await editEntry(disk, entry, flipLastBit);
    expect((await openWithoutIndexLoad(disk)).replica.trees.ready).toBe(false);
    await crash(disk);
    const node = await openTestReplica(disk);
    expect(node.replica.trees.ready).toBe(true);
    expect(summarizeTrees(node.replica.trees)).toEqual(
      summarizeTrees(await treesOnDisk(disk.store)),
    );
  });

  test('are rebuilt after a crash, though some were saved before', async () => {
    const disk = await createStoppedDisk();
    const crashed = await openTestReplica(disk);
    fill(crashed, 9);
    await crashed.time.runReady();
    await crash(disk);
    expect((await openWithoutIndexLoad(disk)).replica.trees.ready).toBe(false);
    await crash(disk);
    const node = await openTestReplica(disk);
    expect(summarizeTrees(node.replica.trees)).toEqual(
      summarizeTrees(await treesOnDisk(disk.store)),
    );
  });

  test('are not loaded if they were not ready at the clean stop', async () => {
    const disk = await createStoppedDisk();
    await editEntry(disk, TREES_KEY, flipLastBit);
    let resumeLoad: (() => void) | undefined;
    disk.indexLoadGate = new Promise((resolve) => {
      resumeLoad = resolve;
    });
    const unready = await openTestReplica(disk);
    const closed = unready.replica.close();
    resumeLoad?.();
    disk.indexLoadGate = undefined;
    await unready.time.runReady();
    await closed;
    const node = await openWithoutIndexLoad(disk);
    expect((await node.replica.status()).stoppedCleanly).toBe(true);
    expect(node.replica.trees.ready).toBe(false);
  });
});

test('a damaged record is left out of rebuilt trees, and its key is remembered', async () => {
  const disk = await createStoppedDisk();
  const key = KEYS[0] as Buffer;
  await editEntry(disk, recordKey(key), flipLastBit);
  await editEntry(disk, TREES_KEY, flipLastBit);
  const node = await openTestReplica(disk);
  expect(summarizeTrees(node.replica.trees)).toEqual(summarizeTrees(await treesOnDisk(disk.store)));
  expect(node.replica.trees.totals().records).toBe(KEYS.length - 1);
  expect(node.replica.corruptKeys.map((one) => Buffer.from(one.key))).toEqual([key]);
  expect(await node.replica.status()).toMatchObject({ treesReady: true, corruptKeys: 1 });
  // The damaged record is still on disk.
  const cursor = disk.store.cursor(ALL_RECORDS);
  expect(await cursor.next(/* limit */ 100)).toHaveLength(KEYS.length);
});

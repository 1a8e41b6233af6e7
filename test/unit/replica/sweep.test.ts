// Tests the background work that checks a replica's disk: sweeps of one partition, the repair of a
// damaged record, and the full check of `kvctl verify --deep`.
//
// A sweep removes the records for which its option `drop` returns true. As it calls `drop` for each
// record, some tests use that to act in the middle of a sweep. Its result counts as `differing` the
// segments whose digest disagrees with the disk although no record is damaged. An *unindexed* key
// is one whose header the replica does not have in memory. The `indexLoadGate` blocks the load of
// that index, and with it the rebuild of the trees.

import { EventEmitter, once } from 'node:events';
import { describe, expect, test, vi } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { isTombstone } from '../../../src/core/records/record.js';
import type { StoreEntry } from '../../../src/io/ports/store.js';
import { recordKey, segmentEntryKey } from '../../../src/replica/store/layout.js';
import type { SweepResult } from '../../../src/replica/repair/partition-sweep.js';
import type { SweepOptions } from '../../../src/replica/repair/sweep.js';
import { closeGate, createFaultyDisk, type FaultyDisk } from './faulty-disk.js';
import {
  applyCall,
  applyOne,
  bytes,
  openTestReplica,
  readOne,
  type TestReplica,
  PLAIN_SWEEP,
} from './fixtures.js';
import { crash, recordFor, summarizeTrees, treesOnDisk } from './tree-fixtures.js';

const PARTITION = 7;
/** The first bytes of store keys (src/replica/store/layout.ts). */
const RECORD_FAMILY = 2;
const SEGMENT_FAMILY = 5;

/** 700 keys of one partition, not sorted by segment. A sweep needs several steps for them. */
const KEYS = Array.from({ length: 200_000 }, (_, i) => bytes(`key/${i}`))
  .filter((key) => partitionOf(hashKey(key, /* keyGroups */ false)) === PARTITION)
  .slice(0, 700);
const [KEY, OTHER, THIRD] = KEYS as [Buffer, Buffer, Buffer];

/** A quarter of the records are tombstones, and a quarter expire: 175 each of all 700. */
const kindOf = (i: number) => ['put', 'put', 'delete', 'expire'][i % 4] as string;

async function openFilled(
  keys: readonly Buffer[] = KEYS.slice(0, 20),
): Promise<{ disk: FaultyDisk; node: TestReplica }> {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  keys.forEach((key, i) => {
    node.replica.apply(applyCall(key, recordFor({ key, atMs: i + 1, kind: kindOf(i) })), 0);
  });
  await node.time.runReady();
  return { disk, node };
}

async function sweep(
  node: TestReplica,
  options?: Partial<SweepOptions>,
): Promise<SweepResult | undefined> {
  const swept = node.replica.sweeper.sweep(PARTITION, { ...PLAIN_SWEEP, ...options });
  await node.time.runReady();
  return swept;
}

/** Changes the disk without the replica's knowledge. */
function editDisk(disk: FaultyDisk, key: Uint8Array, value: Uint8Array | undefined): Promise<void> {
  const batch = disk.store.batch();
  return (value === undefined ? batch.del(key) : batch.put(key, value)).commit({ sync: true });
}

async function damage(disk: FaultyDisk, key: Buffer): Promise<void> {
  const record = Buffer.from((await disk.store.get(recordKey(key))) ?? []);
  // Any bit would do: the record then fails its checksum.
  record.writeUInt8(record.readUInt8(12) ^ 1, 12);
  await editDisk(disk, recordKey(key), record);
}

const toHex = (key: Uint8Array) => Buffer.from(key).toString('hex');

/** Returns the entries of the segment index on disk, and those that the records call for. */
async function readSegmentIndex(
  disk: FaultyDisk,
): Promise<{ found: string[]; expected: string[] }> {
  const family = async (first: number): Promise<readonly StoreEntry[]> => {
    const cursor = disk.store.cursor({ gte: Uint8Array.of(first), lt: Uint8Array.of(first + 1) });
    const entries = await cursor.next(10_000);
    await cursor.close();
    return entries;
  };
  const records = await family(RECORD_FAMILY);
  return {
    found: (await family(SEGMENT_FAMILY)).map(([key]) => toHex(key)),
    expected: records
      .map(([key]) => toHex(segmentEntryKey(hashKey(key.subarray(1), false), key.subarray(1))))
      .sort(),
  };
}

/** Expects the trees and the segment index to match the records on disk. */
async function expectAllAgree(disk: FaultyDisk, node: TestReplica): Promise<void> {
  expect(summarizeTrees(node.replica.trees)).toEqual(summarizeTrees(await treesOnDisk(disk.store)));
  const { found, expected } = await readSegmentIndex(disk);
  expect(found).toEqual(expected);
}

async function repairKey(node: TestReplica, record: Uint8Array | undefined): Promise<boolean> {
  const repaired = node.replica.sweeper.repair(KEY, hashKey(KEY, false), record);
  await node.time.runReady();
  return (await repaired) !== undefined;
}

describe('a sweep', () => {
  test('counts the records, and changes nothing', async () => {
    const { disk, node } = await openFilled(KEYS);
    const before = summarizeTrees(node.replica.trees);
    const { commits } = disk;
    expect(node.replica.sweeper.liveBytes).toBeUndefined();
    const swept = await sweep(node);
    expect(swept).toMatchObject({ records: 700, dropped: 0, corrupt: 0, differing: 0 });
    // All records are in this partition.
    expect(node.replica.sweeper.liveBytes).toBe(swept?.keyBytes);
    expect(summarizeTrees(node.replica.trees)).toEqual(before);
    expect(disk.commits).toBe(commits);
  });

  test('removes the chosen records with everything that belongs to them, and counts the rest', async () => {
    const { disk, node } = await openFilled(KEYS);
    const counts = () => node.replica.trees.counts(PARTITION);
    // `earliestMs` is when tombstone GC could first drop a record. The clock starts at a whole
    // second. The first tombstone has the time 3, and the first expiring record expires at 40.
    expect(node.replica.trees.dropTimes(PARTITION).earliestMs % 1_000).toBe(3);
    expect(await sweep(node, { drop: isTombstone })).toMatchObject({ records: 525, dropped: 175 });
    expect(counts()).toMatchObject({ records: 525, tombstones: 0, expiring: 175 });
    expect(node.replica.trees.dropTimes(PARTITION).earliestMs % 1_000).toBe(40);
    await expectAllAgree(disk, node);
    expect(await readOne(node, KEYS[2] as Buffer)).toEqual({ kind: 'absent' });
    // Memory must not say that the key is still there.
    const again = recordFor({ key: KEYS[2] as Buffer, atMs: 1, kind: 'put' });
    expect(await applyOne(node, KEYS[2] as Buffer, again)).toEqual({ kind: 'applied' });
    await expectAllAgree(disk, node);
  });

  test('runs between commits, and counts a record only once if it is written meanwhile', async () => {
    const { disk, node } = await openFilled(KEYS.slice(0, 600));
    let written = 0;
    const drop = (record: Uint8Array): boolean => {
      // For each record that the sweep visits, write another key. The stride of 131 scatters them.
      const key = KEYS[(written * 131) % KEYS.length] as Buffer;
      const kind = kindOf(written);
      written += 1;
      const call = applyCall(key, recordFor({ key, atMs: 700 + written, kind }));
      if (written < 700) node.replica.apply(call, 0);
      return isTombstone(record);
    };
    expect(await sweep(node, { drop })).toMatchObject({ differing: 0 });
    await expectAllAgree(disk, node);
  });

  test('holds up no write while it reads, and sees what was written meanwhile', async () => {
    const { disk, node } = await openFilled();
    const getMany = disk.store.getMany.bind(disk.store);
    const slowDisk = new EventEmitter();
    vi.spyOn(disk.store, 'getMany').mockImplementationOnce(async (keys) => {
      const [records] = await Promise.all([getMany(keys), once(slowDisk, 'read')]);
      return records;
    });
    const swept = node.replica.sweeper.sweep(PARTITION, { ...PLAIN_SWEEP, drop: isTombstone });
    await node.time.runReady();
    for (const key of KEYS.slice(0, 25)) {
      const record = recordFor({ key, atMs: 100, kind: 'put' });
      expect(await applyOne(node, key, record)).toEqual({ kind: 'applied' });
    }
    slowDisk.emit('read');
    await node.time.runReady();
    expect(await swept).toMatchObject({ records: 25, dropped: 0, corrupt: 0, differing: 0 });
    await expectAllAgree(disk, node);
  });

  test('that is aborted during a pause ends at once, and the next one checks everything', async () => {
    const { disk, node } = await openFilled(KEYS);
    const abort = new AbortController();
    const swept = node.replica.sweeper.sweep(PARTITION, {
      isThrottled: true,
      signal: abort.signal,
    });
    await node.time.runReady();
    abort.abort(new Error('the node stops'));
    await expect(swept).rejects.toThrow('the node stops');
    expect(await sweep(node)).toMatchObject({ records: 700, differing: 0 });
    await expectAllAgree(disk, node);
  });

  test('has no effect if the trees are rebuilt meanwhile', async () => {
    const { disk, node } = await openFilled(KEYS);
    await damage(disk, KEY);
    let seen = 0;
    const drop = (): boolean => {
      seen += 1;
      // Midway, a commit fails. The replica then reopens its store and rebuilds the trees.
      if (seen !== 300) return false;
      disk.failNextCommit = 'lost';
      node.replica.apply(applyCall(OTHER, recordFor({ key: OTHER, atMs: 1_000, kind: 'put' })), 0);
      return false;
    };
    const swept = node.replica.sweeper
      .sweep(PARTITION, { ...PLAIN_SWEEP, drop })
      .catch(() => undefined);
    await node.time.advance(5_000);
    expect(await swept).toBeUndefined();
    expect(seen).toBeLessThan(699);
    await expectAllAgree(disk, node);
    expect(await sweep(node)).toMatchObject({ records: 699, corrupt: 1, differing: 0 });
  });

  test('finds unindexed records that have changed on disk unnoticed, and a rebuild corrects the trees and the segment index', async () => {
    const { disk, node } = await openFilled();
    for (const key of [KEY, OTHER]) node.replica.index.markUnindexed(key);
    await editDisk(disk, recordKey(KEY), undefined);
    await editDisk(disk, recordKey(OTHER), recordFor({ key: OTHER, atMs: 0, kind: 'put' }));
    await editDisk(disk, segmentEntryKey(hashKey(THIRD, false), THIRD), undefined);
    const unknownKey = KEYS[30] as Buffer;
    await editDisk(
      disk,
      recordKey(unknownKey),
      recordFor({ key: unknownKey, atMs: 1, kind: 'put' }),
    );
    const found = await sweep(node);
    // KEY, OTHER and THIRD. The sweep cannot see `unknownKey`, which the segment index lacks.
    expect(found?.differing).toBe(3);
    const rebuilt = node.replica.sweeper.rebuild(PLAIN_SWEEP.signal);
    await node.time.runReady();
    await rebuilt;
    expect(node.replica.trees.ready).toBe(true);
    await expectAllAgree(disk, node);
    expect(await sweep(node)).toMatchObject({ records: 20, differing: 0 });
    // A scrub pass has 256 partitions, and two sweeps have run.
    expect(await node.replica.status()).toMatchObject({ treesDiffered: 3, scrubPasses: 2 / 256 });
  });

  test('treats indexed records that the disk has lost or reverted as damaged, until they are replaced', async () => {
    const { disk, node } = await openFilled();
    await editDisk(disk, recordKey(KEY), undefined);
    await editDisk(disk, recordKey(OTHER), recordFor({ key: OTHER, atMs: 0, kind: 'put' }));
    expect(await sweep(node)).toMatchObject({ corrupt: 2, differing: 0 });
    for (const [i, key] of [KEY, OTHER].entries()) {
      const record = recordFor({ key, atMs: i + 1, kind: kindOf(i) });
      expect(await applyOne(node, key, record)).toMatchObject({ code: 'RECORD_CORRUPT' });
      const repaired = node.replica.sweeper.repair(key, hashKey(key, false), record);
      await node.time.runReady();
      expect(await repaired).toBe('replaced');
      expect(await readOne(node, key)).toMatchObject({ kind: 'found', record });
    }
    expect(await sweep(node)).toMatchObject({ records: 20, corrupt: 0, differing: 0 });
    await expectAllAgree(disk, node);
  });

  test.each([
    ['nothing', undefined],
    ['an older record', recordFor({ key: OTHER, atMs: 0, kind: 'put' })],
  ])('is not needed for a read to refuse %s in place of what was written', async (_, found) => {
    const { disk, node } = await openFilled();
    await editDisk(disk, recordKey(OTHER), found);
    expect(await readOne(node, OTHER)).toMatchObject({ kind: 'refused', code: 'RECORD_CORRUPT' });
    expect(node.replica.corruptKeys).toHaveLength(1);
  });

  test('does not begin while the trees are rebuilt', async () => {
    const { disk } = await openFilled();
    await crash(disk);
    disk.indexLoadGate = new Promise(() => {});
    expect(await sweep(await openTestReplica(disk))).toBeUndefined();
  });

  test('that is throttled does not delay repairs, and pauses only briefly after a slow step', async () => {
    const { disk, node } = await openFilled(KEYS);
    await damage(disk, KEY);
    const slow = new EventEmitter();
    disk.commitGate = once(slow, 'over').then(() => undefined);
    let isSwept = false;
    const swept = node.replica.sweeper
      .sweep(PARTITION, { ...PLAIN_SWEEP, drop: isTombstone, isThrottled: true })
      .finally(() => {
        isSwept = true;
      });
    // The first step takes a minute. The pause after a step is still at most half a second.
    await node.time.advance(60_000);
    disk.commitGate = undefined;
    slow.emit('over');
    await node.time.runReady();
    expect(isSwept).toBe(false);
    expect(await repairKey(node, recordFor({ key: KEY, atMs: 50, kind: 'put' }))).toBe(true);
    expect(isSwept).toBe(false);
    await node.time.advance(1_000);
    expect(await swept).toMatchObject({ dropped: 175 });
    expect(await sweep(node)).toMatchObject({ records: 525, corrupt: 0, differing: 0 });
    await expectAllAgree(disk, node);
  });

  test('rejects if the disk fails, and the next one is complete', async () => {
    const { disk, node } = await openFilled();
    disk.failNextCommit = 'lost';
    const swept = node.replica.sweeper.sweep(PARTITION, { ...PLAIN_SWEEP, drop: isTombstone });
    const refused = expect(swept).rejects.toMatchObject({
      code: 'STORE_FAILED',
      outcome: 'unknown',
    });
    await node.time.advance(5_000);
    await refused;
    expect(await sweep(node)).toMatchObject({ records: 20, differing: 0 });
    await expectAllAgree(disk, node);
  });
});

describe('a damaged record', () => {
  test('is found by a sweep, is left out of the digest of its segment, and is remembered', async () => {
    const { disk, node } = await openFilled();
    await damage(disk, KEY);
    expect(await sweep(node)).toMatchObject({ records: 19, dropped: 0, corrupt: 1, differing: 0 });
    await expectAllAgree(disk, node);
    expect(node.replica.corruptKeys.map(({ key }) => Buffer.from(key))).toEqual([KEY]);
    expect(await sweep(node)).toMatchObject({ corrupt: 1, differing: 0 });
  });

  test.each(['another record', 'nothing'])(
    'is replaced by %s, and takes writes again',
    async (what) => {
      const { disk, node } = await openFilled();
      await damage(disk, KEY);
      const newer = recordFor({ key: KEY, atMs: 90, kind: 'put' });
      expect(await readOne(node, KEY)).toMatchObject({ code: 'RECORD_CORRUPT' });
      expect(await applyOne(node, KEY, newer)).toMatchObject({ code: 'RECORD_CORRUPT' });
      const other = recordFor({ key: KEY, atMs: 50, kind: 'put' });
      expect(await repairKey(node, what === 'nothing' ? undefined : other)).toBe(true);
      expect(await readOne(node, KEY)).toMatchObject({
        kind: what === 'nothing' ? 'absent' : 'found',
      });
      expect(await sweep(node)).toMatchObject({ corrupt: 0, differing: 0 });
      await expectAllAgree(disk, node);
      expect(await applyOne(node, KEY, newer)).toEqual({ kind: 'applied' });
      await expectAllAgree(disk, node);
      // `mended` counts the repaired records.
      expect(await node.replica.status()).toMatchObject({ corruptKeys: 0, mended: 1 });
    },
  );

  test('stays repaired when an index load that began earlier reaches it', async () => {
    const { disk, node } = await openFilled();
    const record = await disk.store.get(recordKey(KEY));
    await damage(disk, KEY);
    const resumeIndexLoad = closeGate(disk, 'indexLoadGate');
    void node.replica.sweeper.reloadIndex();
    await node.time.runReady();
    await readOne(node, KEY);
    expect(await repairKey(node, record)).toBe(true);
    resumeIndexLoad();
    await node.time.runReady();
    expect(await node.replica.status()).toMatchObject({ filterComplete: true, corruptKeys: 0 });
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'found' });
  });

  test('is not replaced if it can be read after all', async () => {
    const { disk, node } = await openFilled();
    const record = await disk.store.get(recordKey(KEY));
    await damage(disk, KEY);
    await readOne(node, KEY);
    await editDisk(disk, recordKey(KEY), record);
    expect(await repairKey(node, undefined)).toBe(true);
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'found' });
    expect(node.replica.corruptKeys).toEqual([]);
    await expectAllAgree(disk, node);
  });
});

async function checkDisk(node: TestReplica) {
  const checked = node.replica.checkDisk(new AbortController().signal, () => {});
  await node.time.runReady();
  return checked;
}

describe('a check of the disk', () => {
  test('reads all records, and marks the damaged ones for repair', async () => {
    const { disk, node } = await openFilled(KEYS);
    await damage(disk, OTHER);
    expect(await checkDisk(node)).toEqual({ records: KEYS.length, misread: 0, misreadKeys: [] });
    expect(node.replica.corruptKeys.map(({ key }) => toHex(key))).toEqual([toHex(OTHER)]);
  });

  test('reports a key for which a point read and a scan disagree, unless it was written in between', async () => {
    const { disk, node } = await openFilled();
    const { store } = disk;
    const [get, getMany] = [store.get.bind(store), store.getMany.bind(store)];
    const earlier = recordFor({ key: KEY, atMs: 0, kind: 'put' });
    const isStale = (storeKey: Uint8Array) => recordKey(KEY).equals(storeKey);
    // Point reads of KEY return an older record than the scan. OTHER really changes between the
    // two.
    vi.spyOn(store, 'get').mockImplementation(async (key) => (isStale(key) ? earlier : get(key)));
    vi.spyOn(store, 'getMany').mockImplementation(async (keys) => {
      await editDisk(disk, recordKey(OTHER), recordFor({ key: OTHER, atMs: 99, kind: 'put' }));
      return (await getMany(keys)).map((found, at) =>
        isStale(keys[at] as Uint8Array) ? earlier : found,
      );
    });
    const { misread, misreadKeys } = await checkDisk(node);
    expect([misread, misreadKeys.map(toHex)]).toEqual([1, [toHex(KEY)]]);
  });
});

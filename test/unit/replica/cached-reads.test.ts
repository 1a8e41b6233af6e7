// Tests that reads and scans use the replica's caches when they should, and always return what is
// on disk. "Scans" in src/replica/README.md describes what is cached, and when.
//
// A replica caches records, an index of all headers, and the sorted keys of ranges that are scanned
// repeatedly. So loops that repeat a scan warm the caches. `closeGate` blocks the disk at one point
// until the function that it returns is called: by default before a commit writes, with
// `commitResultGate` when the batch is readable but not yet reported, and with `readResultGate`
// before a read returns. A write is answered with `kept` if the replica keeps a newer record.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { INDEX_BYTES_PER_KEY, SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { addPartition, emptyPartitionSet } from '../../../src/core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../../src/core/cluster/placement.js';
import { encodeRecord, headerOf } from '../../../src/core/records/record.js';
import { encodeVersion, readVersion } from '../../../src/core/records/version.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { ReplicaFailure, ReplicaPage, ReplicaScan } from '../../../src/io/messages/peer.js';
import { CorruptKeys } from '../../../src/replica/store/corrupt-keys.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { KnownRecords } from '../../../src/replica/commit/known-records.js';
import { RangeScans } from '../../../src/replica/reads/range-scan.js';
import { Trees } from '../../../src/replica/merkle/trees.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { closeGate, createFaultyDisk, type FaultyDisk } from './faulty-disk.js';
import {
  applyCall,
  applyOne,
  bytes,
  closeReplica,
  openTestReplica,
  prepareOne,
  readCall,
  readOne,
  recordOf,
  scanOf,
  START_WALL_MS,
  type TestReplica,
  PLAIN_SWEEP,
} from './fixtures.js';
import { recordFor } from './tree-fixtures.js';
import { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';

const KEY = bytes('key');

const horizonAt = (atMs: number) =>
  encodeVersion({ wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 0, writerLo: 0 });

async function scanPage(node: TestReplica, choices: Partial<ReplicaScan> = {}): Promise<unknown> {
  const page = node.replica.scan(scanOf(choices), Infinity);
  await node.time.runReady();
  return toComparable(await page);
}

const hexOf = (part: Uint8Array) => Buffer.from(part).toString('hex');

/** The page in a form that can be compared, whatever class its bytes have. */
function toComparable(page: ReplicaPage | ReplicaFailure): unknown {
  if (page.kind !== 'page') return page.message;
  return {
    entries: page.entries.map(({ key, record }) => [hexOf(key), hexOf(record)]),
    corrupt: page.corrupt.map(hexOf),
    scannedTo: page.scannedTo && hexOf(page.scannedTo),
    digest: page.digest && hexOf(page.digest),
  };
}

/** The answer to a read of the record, in the same form. */
async function readRecord(node: TestReplica, key: Uint8Array): Promise<unknown> {
  const answer = await readOne(node, key);
  return answer?.kind === 'found' && answer.record !== undefined
    ? [hexOf(answer.header), hexOf(answer.record)]
    : answer?.kind;
}

const { clock } = createVirtualTime();
const UNLOADED_CACHES = new KnownRecords(
  await createMemoryStoreOpener().open(),
  false,
  { clock, log: silentLog, random: seededRandom(1) },
  SMALL_MEMORY,
  new Trees(),
  new CorruptKeys(clock, 0),
  new ChangeBuffer({ clock, random: seededRandom(1) }),
);

/**
 * Returns the page as it is on disk. It uses a new `RangeScans` whose index is never loaded, so
 * nothing comes from a cache.
 */
async function pageOnDisk(
  disk: FaultyDisk,
  { replica, time }: TestReplica,
  choices: Partial<ReplicaScan>,
): Promise<unknown> {
  const horizons = Array.from({ length: PARTITIONS }, (_, partition) =>
    replica.horizons.of(partition),
  );
  const scans = new RangeScans(
    disk.store,
    UNLOADED_CACHES,
    new HorizonTable(horizons),
    time.clock,
    time.timers,
  );
  return toComparable(await scans.page(scanOf(choices), Infinity));
}

test('the record of a round is not read from the disk for the next round', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  for (const atMs of [1, 3]) {
    const version = readVersion(horizonAt(atMs), 0);
    const fields = { version, tombstone: false, value: bytes(`${atMs}`) };
    const record = encodeRecord(KEY, { ...fields, dedupTable: encodeDedupTable(version) });
    await applyOne(node, KEY, record);
    const before = disk.keysRead;
    expect(await prepareOne(node, KEY, horizonAt(atMs + 1))).toEqual({ kind: 'promised', record });
    expect(disk.keysRead).toBe(before);
  }
});

test('a key that was never written is absent without a read of the disk', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  await node.time.runReady();
  const before = disk.keysRead;
  expect(await readOne(node, KEY)).toEqual({ kind: 'absent' });
  expect(disk.keysRead).toBe(before);
});

describe('a record that has been read', () => {
  test('is read again without the disk, and so is the record that replaces it', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    await applyOne(node, KEY, recordOf(KEY, 1));
    const first = await readRecord(node, KEY);
    const before = disk.keysRead;
    expect(await readRecord(node, KEY)).toEqual(first);
    expect(disk.keysRead).toBe(before);
    await applyOne(node, KEY, recordOf(KEY, 2));
    expect(await readOne(node, KEY)).toMatchObject({
      header: Uint8Array.from(headerOf(recordOf(KEY, 2))),
    });
    expect(disk.keysRead).toBe(before);
  });

  test('need not be read for the next write, even after a restart', async () => {
    const disk = createFaultyDisk();
    const first = await openTestReplica(disk);
    await applyOne(first, KEY, recordOf(KEY, 1));
    await closeReplica(first);
    const node = await openTestReplica(disk);
    await readOne(node, KEY);
    const before = disk.keysRead;
    expect(await applyOne(node, KEY, recordOf(KEY, 0))).toMatchObject({ kind: 'kept' });
    expect(disk.keysRead).toBe(before);
  });

  test.each(['read', 'scan'])('is not cached if a write came during the %s', async (how) => {
    const disk = createFaultyDisk();
    const first = await openTestReplica(disk);
    await applyOne(first, KEY, recordOf(KEY, 1));
    await closeReplica(first);
    const node = await openTestReplica(disk);
    // The scan below has its keys in memory, and reads only the record.
    for (let i = 0; i < 2; i++) await scanPage(node, { asDigest: true });
    const endRead = closeGate(disk, 'readResultGate');
    const read = readCall(KEY);
    if (how === 'read') node.replica.read(read, 0, 'record');
    const scan = how === 'scan' ? node.replica.scan(scanOf(), Infinity) : undefined;
    await node.time.runReady();
    disk.readResultGate = undefined;
    expect(await applyOne(node, KEY, recordOf(KEY, 3))).toEqual({ kind: 'applied' });
    endRead();
    await node.time.runReady();
    await scan;
    expect(await applyOne(node, KEY, recordOf(KEY, 2))).toMatchObject({ kind: 'kept' });
    expect(await readOne(node, KEY)).toMatchObject({
      header: Uint8Array.from(headerOf(recordOf(KEY, 3))),
    });
    expect(await scanPage(node)).toEqual(await pageOnDisk(disk, node, {}));
  });
});

describe('a page that is read repeatedly', () => {
  test('comes from memory, with all changed and added records', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    const keys = Array.from({ length: 40 }, (_, i) => bytes(`key/${String(i).padStart(2, '0')}`));
    for (const key of keys) await applyOne(node, key, recordOf(key, 1));
    for (let i = 0; i < 2; i++) await scanPage(node);
    const { storeReads } = await node.replica.status();
    expect(await scanPage(node)).toEqual(await pageOnDisk(disk, node, {}));
    expect(await node.replica.status()).toMatchObject({ storeReads });
    const [changed, other] = keys as [Buffer, Buffer];
    await applyOne(node, changed, recordOf(changed, 2));
    expect(await scanPage(node)).toEqual(await pageOnDisk(disk, node, {}));
    expect(await node.replica.status()).toMatchObject({ storeReads });
    const between = Buffer.concat([other, bytes('+')]);
    await applyOne(node, between, recordOf(between, 1));
    expect(await scanPage(node)).toEqual(await pageOnDisk(disk, node, {}));
  });

  test('has a new key as soon as another reader may have seen it', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    await applyOne(node, KEY, recordOf(KEY, 1));
    for (let i = 0; i < 5; i++) await scanPage(node);
    const next = bytes('key 2');
    const startCommit = closeGate(disk);
    const reportCommit = closeGate(disk, 'commitResultGate');
    node.replica.apply(applyCall(next, recordOf(next, 1)), 0);
    await node.time.runReady();
    // This page is read while the batch is being written. It must not be cached.
    for (let i = 0; i < 5; i++) await scanPage(node);
    startCommit();
    await node.time.runReady();
    expect(await readOne(node, next)).toMatchObject({ kind: 'found' });
    expect(await scanPage(node)).toEqual(await pageOnDisk(disk, node, {}));
    reportCommit();
    await node.time.runReady();
    expect(await scanPage(node)).toEqual(await pageOnDisk(disk, node, {}));
  });
});

test('a page is never older than what another reader has seen of a batch that is being written', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  await applyOne(node, KEY, recordOf(KEY, 1));
  for (let i = 0; i < 5; i++) await scanPage(node);
  const reportCommit = closeGate(disk, 'commitResultGate');
  node.replica.apply(applyCall(KEY, recordOf(KEY, 2)), 0);
  await node.time.runReady();
  const newer = [hexOf(headerOf(recordOf(KEY, 2))), hexOf(recordOf(KEY, 2))];
  expect(await readRecord(node, KEY)).toEqual(newer);
  for (let i = 0; i < 3; i++) {
    expect(await scanPage(node)).toMatchObject({ entries: [[hexOf(KEY), newer[1]]] });
  }
  reportCommit();
  await node.time.runReady();
  expect(await scanPage(node)).toMatchObject({ entries: [[hexOf(KEY), newer[1]]] });
});

test('a page leaves out hidden records as soon as the horizon is committed', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  await applyOne(node, KEY, recordFor({ key: KEY, atMs: 1, kind: 'delete' }));
  for (let i = 0; i < 5; i++) expect(await scanPage(node)).toMatchObject({ entries: [{}] });
  // Blocking commits keeps the hidden record on disk.
  const resumeCommit = closeGate(disk);
  const horizon = horizonAt(2);
  const state = { promised: horizon, sealed: horizon, committed: horizon };
  const adopted = node.replica.horizons.adopt(partitionOf(hashKey(KEY, false)), state);
  expect(await scanPage(node)).toMatchObject({ entries: [] });
  resumeCommit();
  await node.time.runReady();
  await adopted;
});

test('a longer page replaces the cached one', async () => {
  const node = await openTestReplica(createFaultyDisk());
  const keys = Array.from({ length: 60 }, (_, i) => bytes(`key ${100 + i}`));
  for (const key of keys) await applyOne(node, key, recordOf(key, 1));
  for (let i = 0; i < 3; i++) await scanPage(node, { limit: 2 });
  for (let i = 0; i < 5; i++) await scanPage(node, { limit: 60 });
  const { storeReads } = await node.replica.status();
  await scanPage(node, { limit: 60 });
  expect((await node.replica.status()).storeReads).toBe(storeReads);
});

/** How many keys a load of sorted keys reads ahead. */
const READ_AHEAD_KEYS = 128;

const keyAt = (at: number) => bytes(`key/${1_000 + at}`);
const between = (from: number, to: number) => ({ gte: keyAt(from), lt: keyAt(to) });
/** `whole` has the partitions for which a scan returns whole records. */
const HEADERS_ONLY = { whole: emptyPartitionSet(), limit: 1_000 };

async function openWithKeys(count: number, memory = SMALL_MEMORY) {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk, { memory });
  for (let at = 0; at < count; at++)
    node.replica.apply(applyCall(keyAt(at), recordOf(keyAt(at), 1)), 0);
  await node.time.advance(100);
  /** Scans a page, checks it against the disk, and returns how many entries it read from disk. */
  const countDiskReads = async (choices: Partial<ReplicaScan>): Promise<number> => {
    const reads = () => disk.keysRead + disk.scanned.keys + disk.scanned.records;
    const before = reads();
    const page = await scanPage(node, choices);
    const after = reads();
    expect(page).toEqual(await pageOnDisk(disk, node, choices));
    return after - before;
  };
  return { disk, node, countDiskReads };
}

describe.each([
  ['values', {}],
  ['a digest', { asDigest: true }],
])('a short scan for %s', (_, kind) => {
  test.each([false, true])('at first reads only what it needs (reverse: %s)', async (reverse) => {
    const { countDiskReads } = await openWithKeys(300);
    // Each scan starts next to the one before, like those of a stream's appends.
    for (let at = 140; at < 160; at++) {
      // Each page reads one entry more than its limit, to see whether the range goes on.
      const start = reverse ? { lt: keyAt(at) } : { gte: keyAt(at) };
      expect(await countDiskReads({ ...kind, ...start, reverse, limit: 1 })).toBe(2);
    }
  });

  test('loads keys if an earlier scan has read its first key', async () => {
    const { countDiskReads } = await openWithKeys(300);
    expect(await countDiskReads({ ...kind, ...between(10, 20) })).toBe(10);
    expect(await countDiskReads({ ...kind, ...between(15, 25) })).toBe(10 + READ_AHEAD_KEYS);
    expect(await countDiskReads({ ...HEADERS_ONLY, ...between(16, 140) })).toBe(0);
  });

  test('loads keys only once if it finds the same key from ever new starts', async () => {
    const { node } = await openWithKeys(10);
    const { storeReads } = await node.replica.status();
    for (let now = 10; now < 30; now++)
      await scanPage(node, { ...kind, lt: keyAt(now), reverse: true, limit: 1 });
    // One read for each scan, and one load.
    expect(await node.replica.status()).toMatchObject({ storeReads: storeReads + 20 + 1 });
  });

  test('stops reading the store when many empty ranges are polled', async () => {
    const { node } = await openWithKeys(0);
    const poll = async () => {
      for (let at = 0; at < 1_000; at++)
        await node.replica.scan(scanOf({ ...kind, ...between(at, at + 1) }), Infinity);
      return (await node.replica.status()).storeReads;
    };
    const polls = (async () => [await poll(), await poll(), await poll()])();
    await node.time.runReady();
    const [, second, third] = await polls;
    expect(third).toBe(second);
  });
});

test('a long count reads each key once, and caches the keys beyond the length of a short page', async () => {
  const { countDiskReads } = await openWithKeys(600);
  // A short page has up to 256 keys.
  expect(await countDiskReads({ ...HEADERS_ONLY, ...between(0, 600), maxBytes: 1e6 })).toBe(600);
  expect(await countDiskReads({ ...HEADERS_ONLY, ...between(256, 600), maxBytes: 1e6 })).toBe(0);
});

describe('a range that has been scanned twice', () => {
  test('serves other scans and counts in it without the disk, also after a new key', async () => {
    const { node, countDiskReads } = await openWithKeys(100);
    for (let i = 0; i < 2; i++) expect(await countDiskReads(between(10, 40))).toBeGreaterThan(0);
    expect(await countDiskReads(between(15, 25))).toBe(0);
    expect(await countDiskReads({ ...between(20, 30), reverse: true })).toBe(0);
    const added = bytes('key/1050+');
    await applyOne(node, added, recordOf(added, 1));
    expect(await countDiskReads({ ...between(11, 100), ...HEADERS_ONLY })).toBe(0);
  });

  test('caches the records of a long page only if the page is repeated', async () => {
    const { countDiskReads } = await openWithKeys(300);
    const long = { ...between(0, 300), limit: 1_000, maxBytes: 1e6 };
    await countDiskReads(long);
    // The second pass loads 128 keys, and the others are loaded once the records are in memory.
    expect([
      await countDiskReads(long),
      await countDiskReads(long),
      await countDiskReads(long),
    ]).toEqual([READ_AHEAD_KEYS + 300, 300 - READ_AHEAD_KEYS, 0]);
  });

  test('is cached despite a full key index if the same page is repeated', async () => {
    const memory = { ...SMALL_MEMORY, indexBytes: 50 * INDEX_BYTES_PER_KEY };
    const { countDiskReads } = await openWithKeys(100, memory);
    expect(await countDiskReads(between(70, 80))).toBe(10);
    await countDiskReads(between(70, 80));
    expect(await countDiskReads(between(70, 80))).toBe(0);
  });

  test('reports a record that is damaged afterwards', async () => {
    const { disk, node } = await openWithKeys(20);
    for (let i = 0; i < 2; i++) await scanPage(node, HEADERS_ONLY);
    await disk.store
      .batch()
      // The record of another key fails its checksum.
      .put(recordKey(keyAt(5)), recordOf(KEY, 1))
      .commit({ sync: true });
    for (const choices of [between(1, 20), HEADERS_ONLY]) {
      const page = await scanPage(node, choices);
      expect(page).toMatchObject({ corrupt: [hexOf(keyAt(5))] });
      expect(page).toEqual(await pageOnDisk(disk, node, choices));
    }
  });

  test('has a key that damage had hidden and a write has replaced, after the next scrub', async () => {
    const { disk, node } = await openWithKeys(20);
    const hidden = keyAt(5);
    await disk.store.batch().del(recordKey(hidden)).commit({ sync: true });
    for (let i = 0; i < 2; i++) await scanPage(node, HEADERS_ONLY);
    await applyOne(node, hidden, recordOf(hidden, 2));
    const swept = node.replica.sweeper.sweep(partitionOf(hashKey(hidden, false)), PLAIN_SWEEP);
    await node.time.runReady();
    await swept;
    expect(await scanPage(node, HEADERS_ONLY)).toMatchObject({ entries: { length: 20 } });
  });

  test('has a key that damage had hidden as soon as it is repaired', async () => {
    const { disk, node } = await openWithKeys(20);
    const hidden = keyAt(5);
    await disk.store.batch().del(recordKey(hidden)).commit({ sync: true });
    for (let i = 0; i < 2; i++) await scanPage(node, HEADERS_ONLY);
    await readOne(node, hidden);
    const repaired = node.replica.sweeper.repair(
      hidden,
      hashKey(hidden, false),
      recordOf(hidden, 1),
    );
    await node.time.runReady();
    expect(await repaired).toBe('replaced');
    expect(await scanPage(node, HEADERS_ONLY)).toMatchObject({ entries: { length: 20 } });
  });
});

test('a horizon hides the header of an expired record, too', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  await applyOne(node, KEY, recordFor({ key: KEY, atMs: 1, kind: 'expire' }));
  const resumeCommit = closeGate(disk);
  const horizon = horizonAt(1e9);
  const state = { promised: horizon, sealed: horizon, committed: horizon };
  const adopted = node.replica.horizons.adopt(partitionOf(hashKey(KEY, false)), state);
  await node.time.runReady();
  expect(await readOne(node, KEY, 'record')).toMatchObject({ kind: 'absent' });
  expect(await readOne(node, KEY, 'header')).toMatchObject({ kind: 'absent' });
  resumeCommit();
  await node.time.runReady();
  await adopted;
});

describe.each([
  ['a digest', { asDigest: true }],
  ['a page of extended headers', { whole: emptyPartitionSet() }],
])('%s', (_, choices) => {
  const keys = Array.from({ length: 60 }, (__, i) => bytes(`key/${100 + i}`));
  const middle = keys[30] as Buffer;

  async function fill(
    makeRecord = (key: Buffer, at: number) => recordOf(key, 1, 'x'.repeat(9 * at)),
  ) {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    for (const [at, key] of keys.entries()) await applyOne(node, key, makeRecord(key, at));
    return { disk, node };
  }

  test('reads no value, and ends at the same key as a page that is built from records', async () => {
    const { disk, node } = await fill();
    for (let maxBytes = 1; maxBytes < 25_000; maxBytes += 499) {
      const request = { ...choices, maxBytes, gte: bytes(`a${maxBytes}`) };
      expect(await scanPage(node, request)).toEqual(await pageOnDisk(disk, node, request));
    }
    expect([disk.scanned.records, disk.scanned.keys > 0]).toEqual([0, true]);
  });

  test.each([1, 20])('respects expiry and horizons if one key in %i expires', async (every) => {
    const { disk, node } = await fill((key, at) =>
      recordFor({ key, atMs: 1, kind: at >= 5 && (at + 10) % every === 0 ? 'expire' : 'put' }),
    );
    const before = await scanPage(node, choices);
    expect(before).toEqual(await pageOnDisk(disk, node, choices));
    const resumeCommit = closeGate(disk);
    const horizon = horizonAt(1e9);
    const state = { promised: horizon, sealed: horizon, committed: horizon };
    const adopted = node.replica.horizons.adopt(partitionOf(hashKey(middle, false)), state);
    const after = await pageOnDisk(disk, node, choices);
    expect(after).not.toEqual(before);
    for (let i = 0; i < 3; i++) expect(await scanPage(node, choices)).toEqual(after);
    resumeCommit();
    await node.time.runReady();
    await adopted;
  });

  test('is not older than a batch that other readers can see already', async () => {
    const { disk, node } = await fill();
    const reportCommit = closeGate(disk, 'commitResultGate');
    node.replica.apply(applyCall(middle, recordOf(middle, 2)), 0);
    await node.time.runReady();
    expect(await scanPage(node, choices)).toEqual(await pageOnDisk(disk, node, choices));
    expect(disk.scanned.records).toBe(0);
    reportCommit();
    await node.time.runReady();
  });

  test('reports a damaged key, and a record whose damage a read has found', async () => {
    const { disk, node } = await fill();
    const garbled = bytes('key/11?');
    // The record of another key fails its checksum.
    const foreign = recordOf(KEY, 1);
    await disk.store.batch().put(recordKey(garbled), foreign).commit({ sync: true });
    expect(await scanPage(node, choices)).toMatchObject({ corrupt: [hexOf(garbled)] });
    await disk.store.batch().put(recordKey(middle), foreign).commit({ sync: true });
    await readOne(node, middle);
    expect(await scanPage(node, { ...choices, gte: middle })).toMatchObject({
      corrupt: [hexOf(middle)],
    });
  });

  test('asks for few keys at a time among large values', async () => {
    const { disk, node } = await fill((key, at) => recordOf(key, 1, 'x'.repeat(at < 6 ? 1e6 : 1)));
    expect(await scanPage(node, choices)).toEqual(await pageOnDisk(disk, node, choices));
    expect(disk.scanned.keys).toBeLessThan(10);
  });
});

test('a page reads only one record more than it holds', async () => {
  const disk = createFaultyDisk();
  const node = await openTestReplica(disk);
  for (let i = 0; i < 2_000; i++)
    node.replica.apply(applyCall(bytes(`${i}`), recordOf(bytes(`${i}`), 1)), 0);
  await node.time.advance(100);
  await scanPage(node, { limit: 1_100 });
  expect(disk.scanned.records).toBe(1_101);
});

describe('after any writes, reads, horizons and failed commits,', () => {
  const KEYS = Array.from({ length: 12 }, (_, i) => bytes(`${i % 3}/${i}`));
  const key = fc.constantFrom(...KEYS);
  const partition = key.map((one) => partitionOf(hashKey(one, false)));
  const bound = fc.constantFrom('', '0/', '1/', '1/4', '2/', '2/8').map(bytes);
  const some = fc.subarray(KEYS).map((keys) => {
    const partitions = emptyPartitionSet();
    for (const one of keys) addPartition(partitions, partitionOf(hashKey(one, false)));
    return partitions;
  });
  const request = fc.record(
    {
      gte: bound,
      lt: bound,
      reverse: fc.boolean(),
      limit: fc.integer({ min: 1, max: 14 }),
      maxBytes: fc.integer({ min: 1, max: 900 }),
      partitions: some,
      whole: some,
      asDigest: fc.boolean(),
    },
    { requiredKeys: [] },
  );
  const kind = fc.constantFrom('put', 'put', 'delete', 'expire');
  const step = fc.oneof(
    { weight: 4, arbitrary: fc.record({ action: fc.constant('write' as const), key, kind }) },
    { weight: 3, arbitrary: fc.record({ action: fc.constant('read' as const), key }) },
    {
      weight: 4,
      arbitrary: fc.record({ action: fc.constant('scan' as const), request: fc.nat(2) }),
    },
    { weight: 1, arbitrary: fc.record({ action: fc.constant('horizon' as const), partition }) },
    { weight: 1, arbitrary: fc.constant({ action: 'fail' as const }) },
    { weight: 3, arbitrary: fc.constant({ action: 'wait' as const }) },
  );

  test.each([2, 100])(
    'a replica whose index has room for %i keys answers with what is on its disk',
    async (room) => {
      const memory = { ...SMALL_MEMORY, indexBytes: room * INDEX_BYTES_PER_KEY };
      const requests = fc.array(request, { minLength: 3, maxLength: 3 });
      const steps = fc.array(step, { maxLength: 60 });
      await fc.assert(
        fc.asyncProperty(requests, steps, async (ranges, history) => {
          const disk = createFaultyDisk();
          const node = await openTestReplica(disk, { memory });
          const { replica, time } = node;
          const pending: Promise<unknown>[] = [];
          for (const [i, one] of history.entries()) {
            const atMs = 2 * i + 1;
            if (one.action === 'write') {
              replica.apply(applyCall(one.key, recordFor({ ...one, atMs })), 0);
            } else if (one.action === 'read') replica.read(readCall(one.key), 0, 'record');
            else if (one.action === 'scan') {
              pending.push(replica.scan(scanOf(ranges[one.request]), Infinity));
            } else if (one.action === 'horizon') {
              const horizon = horizonAt(atMs);
              const state = { promised: horizon, sealed: horizon, committed: horizon };
              pending.push(replica.horizons.adopt(one.partition, state).catch(() => undefined));
            } else if (one.action === 'fail')
              disk.failNextCommit = i % 2 === 0 ? 'written' : 'lost';
            else await time.advance(1_100);
          }
          disk.failNextCommit = undefined;
          await time.advance(5_000);
          await Promise.all(pending);
          // The last pages are cached ones, except for what has changed.
          // Nine rounds of scans, with a write after the fifth.
          for (const [round, written] of [...KEYS.slice(0, 7), ...KEYS.slice(0, 2)].entries()) {
            for (const range of ranges) {
              expect(await scanPage(node, range)).toEqual(await pageOnDisk(disk, node, range));
            }
            if (round % 5 !== 4) continue;
            await applyOne(
              node,
              written,
              recordFor({ key: written, atMs: 500 + round, kind: 'put' }),
            );
          }
          for (const one of KEYS) {
            const [header, stored] = [replica.index.get(one), await disk.store.get(recordKey(one))];
            if (header !== undefined) expect(hexOf(header)).toBe(stored && hexOf(headerOf(stored)));
            if (stored !== undefined) expect(replica.index.mayHave(one)).toBe(true);
            const first = await readRecord(node, one);
            expect(await readRecord(node, one)).toEqual(first);
          }
        }),
        { seed: 8, numRuns: 60 },
      );
    },
  );
});

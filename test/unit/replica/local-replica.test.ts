// `recordOf(key, n)` builds a record whose version is n ms after the start of the virtual wall
// clock, and `stampedAt` returns n. A *copy* is a record that repair brings. A scan takes two sets
// of partitions, as bitmaps of 32 bytes: `partitions` to list, and `whole` for those whose values
// it wants too. A page's `scannedTo` is the last key examined, unless the range has ended.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { compareKeys } from '../../../src/core/scans/key-range.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { createInitialList } from '../../../src/core/members/member-list.js';
import {
  encodeRecord,
  expiryOf,
  HEADER_BYTES,
  headerOf,
  versionOf,
} from '../../../src/core/records/record.js';
import { computePageDigest } from '../../../src/core/scans/scan-digest.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { ApplyResponse, ReplicaPage, ReplicaScan } from '../../../src/io/messages/peer.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { openLocalReplica } from '../../../src/replica/local-replica.js';
import { tempFolder } from '../../support/temp-folder.js';
import { closeGate, createFaultyDisk } from './faulty-disk.js';
import {
  applyCall,
  applyOne,
  bytes,
  closeReplica,
  MAX_DRIFT_MS,
  openTestReplica,
  readCall,
  readOne,
  recordOf,
  scanOf,
  stampedAt,
  START_WALL_MS,
  type TestReplica,
  singleNodeOptions,
} from './fixtures.js';

const PING = { from: 'n9', gossipUpdates: [] };

const KEY = bytes('key');

function keysOf(page: ReplicaPage): string[] {
  return page.entries.map((entry) => Buffer.from(entry.key).toString());
}

async function scanPage({ replica, time }: TestReplica, choices: Partial<ReplicaScan> = {}) {
  const answer = replica.scan(scanOf(choices), Number.POSITIVE_INFINITY);
  await time.runReady();
  const page = await answer;
  if (page.kind !== 'page') throw new Error(page.message);
  return page;
}

async function openWithKeys(keys: readonly string[]): Promise<TestReplica> {
  const node = await openTestReplica(createMemoryStoreOpener());
  for (const key of keys) node.replica.apply(applyCall(bytes(key), recordOf(bytes(key), 1)), 0);
  await node.time.runReady();
  return node;
}

function bitmapOf(...partitions: number[]): Uint8Array {
  const bits = new Uint8Array(32);
  for (const partition of partitions) bits[partition >> 3] = 1 << (partition & 7);
  return bits;
}

describe('the request validation of a replica', () => {
  test('refuses a record that fails its checksum, or belongs to another key', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    const flipped = Buffer.from(recordOf(KEY, 1));
    // Flip a bit of the value, which follows the header of 25 bytes.
    flipped.writeUInt8(flipped.readUInt8(26) ^ 1, 26);
    const refusal = {
      kind: 'refused',
      code: 'INVALID_ARGUMENT',
      message: 'record: fails its checksum',
    };
    expect(await applyOne(node, KEY, flipped)).toEqual(refusal);
    expect(await applyOne(node, KEY, recordOf(bytes('other'), 1))).toEqual(refusal);
    expect(await applyOne(node, KEY, new Uint8Array(3))).toEqual(refusal);
    expect(await readOne(node, KEY)).toEqual({ kind: 'absent' });
  });

  test('refuses a write too far ahead, and accepts the same record as a copy without advancing its clock', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    // A replica accepts writes that are up to three times the maximum drift ahead.
    const farMs = 3 * MAX_DRIFT_MS + 1;
    const record = recordOf(KEY, farMs);
    expect(await applyOne(node, KEY, record)).toMatchObject({
      kind: 'refused',
      code: 'CLOCK_DRIFT',
      message: expect.stringContaining(`${farMs} ms ahead`) as unknown,
    });
    expect((await node.replica.status()).driftRefusals).toBe(1);
    expect(await applyOne(node, KEY, record, { source: 'copy' })).toEqual({ kind: 'applied' });
    expect(node.replica.hlc.latest.wallMs).toBeLessThan(START_WALL_MS);
    const edge = recordOf(bytes('edge'), 3 * MAX_DRIFT_MS);
    expect(await applyOne(node, bytes('edge'), edge)).toEqual({ kind: 'applied' });
  });

  test('observes accepted versions, so that its next stamp is above them', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    await applyOne(node, KEY, recordOf(KEY, MAX_DRIFT_MS));
    const stamping = node.replica.stamp();
    await node.time.runReady();
    expect((await stamping).wallMs).toBeGreaterThanOrEqual(START_WALL_MS + MAX_DRIFT_MS);
  });

  test('refuses requests with an older placement than its own, and never answers within the call', async () => {
    const node = await openTestReplica(createMemoryStoreOpener(), {
      firstList: createInitialList(
        { members: [{ id: 'n1', address: '', zone: '' }], replication: 1 },
        /* version */ 7,
      ),
    });
    const old = { placementVersion: 6 };
    const apply = applyCall(KEY, recordOf(KEY, 1), old);
    const read = readCall(KEY, old);
    node.replica.apply(apply, /* slot */ 0);
    node.replica.read(read, 0, 'record');
    expect([...apply.answers, ...read.answers]).toEqual([]);
    await node.time.runReady();
    const refusal = { kind: 'refused', code: 'PLACEMENT_CHANGED' };
    expect(apply.answers).toMatchObject([refusal]);
    expect(read.answers).toMatchObject([refusal]);
    expect(await node.replica.scan(scanOf(old), Infinity)).toMatchObject(refusal);
    const now = { placementVersion: 7 };
    expect(await applyOne(node, KEY, recordOf(KEY, 1), now)).toEqual({ kind: 'applied' });
  });
});

describe('reads of a replica', () => {
  test('return the record, its header, or that there is none', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    const record = recordOf(KEY, 1);
    await applyOne(node, KEY, record);
    const header = record.subarray(0, HEADER_BYTES);
    expect(await readOne(node, KEY)).toEqual({
      kind: 'found',
      header: Uint8Array.from(header),
      record: Uint8Array.from(record),
    });
    expect(await readOne(node, KEY, 'header')).toEqual({
      kind: 'found',
      header: Uint8Array.from(header),
    });
    expect(await readOne(node, bytes('none'))).toEqual({ kind: 'absent' });
  });

  test('that arrive in one event loop turn share one store read, and those past their deadline are not read', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    await applyOne(node, KEY, recordOf(KEY, 1));
    const before = disk.keysRead;
    await node.time.advance(10);
    const calls = [readCall(KEY), readCall(KEY, { deadlineMs: 10 }), readCall(bytes('none'))];
    for (const call of calls) node.replica.read(call, 0, 'record');
    await node.time.runReady();
    expect(calls.map((call) => call.answers.map((answer) => answer.kind))).toEqual([
      ['found'],
      ['refused'],
      ['absent'],
    ]);
    expect(calls[1]?.answers[0]).toMatchObject({ code: 'TIMED_OUT' });
    expect(disk.keysRead).toBe(before + 1);
  });

  test('of a cached header do not touch the disk, and earlier answers do not change', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    await applyOne(node, KEY, recordOf(KEY, 1));
    const before = disk.keysRead;
    const first = await readOne(node, KEY, 'header');
    expect(disk.keysRead).toBe(before);
    await applyOne(node, KEY, recordOf(KEY, 2));
    expect(first).toMatchObject({ header: Uint8Array.from(headerOf(recordOf(KEY, 1))) });
    expect(await readOne(node, KEY, 'header')).toMatchObject({
      header: Uint8Array.from(headerOf(recordOf(KEY, 2))),
    });
  });

  test('never return an older record while a batch is on disk but not yet reported as synced', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    await applyOne(node, KEY, recordOf(KEY, 1));
    // The batch reaches the disk, but its commit does not resolve until `reportCommit`.
    const reportCommit = closeGate(disk, 'commitResultGate');
    const write = applyCall(KEY, recordOf(KEY, 2));
    node.replica.apply(write, 0);
    await node.time.runReady();
    expect(write.answers).toEqual([]);
    const newer = Uint8Array.from(headerOf(recordOf(KEY, 2)));
    expect(await readOne(node, KEY)).toMatchObject({ header: newer });
    expect(await readOne(node, KEY, 'header')).toMatchObject({ header: newer });
    reportCommit();
    await node.time.runReady();
    expect(write.answers).toEqual([{ kind: 'applied' }]);
  });

  test('are all answered, however many there are', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    await applyOne(node, KEY, recordOf(KEY, 1));
    const calls = Array.from({ length: 5_000 }, () => readCall(KEY));
    for (const call of calls) node.replica.read(call, 0, 'header');
    await node.time.runReady();
    expect(calls.every((call) => call.answers.length === 1)).toBe(true);
    expect(calls.every((call) => call.answers[0]?.kind === 'found')).toBe(true);
  });
});

describe('scans of a replica', () => {
  test('return whole records or headers, as requested for each partition, and skip other partitions', async () => {
    const node = await openWithKeys(['a', 'b', 'c']);
    const [a, b] = ['a', 'b'].map((key) =>
      partitionOf(hashKey(bytes(key), /* keyGroups */ false)),
    ) as [number, number];
    const page = await scanPage(node, { partitions: bitmapOf(a, b), whole: bitmapOf(b) });
    expect(keysOf(page)).toEqual(['a', 'b']);
    expect(page.entries.map((entry) => entry.record.length > HEADER_BYTES)).toEqual([false, true]);
    expect(page.scannedTo).toBeUndefined();
  });

  test('return the expiry with the header', async () => {
    const node = await openWithKeys(['a']);
    const expiresAtMs = START_WALL_MS + 5_000;
    const version = versionOf(recordOf(bytes('b'), 1));
    const fields = { version, tombstone: false, expiresAtMs, value: bytes('v') };
    await applyOne(node, bytes('b'), encodeRecord(bytes('b'), fields));
    const page = await scanPage(node, { whole: new Uint8Array(32) });
    expect(page.entries.map(({ record }) => [record.length, expiryOf(record)])).toEqual([
      [HEADER_BYTES, undefined],
      // The expiry time takes 6 bytes.
      [HEADER_BYTES + 6, expiresAtMs],
    ]);
  });

  test('stop at the limit of keys or bytes, but always make progress', async () => {
    const node = await openWithKeys(['a', 'b', 'c', 'd']);
    const page = await scanPage(node, { limit: 2 });
    expect(keysOf(page)).toEqual(['a', 'b']);
    expect(page.scannedTo).toEqual(Uint8Array.from(bytes('b')));
    const small = await scanPage(node, { maxBytes: 1, reverse: true });
    expect(keysOf(small)).toEqual(['d']);
    expect(small.scannedTo).toEqual(Uint8Array.from(bytes('d')));
  });

  test('return on request the digest of the page instead of its entries', async () => {
    const node = await openWithKeys(['a', 'b', 'c', 'd']);
    for (const choices of [{}, { limit: 2 }, { maxBytes: 1 }, { reverse: true, limit: 3 }]) {
      const { entries, ...rest } = await scanPage(node, choices);
      const digest = computePageDigest(entries);
      expect(await scanPage(node, { ...choices, asDigest: true })).toEqual({
        ...rest,
        entries: [],
        digest,
      });
    }
  });

  test('stop after a bounded amount of work if they find nothing', async () => {
    const node = await openWithKeys(
      Array.from({ length: 1_100 }, (_, i) => `key/${String(i).padStart(6, '0')}`),
    );
    const none = new Uint8Array(32);
    const page = await scanPage(node, { partitions: none, limit: 1 });
    expect(page.entries).toEqual([]);
    // A page examines at most 1,024 keys, plus 4 for each entry that it may have.
    expect(page.scannedTo).toEqual(Uint8Array.from(bytes('key/001027')));
    const rest = await scanPage(node, { partitions: none, limit: 1, gte: bytes('key/001028') });
    expect(rest.scannedTo).toBeUndefined();
  });

  test('return every key of the range once, in order, page by page, in both directions', async () => {
    const names = Array.from({ length: 60 }, (_, i) => `${i % 7}/${i}`).sort();
    const node = await openWithKeys(names);
    await fc.assert(
      fc.asyncProperty(
        fc.nat(61),
        fc.nat(61),
        fc.boolean(),
        fc.integer({ min: 1, max: 9 }),
        fc.integer({ min: 1, max: 400 }),
        async (x, y, reverse, limit, maxBytes) => {
          // An index past the last name gives a start after all keys, or an open end.
          let gte = bytes(names[Math.min(x, y)] ?? '9');
          let lt = bytes(names[Math.max(x, y)] ?? '');
          const upTo = lt.length === 0 ? bytes('~') : lt;
          const expected = names.filter(
            (name) => compareKeys(bytes(name), gte) >= 0 && compareKeys(bytes(name), upTo) < 0,
          );
          if (reverse) expected.reverse();
          const found: string[] = [];
          for (;;) {
            const page = await scanPage(node, { gte, lt, reverse, limit, maxBytes });
            expect(page.entries.length).toBeLessThanOrEqual(limit);
            found.push(...keysOf(page));
            if (page.scannedTo === undefined) break;
            if (reverse) lt = Buffer.from(page.scannedTo);
            else gte = Buffer.concat([page.scannedTo, Uint8Array.of(0)]);
          }
          expect(found).toEqual(expected);
        },
      ),
      { seed: 9, numRuns: 60 },
    );
  });

  test('list damaged keys, and go on', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    for (const key of ['a', 'b', 'c']) await applyOne(node, bytes(key), recordOf(bytes(key), 1));
    const damaged = Buffer.alloc(40, 1);
    await disk.store
      .batch()
      .put(recordKey(bytes('b')), damaged)
      .commit({ sync: true });
    const page = await scanPage(node);
    expect(keysOf(page)).toEqual(['a', 'c']);
    expect(page.corrupt.map((key) => Buffer.from(key).toString())).toEqual(['b']);
  });

  test('return a whole page instead of a digest while a key is damaged', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    for (const key of ['a', 'b', 'c']) await applyOne(node, bytes(key), recordOf(bytes(key), 1));
    const overwriteB = (record: Uint8Array): Promise<void> =>
      disk.store
        .batch()
        .put(recordKey(bytes('b')), record)
        .commit({ sync: true });
    const intact = await scanPage(node, { asDigest: true });
    await overwriteB(Buffer.alloc(40, 1));
    // Until the value is read, the index answers with what was written.
    expect(await scanPage(node, { asDigest: true })).toEqual(intact);
    expect((await scanPage(node)).corrupt).toHaveLength(1);
    expect((await scanPage(node, { asDigest: true })).corrupt).toHaveLength(1);
    // The disk returns the record again, but it does not count until it has been repaired.
    await overwriteB(recordOf(bytes('b'), 1));
    const page = await scanPage(node, { asDigest: true });
    expect(keysOf(page)).toEqual(['a', 'c']);
    expect(page.corrupt.map((key) => Buffer.from(key).toString())).toEqual(['b']);
    expect(page.digest).toBeUndefined();
  });

  test('are refused past their deadline, with a partition set of the wrong size, or with a limit of 0', async () => {
    const node = await openWithKeys(['a']);
    expect(await node.replica.scan(scanOf(), /* deadlineMs */ 0)).toMatchObject({
      code: 'TIMED_OUT',
    });
    const bad = scanOf({ whole: new Uint8Array(31) });
    expect(await node.replica.scan(bad, Infinity)).toMatchObject({ code: 'INVALID_ARGUMENT' });
    expect(await node.replica.scan(scanOf({ limit: 0 }), Infinity)).toMatchObject({
      code: 'INVALID_ARGUMENT',
    });
  });
});

describe('a replica', () => {
  test('answers a ping with its clock and its state', async () => {
    const node = await openTestReplica(createMemoryStoreOpener(), { quarantined: () => true });
    await applyOne(node, KEY, recordOf(KEY, 3));
    const pong = await node.replica.ping(PING);
    expect(pong).toMatchObject({
      kind: 'pong',
      nodeId: 'n1',
      wallMs: START_WALL_MS,
      quarantined: true,
      commitCounter: 1,
      incarnation: node.replica.servingState.incarnation,
      placementVersion: 1,
    });
    expect(pong.kind === 'pong' && pong.hlc.wallMs).toBe(START_WALL_MS + 3);
  });

  test('that is closed answers accepted calls, refuses later ones, and keeps all data', async () => {
    const disk = createMemoryStoreOpener();
    const node = await openTestReplica(disk);
    const apply = applyCall(KEY, recordOf(KEY, 1));
    const read = readCall(bytes('none'));
    node.replica.apply(apply, /* slot */ 0);
    node.replica.read(read, 0, 'record');
    const closed = node.replica.close();
    expect(node.replica.close()).toBe(closed);
    const late = applyCall(KEY, recordOf(KEY, 2));
    node.replica.apply(late, 0);
    await node.time.runReady();
    await closed;
    expect(apply.answers).toEqual([{ kind: 'applied' }]);
    expect(read.answers).toEqual([{ kind: 'absent' }]);
    expect(late.answers).toMatchObject([{ kind: 'refused', code: 'UNAVAILABLE' }]);
    expect(await node.replica.ping(PING)).toMatchObject({ kind: 'refused', code: 'UNAVAILABLE' });
    expect(await node.replica.scan(scanOf(), Infinity)).toMatchObject({ code: 'UNAVAILABLE' });

    const again = await openTestReplica(disk);
    expect((await again.replica.status()).stoppedCleanly).toBe(true);
    const found = await readOne(again, KEY);
    expect(found?.kind === 'found' && stampedAt(found.header)).toBe(1);
    await closeReplica(again);
  });

  test('keeps its records across a restart, on LevelDB and in real time', async () => {
    const folder = tempFolder();
    const open = () =>
      openLocalReplica({
        ...singleNodeOptions(),
        opener: createLevelStoreOpener(folder),
        clock: systemClock,
        timers: systemTimers,
        random: systemRandom,
      });
    // The first 100 keys are written twice, in one batch, so only 400 writes are applied.
    const keys = Array.from({ length: 500 }, (_, i) => bytes(`key/${i % 400}`));
    const first = await open();
    const answers = await Promise.all(
      keys.map(
        (key, i) =>
          new Promise<ApplyResponse>((resolve) => {
            first.apply(applyCall(key, recordOf(key, i), {}, resolve), 0);
          }),
      ),
    );
    expect(answers.filter((answer) => answer.kind === 'applied')).toHaveLength(400);
    expect((await first.status()).storeBytes).toBeGreaterThan(10_000);
    await first.close();

    const second = await open();
    expect((await second.status()).stoppedCleanly).toBe(true);
    const page = await second.scan(scanOf({ limit: 1_000 }), Number.POSITIVE_INFINITY);
    expect(page.kind === 'page' && page.entries.length).toBe(400);
    expect(
      page.kind === 'page' && page.entries.every(({ record }) => stampedAt(record) >= 100),
    ).toBe(true);
    await second.close();
  });
});

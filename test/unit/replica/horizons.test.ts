// Tests a replica's side of tombstone garbage collection. A horizon is promised, sealed and
// committed, in that order (src/replica/tombstones/horizons.ts). A committed horizon *hides* the
// tombstones and expired values below it, which are then removed from the disk.
//
// Times count in ms from the start of the virtual wall clock: `recordOf(key, 5)` is at
// `horizonAt(5)`. A *copy* is a record that repair brings, and an *accept* is a Paxos proposal.
// `kept` means that the replica keeps what it has. `closeGate` blocks a kind of disk operation
// until the function that it returns is called. `hidden.dropped` counts the removed records.
// `recordFor` with the kind `expire` builds a value that expires at ten times its `atMs`.

import { describe, expect, test, vi } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { addPartition, emptyPartitionSet } from '../../../src/core/cluster/partition-set.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import type {
  RpcBody,
  RpcKind,
  RpcResponse,
  RpcRequest,
} from '../../../src/io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../../src/io/messages/peer.js';
import { StoreError } from '../../../src/io/ports/store.js';
import { encodeHorizonEntry, loadHorizons } from '../../../src/replica/store/horizon-table.js';
import { horizonKey, recordKey, segmentEntryKey } from '../../../src/replica/store/layout.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { closeGate, createFaultyDisk, type FaultyDisk } from './faulty-disk.js';
import {
  applyCall,
  applyOne,
  bytes,
  closeReplica,
  openTestReplica,
  readCall,
  readOne,
  recordOf,
  scanOf,
  START_WALL_MS,
  type TestReplica,
  PLAIN_SWEEP,
} from './fixtures.js';
import { crash, recordFor, summarizeTrees, treesOnDisk } from './tree-fixtures.js';

const HOUR_MS = 3_600_000;
const KEY = bytes('k');
const PARTITION = partitionOf(hashKey(KEY, /* keyGroups */ false));
/** Other keys of the same partition. */
const [OTHER, DELETED, EXPIRED, EXPIRING, DELETED_LATER, LIVE, ...MANY] = Array.from(
  { length: 20_000 },
  (_, i) => bytes(`key/${i}`),
).filter(isInPartition) as [Buffer, Buffer, Buffer, Buffer, Buffer, Buffer, ...Buffer[]];

function isInPartition(key: Uint8Array): boolean {
  return partitionOf(hashKey(key, false)) === PARTITION;
}

/** A horizon at `atMs` after the start of the virtual wall clock, which is 10 s ahead by then. */
function horizonAt(atMs: number): Uint8Array {
  return encodeVersion({ wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 9, writerLo: 9 });
}

/** Opens a replica, and advances the clock so that the horizons of the tests lie in the past. */
async function open(disk: FaultyDisk = createFaultyDisk()): Promise<TestReplica> {
  const node = await openTestReplica(disk, { horizonLagMs: 0 });
  await node.time.advance(10_000);
  return node;
}

async function callRpc<K extends RpcKind>(
  { replica, time }: TestReplica,
  kind: K,
  request: RpcBody<K>,
): Promise<RpcResponse<K> | ReplicaFailure> {
  const answer = replica.callRpc(
    kind,
    { ...request, placementVersion: 1 } as RpcRequest<K>,
    Infinity,
  );
  await time.runReady();
  return answer;
}

/** Has the horizon promised. Returns the change count, which `seal` must present. */
async function promise(node: TestReplica, horizon: Uint8Array): Promise<number> {
  const answer = await callRpc(node, 'promise-horizon', { partition: PARTITION, horizon });
  if (answer.kind !== 'reply') throw new Error(answer.message);
  return answer.changeCount;
}

const seal = (node: TestReplica, horizon: Uint8Array, changeCount: number) =>
  callRpc(node, 'seal-horizon', { partition: PARTITION, horizon, changeCount });

const commit = (node: TestReplica, horizon: Uint8Array, promised = horizon) =>
  callRpc(node, 'commit-horizon', { partition: PARTITION, horizon, promised });

/** Undoes a seal. As for `commit`, `promised` must be the newest promise. */
const release = (node: TestReplica, horizon: Uint8Array, promised = horizon) =>
  callRpc(node, 'release-horizon', { partition: PARTITION, horizon, promised });

async function commitAt(node: TestReplica, horizon: Uint8Array): Promise<void> {
  await seal(node, horizon, await promise(node, horizon));
  expect(await commit(node, horizon)).toEqual({ kind: 'reply' });
}

/**
 * The promised, sealed and committed horizon, in ms after the start; undefined if there is none.
 */
async function horizonsOf(node: TestReplica): Promise<readonly (number | undefined)[]> {
  const partitions = emptyPartitionSet();
  addPartition(partitions, PARTITION);
  const answer = await callRpc(node, 'horizons', { partitions });
  if (answer.kind !== 'reply') throw new Error(answer.message);
  // The reply has three versions of 16 bytes. Each begins with its time, in 6 bytes.
  return [0, 16, 32].map((at) => {
    const wallMs = Buffer.from(answer.horizons).readUIntBE(at, 6);
    return wallMs === 0 ? undefined : wallMs - START_WALL_MS;
  });
}

const REFUSED = { kind: 'refused', code: 'REFUSED' };

describe('a promised horizon', () => {
  test('refuses writes at or below it, and accepts copies and newer writes', async () => {
    const node = await open();
    await applyOne(node, KEY, recordOf(KEY, 3));
    await promise(node, horizonAt(5));
    const write = await applyOne(node, OTHER, recordOf(OTHER, 5));
    expect(write).toMatchObject(REFUSED);
    // `promised` in a refusal invites a retry as a Paxos round above that version. A late write
    // must not be retried so, but an accept may be.
    expect(write).not.toHaveProperty('promised');
    const accept = await applyOne(node, OTHER, recordOf(OTHER, 5), { source: 'accept' });
    expect(accept).toMatchObject({ ...REFUSED, promised: horizonAt(5) });
    expect(await applyOne(node, OTHER, recordOf(OTHER, 5), { source: 'copy' })).toEqual({
      kind: 'applied',
    });
    expect(await applyOne(node, OTHER, recordOf(OTHER, 6))).toEqual({ kind: 'applied' });
    // A retry of a stored write gets the same answer as before.
    expect(await applyOne(node, KEY, recordOf(KEY, 3))).toMatchObject({ kind: 'kept' });
    expect(await applyOne(node, KEY, recordOf(KEY, 2))).toMatchObject({ kind: 'kept' });
  });

  test('is returned instead of any lower one that is requested later', async () => {
    const node = await open();
    await promise(node, horizonAt(5));
    const request = { partition: PARTITION, horizon: horizonAt(4) };
    expect(await callRpc(node, 'promise-horizon', request)).toMatchObject({
      promised: horizonAt(5),
    });
  });

  test('is enforced at once, before it is on disk', async () => {
    const disk = createFaultyDisk();
    const node = await open(disk);
    // The promise does not reach the disk. The store is reopened within the 2 s below.
    disk.failNextCommit = 'lost';
    const request = { partition: PARTITION, horizon: horizonAt(5) };
    expect(await callRpc(node, 'promise-horizon', request)).toMatchObject({ code: 'STORE_FAILED' });
    await node.time.advance(2_000);
    expect(await applyOne(node, KEY, recordOf(KEY, 5))).toMatchObject(REFUSED);
    // It is written when it is requested again, though memory has it already.
    await promise(node, horizonAt(5));
    await crash(disk);
    expect(await horizonsOf(await open(disk))).toEqual([5, undefined, undefined]);
  });

  test('is refused unless it is behind the clock by at least half of horizonLagMs', async () => {
    const node = await openTestReplica(createFaultyDisk(), { horizonLagMs: 10_000 });
    for (const [atMs, code] of [
      [1, 'CLOCK_DRIFT'],
      [-4_999, 'CLOCK_DRIFT'],
      [-5_000, undefined],
    ] as const) {
      const request = { partition: PARTITION, horizon: horizonAt(atMs) };
      const answer = await callRpc(node, 'promise-horizon', request);
      expect(answer.kind === 'reply' ? undefined : answer.code).toBe(code);
    }
  });

  test('is refused if the clock has only just been set ahead', async () => {
    const node = await open();
    const request = { partition: PARTITION, horizon: horizonAt(HOUR_MS) };
    node.time.clock.skewMs = 2 * HOUR_MS;
    expect(await callRpc(node, 'promise-horizon', request)).toMatchObject({ code: 'CLOCK_DRIFT' });
  });

  test('far ahead of the clock is reported to refused writes, so that a round can retry them above it', async () => {
    const disk = createFaultyDisk();
    const time = createVirtualTime(START_WALL_MS);
    time.clock.skewMs = HOUR_MS;
    const wrong = await openTestReplica(disk, { horizonLagMs: 0 }, time);
    const horizon = horizonAt(HOUR_MS / 2);
    await promise(wrong, horizon);
    await closeReplica(wrong);
    time.clock.skewMs = 0;
    const node = await openTestReplica(disk, { horizonLagMs: 0 }, time);
    expect(await applyOne(node, KEY, recordOf(KEY, 5))).toMatchObject({
      ...REFUSED,
      promised: horizon,
    });
  });
});

describe('a sealed horizon', () => {
  test('refuses copies unless their sender has committed it', async () => {
    const node = await open();
    await seal(node, horizonAt(5), await promise(node, horizonAt(5)));
    const copy = (horizon?: Uint8Array) =>
      applyOne(node, KEY, recordOf(KEY, 5), {
        source: 'copy',
        ...(horizon === undefined ? {} : { horizon }),
      });
    expect(await copy()).toMatchObject(REFUSED);
    expect(await copy(horizonAt(4))).toMatchObject(REFUSED);
    expect(await copy(horizonAt(5))).toEqual({ kind: 'applied' });
  });

  test('is refused if a copy below it has arrived since the promise, or the replica has restarted', async () => {
    const disk = createFaultyDisk();
    const node = await open(disk);
    const changeCount = await promise(node, horizonAt(5));
    await applyOne(node, KEY, recordOf(KEY, 4), { source: 'copy' });
    expect(await seal(node, horizonAt(5), changeCount)).toMatchObject(REFUSED);
    const again = await promise(node, horizonAt(5));
    // Newer copies and copies that lose change nothing below the horizon.
    await applyOne(node, KEY, recordOf(KEY, 3), { source: 'copy' });
    await applyOne(node, KEY, recordOf(KEY, 9));
    await crash(disk);
    const restarted = await openTestReplica(disk, { horizonLagMs: 0, random: seededRandom(2) });
    await restarted.time.advance(10_000);
    expect(await seal(restarted, horizonAt(5), again)).toMatchObject(REFUSED);
    const last = await promise(restarted, horizonAt(5));
    expect(await seal(restarted, horizonAt(5), last)).toEqual({ kind: 'reply' });
  });

  test('is refused if a record of the partition is damaged', async () => {
    const disk = createFaultyDisk();
    const node = await open(disk);
    await applyOne(node, KEY, recordOf(KEY, 1));
    const changeCount = await promise(node, horizonAt(5));
    await disk.store.batch().put(recordKey(KEY), bytes('garbage')).commit({ sync: true });
    await readOne(node, KEY);
    expect(await seal(node, horizonAt(5), changeCount)).toMatchObject({ code: 'RECORD_CORRUPT' });
  });

  test('is refused while there may be more damaged records than are remembered', async () => {
    const disk = createFaultyDisk();
    await open(disk);
    const batch = disk.store.batch();
    // The replica remembers at most 10,000 corrupt keys, so KEY is not among them.
    const others = Array.from({ length: 11_000 }, (_, i) => bytes(`a/${i}`)).filter(
      (key) => !isInPartition(key),
    );
    for (const key of [...others, KEY]) batch.put(recordKey(key), bytes('garbage'));
    await batch.commit({ sync: true });
    await crash(disk);
    const node = await open(disk);
    expect(node.replica.corruptKeys.some(({ key }) => isInPartition(key))).toBe(false);
    const changeCount = await promise(node, horizonAt(5));
    expect(await seal(node, horizonAt(5), changeCount)).toMatchObject({ code: 'RECORD_CORRUPT' });
  });

  test('is committed or released only by a request that names the newest promise', async () => {
    const node = await open();
    await seal(node, horizonAt(5), await promise(node, horizonAt(5)));
    await promise(node, horizonAt(7));
    expect(await commit(node, horizonAt(5))).toMatchObject(REFUSED);
    expect(await release(node, horizonAt(5))).toMatchObject(REFUSED);
    // No horizon is sealed while an earlier one is neither committed nor released.
    expect(await seal(node, horizonAt(7), await promise(node, horizonAt(7)))).toMatchObject(
      REFUSED,
    );
    expect(await release(node, horizonAt(5), horizonAt(7))).toEqual({ kind: 'reply' });
    expect(await horizonsOf(node)).toEqual([7, undefined, undefined]);
    expect(await commit(node, horizonAt(5), horizonAt(7))).toMatchObject(REFUSED);
    expect(await seal(node, horizonAt(7), await promise(node, horizonAt(7)))).toEqual({
      kind: 'reply',
    });
    expect(await commit(node, horizonAt(7))).toEqual({ kind: 'reply' });
    // A repeated request changes nothing.
    expect(await commit(node, horizonAt(7))).toEqual({ kind: 'reply' });
    expect(await release(node, horizonAt(7))).toEqual({ kind: 'reply' });
    expect(await horizonsOf(node)).toEqual([7, 7, 7]);
  });

  test('may be committed by a later coordinating node that finds it sealed', async () => {
    const node = await open();
    await seal(node, horizonAt(5), await promise(node, horizonAt(5)));
    await promise(node, horizonAt(7));
    expect(await commit(node, horizonAt(5), horizonAt(7))).toEqual({ kind: 'reply' });
    expect(await horizonsOf(node)).toEqual([7, 5, 5]);
  });
});

/** Whether the key has a record on disk. Expects a segment index entry if and only if it does. */
async function isStored(disk: FaultyDisk, key: Uint8Array): Promise<boolean> {
  const [record, entry] = await disk.store.getMany([
    recordKey(key),
    segmentEntryKey(hashKey(key, false), key),
  ]);
  expect(record === undefined).toBe(entry === undefined);
  return record !== undefined;
}

/**
 * Opens a replica with five records in the partition. A horizon at 30 hides DELETED, and EXPIRED,
 * which expires at 30. EXPIRING expires at 40.
 */
async function openFilled(disk: FaultyDisk): Promise<TestReplica> {
  const node = await open(disk);
  const fill: readonly (readonly [Uint8Array, number, string])[] = [
    [DELETED, 1, 'delete'],
    [EXPIRED, 3, 'expire'],
    [EXPIRING, 4, 'expire'],
    [DELETED_LATER, 31, 'delete'],
    [LIVE, 2, 'put'],
  ];
  for (const [key, atMs, kind] of fill) await applyOne(node, key, recordFor({ key, atMs, kind }));
  return node;
}

/**
 * Commits the horizon at 30, and pauses the removal of hidden records. It has found the tombstone,
 * and its read of the expired record waits for `endRead`.
 */
async function pauseDuringRemoval(
  disk: FaultyDisk,
): Promise<{ node: TestReplica; endRead: () => void }> {
  const node = await openFilled(disk);
  const getMany = disk.store.getMany.bind(disk.store);
  let openGate: (() => void) | undefined;
  vi.spyOn(disk.store, 'getMany').mockImplementationOnce(async (keys) => {
    openGate = closeGate(disk, 'readResultGate');
    return getMany(keys);
  });
  await commitAt(node, horizonAt(30));
  // Later reads pass.
  disk.readResultGate = undefined;
  return { node, endRead: openGate as () => void };
}

describe('a committed horizon', () => {
  test('makes the reads in flight read again, all in one lookup', async () => {
    const disk = createFaultyDisk();
    const node = await openFilled(disk);
    const endRead = closeGate(disk, 'readResultGate');
    const calls = [EXPIRING, DELETED_LATER, LIVE].map((key) => readCall(key));
    for (const call of calls) node.replica.read(call, 0, 'record');
    await node.time.runReady();
    disk.readResultGate = undefined;
    const horizon = horizonAt(30);
    await commitAt(node, horizon);
    const getMany = vi.spyOn(disk.store, 'getMany');
    endRead();
    await node.time.runReady();
    expect(getMany.mock.calls.map(([keys]) => keys.length)).toEqual([3]);
    for (const { answers } of calls) expect(answers).toMatchObject([{ kind: 'found', horizon }]);
  });

  test('hides tombstones and expired records at once, and removes them from disk', async () => {
    const disk = createFaultyDisk();
    const node = await openFilled(disk);
    const horizon = horizonAt(30);
    await commitAt(node, horizon);
    for (const key of [DELETED, EXPIRED]) {
      expect(await readOne(node, key)).toEqual({ kind: 'absent', horizon });
    }
    for (const key of [EXPIRING, DELETED_LATER, LIVE]) {
      expect(await readOne(node, key)).toMatchObject({ kind: 'found', horizon });
    }
    const page = await node.replica.scan(scanOf(), Infinity);
    expect(page.kind === 'page' && page.entries).toHaveLength(3);
    await node.time.runReady();
    for (const key of [DELETED, EXPIRED]) expect(await isStored(disk, key)).toBe(false);
    for (const key of [EXPIRING, DELETED_LATER, LIVE]) expect(await isStored(disk, key)).toBe(true);
    expect(node.replica.horizons.hidden.dropped).toBe(2);
    expect(summarizeTrees(node.replica.trees)).toEqual(
      summarizeTrees(await treesOnDisk(disk.store)),
    );
    expect(node.replica.trees.counts(PARTITION)).toMatchObject({
      records: 3,
      tombstones: 1,
      expiring: 1,
    });
    expect(node.replica.trees.dropTimes(PARTITION).earliestMs).toBe(START_WALL_MS + 31);
  });

  test('reads only the segments in which it hides something', async () => {
    const disk = createFaultyDisk();
    const node = await openFilled(disk);
    for (const key of MANY) {
      node.replica.apply(applyCall(key, recordFor({ key, atMs: 500, kind: 'expire' })), 0);
    }
    await node.time.runReady();
    const { keysRead } = disk;
    await commitAt(node, horizonAt(30));
    expect(node.replica.horizons.hidden.dropped).toBe(2);
    // Far fewer than MANY, which expire only at 5,000.
    expect(disk.keysRead - keysRead).toBeLessThan(5);
    await commitAt(node, horizonAt(5_000));
    expect(node.replica.trees.counts(PARTITION).records).toBe(1);
    expect(node.replica.trees.dropTimes(PARTITION).earliestMs).toBe(Infinity);
  });

  test.each([
    { kind: 'put', isIndexed: true },
    { kind: 'put', isIndexed: false },
    { kind: 'delete', isIndexed: true },
    { kind: 'delete', isIndexed: false },
  ])(
    'keeps a $kind that arrives during the removal of hidden records (indexed: $isIndexed)',
    async ({ kind, isIndexed }) => {
      const disk = createFaultyDisk();
      const { node, endRead } = await pauseDuringRemoval(disk);
      const later = recordFor({ key: DELETED, atMs: 100, kind });
      expect(await applyOne(node, DELETED, later)).toEqual({ kind: 'applied' });
      if (!isIndexed) node.replica.index.markUnindexed(DELETED);
      expect(node.replica.horizons.hidden.dropped).toBe(0);
      endRead();
      await node.time.runReady();
      expect([await isStored(disk, DELETED), await isStored(disk, EXPIRED)]).toEqual([true, false]);
      await commitAt(node, horizonAt(200));
      expect(await isStored(disk, DELETED)).toBe(kind === 'put');
      expect(summarizeTrees(node.replica.trees)).toEqual(
        summarizeTrees(await treesOnDisk(disk.store)),
      );
    },
  );

  test('removes a hidden record even if the key index was cleared since it was found', async () => {
    const disk = createFaultyDisk();
    const { node, endRead } = await pauseDuringRemoval(disk);
    const rebuilt = node.replica.sweeper.rebuild(PLAIN_SWEEP.signal);
    const endIndexLoad = closeGate(disk, 'indexLoadGate');
    await node.time.runReady();
    await rebuilt;
    endRead();
    await node.time.runReady();
    expect(node.replica.horizons.hidden.dropped).toBe(2);
    endIndexLoad();
    await node.time.runReady();
    expect(summarizeTrees(node.replica.trees)).toEqual(
      summarizeTrees(await treesOnDisk(disk.store)),
    );
  });

  test.each([
    // `dropped` counts only removals by the horizon, which at 40 hides all but LIVE.
    { sweep: 'counts them', isDropped: false, dropped: 4 },
    { sweep: 'removes them', isDropped: true, dropped: 0 },
  ])(
    'removes each record only once if a sweep $sweep meanwhile',
    async ({ isDropped, dropped }) => {
      const disk = createFaultyDisk();
      const { node, endRead } = await pauseDuringRemoval(disk);
      const swept = node.replica.sweeper.sweep(PARTITION, {
        ...PLAIN_SWEEP,
        drop: () => isDropped,
      });
      await node.time.runReady();
      await swept;
      endRead();
      await commitAt(node, horizonAt(40));
      expect(node.replica.horizons.hidden.dropped).toBe(dropped);
      expect(summarizeTrees(node.replica.trees)).toEqual(
        summarizeTrees(await treesOnDisk(disk.store)),
      );
    },
  );

  test('has hidden records removed later if a stop interrupts that', async () => {
    const disk = createFaultyDisk();
    const { node, endRead } = await pauseDuringRemoval(disk);
    const closed = closeReplica(node);
    endRead();
    await closed;
    const again = await open(disk);
    await commitAt(again, horizonAt(30));
    expect(again.replica.horizons.hidden.dropped).toBe(2);
  });

  test('has hidden records removed later if their read fails', async () => {
    const disk = createFaultyDisk();
    const node = await openFilled(disk);
    vi.spyOn(disk.store, 'cursor').mockImplementationOnce(() => {
      throw new StoreError('failed', 'Input/output error');
    });
    await commitAt(node, horizonAt(30));
    expect(node.replica.horizons.hidden.dropped).toBe(0);
    await commitAt(node, horizonAt(31));
    expect([await isStored(disk, DELETED), await isStored(disk, EXPIRED)]).toEqual([false, false]);
  });

  test('has hidden records removed that were stored before a restart', async () => {
    const disk = createFaultyDisk();
    await closeReplica(await openFilled(disk));
    const node = await open(disk);
    await commitAt(node, horizonAt(30));
    expect(node.replica.horizons.hidden.dropped).toBe(2);
    await commitAt(node, horizonAt(40));
    expect(node.replica.horizons.hidden.dropped).toBe(4);
  });

  test('answers copies of hidden records as if they were stored, so that they do not return', async () => {
    const disk = createFaultyDisk();
    const node = await openFilled(disk);
    await commitAt(node, horizonAt(30));
    await node.time.runReady();
    const tombstone = recordFor({ key: DELETED, atMs: 1, kind: 'delete' });
    for (const horizon of [undefined, horizonAt(30)]) {
      const choices = { source: 'copy', ...(horizon === undefined ? {} : { horizon }) } as const;
      expect(await applyOne(node, DELETED, tombstone, choices)).toMatchObject({ kind: 'kept' });
    }
    const before = recordFor({ key: DELETED, atMs: 1, kind: 'put' });
    expect(await applyOne(node, DELETED, before, { source: 'copy' })).toMatchObject(REFUSED);
    expect(await applyOne(node, DELETED, before)).toMatchObject(REFUSED);
    expect(await isStored(disk, DELETED)).toBe(false);
  });

  test('has hidden records removed after a crash that came before their removal', async () => {
    const disk = createFaultyDisk();
    await openFilled(disk);
    const horizon = horizonAt(30);
    const entry = encodeHorizonEntry(PARTITION, {
      promised: horizon,
      sealed: horizon,
      committed: horizon,
    });
    await disk.store.batch().put(horizonKey(PARTITION), entry).commit({ sync: true });
    await crash(disk);

    const again = await open(disk);
    expect(await readOne(again, DELETED)).toEqual({ kind: 'absent', horizon });
    const dropped = again.replica.horizons.hidden.dropAll();
    await again.time.runReady();
    await dropped;
    for (const key of [DELETED, EXPIRED]) expect(await isStored(disk, key)).toBe(false);
    expect(summarizeTrees(again.replica.trees)).toEqual(
      summarizeTrees(await treesOnDisk(disk.store)),
    );
  });

  test('has hidden records removed even if another part of the disk is damaged', async () => {
    const disk = createFaultyDisk();
    const keys = Array.from({ length: 40 }, (_, i) => bytes(`gone/${i}`));
    const byPartition = new Map(keys.map((key) => [partitionOf(hashKey(key, false)), key]));
    const before = await open(disk);
    for (const key of byPartition.values()) {
      await applyOne(before, key, recordFor({ key, atMs: 2, kind: 'delete' }));
    }
    const horizon = horizonAt(30);
    const batch = disk.store.batch();
    for (const partition of byPartition.keys()) {
      const state = { promised: horizon, sealed: horizon, committed: horizon };
      batch.put(horizonKey(partition), encodeHorizonEntry(partition, state));
    }
    await batch.commit({ sync: true });
    await crash(disk);

    const node = await open(disk);
    const damaged = byPartition.get(Math.min(...byPartition.keys())) as Buffer;
    disk.damagedKey = recordKey(damaged);
    // With its header in the index, the damaged record would not be read.
    node.replica.index.markUnindexed(damaged);
    const dropped = node.replica.horizons.hidden.dropAll();
    await node.time.runReady();
    await dropped;
    disk.damagedKey = undefined;
    for (const key of byPartition.values()) {
      expect(await isStored(disk, key)).toBe(key === damaged);
    }
  });
});

test.each(['promised', 'sealed', 'committed'] as const)(
  'a horizon that was %s survives a crash',
  async (step) => {
    const disk = createFaultyDisk();
    const node = await open(disk);
    const changeCount = await promise(node, horizonAt(5));
    if (step !== 'promised') await seal(node, horizonAt(5), changeCount);
    if (step === 'committed') await commit(node, horizonAt(5));
    await crash(disk);
    const again = await open(disk);
    expect(await horizonsOf(again)).toEqual([
      5,
      step === 'promised' ? undefined : 5,
      step === 'committed' ? 5 : undefined,
    ]);
    expect(await applyOne(again, KEY, recordOf(KEY, 5))).toMatchObject(REFUSED);
    const copied = await applyOne(again, KEY, recordOf(KEY, 5), { source: 'copy' });
    expect(copied?.kind).toBe(step === 'promised' ? 'applied' : 'refused');
  },
);

test('horizons that fail their checksum are reported as damage', async () => {
  const disk = createFaultyDisk();
  await promise(await open(disk), horizonAt(5));
  const entry = Buffer.from((await disk.store.get(horizonKey(PARTITION))) as Uint8Array);
  entry.writeUInt8(entry.readUInt8(9) ^ 1, 9);
  await disk.store.batch().put(horizonKey(PARTITION), entry).commit({ sync: true });
  await expect(loadHorizons(disk.store)).rejects.toMatchObject({ reason: 'corrupt' });
});

test('a replica that adopts horizons keeps the higher of those and its own, durably', async () => {
  const disk = createFaultyDisk();
  const node = await open(disk);
  await seal(node, horizonAt(5), await promise(node, horizonAt(5)));
  const none = new Uint8Array(0);
  // A rebuilt replica adopts the horizons of the replicas that it has copied from.
  const state = { promised: horizonAt(9), sealed: horizonAt(4), committed: horizonAt(4) };
  const adopted = Promise.all([
    node.replica.horizons.adopt(PARTITION, state),
    node.replica.horizons.adopt(PARTITION, { promised: none, sealed: none, committed: none }),
  ]);
  await node.time.runReady();
  await adopted;
  await crash(disk);
  expect(await horizonsOf(await open(disk))).toEqual([9, 5, 4]);
});

test('requests without a valid partition or horizon are refused', async () => {
  const node = await open();
  const bad = { code: 'INVALID_ARGUMENT' };
  for (const request of [
    { partition: 256, horizon: horizonAt(1) },
    { partition: 0.5, horizon: horizonAt(1) },
    { partition: 1, horizon: new Uint8Array(15) }, // A horizon has 16 bytes.
  ]) {
    expect(await callRpc(node, 'promise-horizon', request)).toMatchObject(bad);
    expect(await callRpc(node, 'seal-horizon', { ...request, changeCount: 0 })).toMatchObject(bad);
    const settlement = { ...request, promised: request.horizon };
    expect(await callRpc(node, 'commit-horizon', settlement)).toMatchObject(bad);
    expect(await callRpc(node, 'release-horizon', settlement)).toMatchObject(bad);
  }
  // A set of partitions has 32 bytes.
  expect(await callRpc(node, 'horizons', { partitions: new Uint8Array(31) })).toMatchObject(bad);
});

test('a rebuild that starts over keeps the horizon that it first suspended', async () => {
  const node = await open();
  // A rebuild suspends the horizons, so that all copies are accepted, and `adopt` resumes them.
  const { horizons } = node.replica;
  for (const atMs of [20, 10]) {
    await promise(node, horizonAt(atMs));
    horizons.suspend();
  }
  await Promise.all([horizons.adopt(PARTITION, horizons.of(PARTITION)), node.time.runReady()]);
  expect(horizons.of(PARTITION).promised).toEqual(horizonAt(20));
});

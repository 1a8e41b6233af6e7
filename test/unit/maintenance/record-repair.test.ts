// Repairing a damaged record on n1 from other real replicas. Versions, ballots and horizons are
// given in milliseconds from the start.
//
// `found(atMs, horizonMs)` and `absent(horizonMs)` are a replica's responses to a read. The status
// counts repaired records as `mended`. A replica refuses reads of a record that is in doubt.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { ACCESS_KEY } from '../../../src/core/access/access-record.js';
import { encodeLastLeasedBallot } from '../../../src/core/paxos/ballot-lease.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import {
  compareRecords,
  headerOf,
  VERSION_OFFSET,
  versionOf,
} from '../../../src/core/records/record.js';
import { encodeVersion, formatVersion, VERSION_BYTES } from '../../../src/core/records/version.js';
import type { ReadResponse, ReplicaFailure } from '../../../src/io/messages/peer.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { createPlacement, partitionOf } from '../../../src/core/cluster/placement.js';
import { chooseReplacement, RecordRepair } from '../../../src/maintenance/record-repair.js';
import { isUsableResponse } from '../../../src/maintenance/repair-source.js';
import { Scrub } from '../../../src/maintenance/scrub.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { encodePlaceholder } from '../../../src/replica/store/lost-record.js';
import { SAVED_ACCESS_KEY } from '../../../src/replica/store/meta.js';
import { createFaultyDisk } from '../replica/faulty-disk.js';
import {
  applyCall,
  applyOne,
  bytes,
  prepareOne,
  IDENTITY,
  openTestReplica,
  proposalOf,
  readOne,
  recordOf,
  scanOf,
  START_WALL_MS,
  type TestReplica,
} from '../replica/fixtures.js';
import { summarizeTrees, treesOnDisk } from '../replica/tree-fixtures.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { FarPeer } from './far-peer.js';

const KEY = bytes('key');
const KEY_HASH = hashKey(KEY, false);
const DOWN: ReplicaFailure = { kind: 'unreachable', code: 'UNAVAILABLE', message: 'down' };
const IN_DOUBT = { kind: 'refused', code: 'REFUSED' };

/** Long enough for a repair that is due: its margin of a second, and a few attempts. */
const REPAIR_MS = 1_300;
/** One partition is scrubbed every 10 ms, so this covers a pass over all 256, and the repair. */
const SCRUB_AND_REPAIR_MS = 10 * 256 + 2_000;

const ballotAt = (atMs: number) =>
  recordOf(KEY, atMs).subarray(VERSION_OFFSET, VERSION_OFFSET + VERSION_BYTES);
const horizonAt = (atMs: number) =>
  encodeVersion({ wallMs: START_WALL_MS + atMs, logical: 0xffff, writerHi: 0, writerLo: 0 });

function found(atMs: number, horizonMs?: number): ReadResponse {
  const record = recordOf(KEY, atMs);
  const horizon = horizonMs === undefined ? {} : { horizon: horizonAt(horizonMs) };
  return { kind: 'found', header: headerOf(record), record, ...horizon };
}

function absent(horizonMs?: number): ReadResponse {
  return { kind: 'absent', ...(horizonMs === undefined ? {} : { horizon: horizonAt(horizonMs) }) };
}

function damagedCopy(record: Uint8Array): Buffer {
  const damaged = Buffer.from(record);
  // Byte 30 lies behind the header of 25 bytes, so the version stays readable.
  damaged.writeUInt8(damaged.readUInt8(30) ^ 1, 30);
  return damaged;
}

describe('the replacement for a damaged record', () => {
  test('is the newest record of enough other replicas, in whatever order they answer', () => {
    fc.assert(
      fc.property(fc.array(fc.nat(20), { minLength: 2, maxLength: 5 }), (stamps) => {
        const newest = recordOf(KEY, Math.max(...stamps));
        const record = chooseReplacement(stamps.map((atMs) => found(atMs)));
        expect(record !== undefined && compareRecords(record, newest)).toBe(0);
      }),
      { seed: 4, numRuns: 50 },
    );
  });

  test('is never taken from a failed read, or from a record that fails its checksum', () => {
    const damaged = damagedCopy(recordOf(KEY, 9));
    const lie: ReadResponse = { kind: 'found', header: headerOf(damaged), record: damaged };
    const headerAlone: ReadResponse = { kind: 'found', header: headerOf(recordOf(KEY, 1)) };
    for (const other of [DOWN, lie, headerAlone])
      expect(isUsableResponse(other, KEY_HASH)).toBe(false);
    for (const answer of [found(1), absent()])
      expect(isUsableResponse(answer, KEY_HASH)).toBe(true);
  });

  test('is nothing if all other replicas have nothing', () => {
    expect(chooseReplacement([absent(), absent(5)])).toBeUndefined();
  });

  test("is nothing if another replica's horizon shows that the record was deleted", () => {
    expect(chooseReplacement([found(4), absent(5)])).toBeUndefined();
    expect(chooseReplacement([found(4, 3), absent(5)])).toBeUndefined();
    // A record stays if its own replica has that horizon too, or if it is above the horizon.
    expect(chooseReplacement([found(4, 5), absent(5)])).toEqual(recordOf(KEY, 4));
    expect(chooseReplacement([found(6), absent(5)])).toEqual(recordOf(KEY, 6));
    expect(chooseReplacement([found(4), found(3, 5)])).toEqual(recordOf(KEY, 4));
  });
});

/** Returns one member for each letter, which names its zone. */
function membersIn(zones: string) {
  return zones.split('').map((zone, i) => ({ id: `n${i + 1}`, address: `n${i + 1}:1`, zone }));
}

describe('a damaged record', () => {
  interface Choices {
    /** One letter for each replica, which names its zone. */
    readonly zones?: string;
    /** How long a request from before the node's start may still be running. */
    readonly longestRequestMs?: number;
  }

  /**
   * Opens the replicas of one key. n1 runs the repair, and the others hold the record of version 2.
   */
  async function open({ zones = 'zzz', longestRequestMs: maxRequestMs = 0 }: Choices = {}) {
    const time = createVirtualTime(START_WALL_MS);
    const disk = createFaultyDisk();
    const nodes: TestReplica[] = [];
    for (const member of membersIn(zones)) {
      const choices = { identity: { ...IDENTITY, nodeId: member.id }, maxRequestMs };
      const opener = nodes.length === 0 ? disk : createFaultyDisk();
      nodes.push(await openTestReplica(opener, choices, time));
    }
    const [node, ...others] = nodes as [TestReplica, TestReplica, TestReplica];
    for (const other of others) await applyOne(other, KEY, recordOf(KEY, 2));
    const peers = new Map(
      others.map(({ replica }) => [replica.nodeId, new FarPeer(replica, time)]),
    );
    const { replica } = node;
    const { clock, timers } = time;
    const warned: string[] = [];
    const log = { ...silentLog, warn: (_: object, message: string) => void warned.push(message) };
    const placement = createPlacement(membersIn(zones), zones.length);
    const repair = new RecordRepair({
      replica,
      placement: () => placement,
      peerOf: (id) => peers.get(id),
      clock,
      timers,
      log,
      everyMs: 100,
    });
    repair.start();
    /** Damages the record of the first replica. */
    const damage = async (record: Uint8Array): Promise<void> => {
      await disk.store.batch().put(recordKey(KEY), damagedCopy(record)).commit({ sync: true });
    };
    const scrub = (): void => {
      new Scrub({ replica, timers, random: seededRandom(3), log, everyMs: 10 }).start();
    };
    const onDisk = async (): Promise<Buffer> =>
      Buffer.from((await disk.store.get(recordKey(KEY))) ?? []);
    const isReportedCorrupt = async (): Promise<boolean> =>
      ((await readOne(node, KEY)) as { code?: string }).code === 'RECORD_CORRUPT';
    return {
      time,
      disk,
      node,
      others,
      peers,
      repair,
      warned,
      damage,
      scrub,
      onDisk,
      isReportedCorrupt,
    };
  }

  test('is found by the scrub and replaced from other replicas, and the hash trees match the disk again', async () => {
    const { time, disk, node, damage, scrub, onDisk } = await open();
    await applyOne(node, KEY, recordOf(KEY, 1));
    await damage(recordOf(KEY, 1));
    scrub();
    await time.advance(SCRUB_AND_REPAIR_MS);
    expect(await onDisk()).toEqual(recordOf(KEY, 2));
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'found' });
    expect(summarizeTrees(node.replica.trees)).toEqual(
      summarizeTrees(await treesOnDisk(disk.store)),
    );
    expect(await node.replica.status()).toMatchObject({
      mended: 1,
      corruptKeys: 0,
      treesDiffered: 0,
    });
    expect(await applyOne(node, KEY, recordOf(KEY, 3))).toEqual({ kind: 'applied' });
  });

  test('stays until enough other replicas can be asked', async () => {
    const { time, disk, node, peers, warned, damage, isReportedCorrupt } = await open();
    await applyOne(node, KEY, recordOf(KEY, 1));
    await damage(recordOf(KEY, 1));
    const away = peers.get('n3') as FarPeer;
    away.connected = false;
    expect(await isReportedCorrupt()).toBe(true);
    await time.advance(10_000);
    expect(await isReportedCorrupt()).toBe(true);
    expect(warned).toEqual([expect.stringContaining('1 records on disk are damaged')]);
    away.connected = true;
    await time.advance(200);
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'found' });
    expect(summarizeTrees(node.replica.trees)).toEqual(
      summarizeTrees(await treesOnDisk(disk.store)),
    );
  });

  test('does not delay the stop of the node while other replicas do not answer', async () => {
    const { time, node, peers, repair, damage, isReportedCorrupt } = await open();
    await applyOne(node, KEY, recordOf(KEY, 1));
    await damage(recordOf(KEY, 1));
    expect(await isReportedCorrupt()).toBe(true);
    for (const peer of peers.values()) peer.silent = true;
    await time.until(() => [...peers.values()].every(({ asked }) => asked.length > 0), 1_000);
    // Virtual time stands still, so this would hang if it waited for a timeout.
    await repair.stop();
  });

  test('needs enough answers from its own zone too, since a request may have counted only that zone', async () => {
    const { time, node, peers, damage, isReportedCorrupt } = await open({ zones: 'aaabb' });
    await applyOne(node, KEY, recordOf(KEY, 1));
    await damage(recordOf(KEY, 1));
    const away = peers.get('n2') as FarPeer;
    away.connected = false;
    expect(await isReportedCorrupt()).toBe(true);
    await time.advance(10_000);
    expect(await isReportedCorrupt()).toBe(true);
    away.connected = true;
    (peers.get('n5') as FarPeer).connected = false;
    await time.advance(200);
    expect(await isReportedCorrupt()).toBe(false);
  });

  test.each(['write', 'read', 'scan'] as const)(
    'is replaced only after the deadline of the last %s that the replica answered',
    async (kind) => {
      const { time, node, others, damage, onDisk, isReportedCorrupt } = await open({
        longestRequestMs: 20_000,
      });
      await time.advance(30_000);
      // Earlier requests have ended long ago.
      const soonMs = time.clock.monotonicMs() + 1;
      await applyOne(node, KEY, recordOf(KEY, 3), { deadlineMs: soonMs });
      const deadlineMs = soonMs + 5_000;
      // None of these caches the record, so the read below finds the damage.
      if (kind === 'write') await applyOne(node, KEY, recordOf(KEY, 3), { deadlineMs });
      else if (kind === 'read') await readOne(node, KEY, 'header', { deadlineMs });
      else void node.replica.scan(scanOf({ asDigest: true }), deadlineMs);
      await time.runReady();
      await damage(recordOf(KEY, 3));
      await readOne(node, KEY, 'record', { deadlineMs: soonMs });
      // Until just before `deadlineMs`.
      await time.advance(4_900);
      // This replica had the record, so together with n2 it forms a majority. A waiting coordinator
      // may count both.
      await applyOne(others[0], KEY, recordOf(KEY, 3));
      expect(await isReportedCorrupt()).toBe(true);
      await time.advance(REPAIR_MS);
      expect(await onDisk()).toEqual(recordOf(KEY, 3));
      expect(await isReportedCorrupt()).toBe(false);
    },
  );

  test('is not replaced until all requests from before the restart must have ended', async () => {
    const { time, node, damage, isReportedCorrupt } = await open({ longestRequestMs: 60_000 });
    await applyOne(node, KEY, recordOf(KEY, 3), { deadlineMs: time.clock.monotonicMs() + 1 });
    await damage(recordOf(KEY, 3));
    expect(await isReportedCorrupt()).toBe(true);
    await time.advance(60_000);
    expect(await isReportedCorrupt()).toBe(true);
    await time.advance(REPAIR_MS);
    expect(await isReportedCorrupt()).toBe(false);
  });

  test('is not returned before it is repaired, even if the disk can read it again', async () => {
    const { time, disk, node, damage, onDisk, isReportedCorrupt } = await open({
      longestRequestMs: 60_000,
    });
    await applyOne(node, KEY, recordOf(KEY, 3));
    await damage(recordOf(KEY, 3));
    expect(await isReportedCorrupt()).toBe(true);
    await disk.store.batch().put(recordKey(KEY), recordOf(KEY, 3)).commit({ sync: true });
    expect(await isReportedCorrupt()).toBe(true);
    const corrupt = { code: 'RECORD_CORRUPT' };
    expect(await applyOne(node, KEY, recordOf(KEY, 3))).toMatchObject(corrupt);
    const scan = node.replica.scan(scanOf(), Infinity);
    await time.runReady();
    expect(await scan).toMatchObject({ entries: [], corrupt: [Uint8Array.from(KEY)] });
    await time.advance(60_000 + REPAIR_MS);
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'found' });
    expect(await onDisk()).toEqual(recordOf(KEY, 3));
  });

  test.each([
    ['its own replica', { zones: 'zzz', promiserIndex: 0 }],
    ['another replica', { zones: 'zzz', promiserIndex: 2 }],
    ['the only other replica', { zones: 'zz', promiserIndex: 1 }],
  ])(
    'is in doubt below a ballot that %s has promised, until a round ends',
    async (_, { zones, promiserIndex }) => {
      const { time, node, others, damage, onDisk, isReportedCorrupt } = await open({ zones });
      await applyOne(node, KEY, recordOf(KEY, 1));
      await prepareOne([node, ...others][promiserIndex] as TestReplica, KEY, ballotAt(5));
      await damage(recordOf(KEY, 1));
      expect(await isReportedCorrupt()).toBe(true);
      await time.advance(REPAIR_MS);
      expect(await onDisk()).toEqual(recordOf(KEY, 2));
      expect(await readOne(node, KEY)).toMatchObject(IN_DOUBT);
      expect(await applyOne(node, KEY, recordOf(KEY, 2))).toMatchObject(IN_DOUBT);
      const scan = node.replica.scan({ ...scanOf(), asDigest: true }, Infinity);
      await time.runReady();
      expect(await scan).toMatchObject({ entries: { length: 1 }, corrupt: { length: 1 } });
      expect(await prepareOne(node, KEY, ballotAt(4))).toMatchObject({ code: 'REFUSED' });
      expect(await prepareOne(node, KEY, ballotAt(6))).toMatchObject({ kind: 'promised' });
      await applyOne(node, KEY, proposalOf(KEY, 7), { source: 'accept' });
      expect(await readOne(node, KEY)).toMatchObject({ kind: 'found' });
    },
  );

  test.each([
    [
      'is replaced if its surviving local copy is older than those of the others',
      { survivor: 1, expected: 2 },
    ],
    [
      'is restored from its surviving local copy if no other replica has that version',
      { survivor: 3, expected: 3 },
    ],
  ])('%s', async (_, { survivor, expected }) => {
    const { time, disk, node, onDisk, isReportedCorrupt } = await open();
    await applyOne(node, KEY, recordOf(KEY, survivor));
    // After a bad block, a placeholder marks the record as lost, and holds the copy that survived.
    const placeholder = encodePlaceholder(recordOf(KEY, survivor));
    await disk.store.batch().put(recordKey(KEY), placeholder).commit({ sync: true });
    expect(await isReportedCorrupt()).toBe(true);
    await time.advance(REPAIR_MS);
    expect(await onDisk()).toEqual(recordOf(KEY, expected));
  });

  /**
   * Damages a record while n3 is down, so that it cannot be repaired. `accept` accepts the loss,
   * and returns for each key whether it got a copy.
   */
  async function beyondRepair(key: Uint8Array = KEY) {
    const opened = await open();
    const { time, disk, node, peers, repair } = opened;
    (peers.get('n3') as FarPeer).connected = false;
    await applyOne(node, key, recordOf(key, 1));
    await disk.store.batch().put(recordKey(key), Buffer.alloc(40)).commit({ sync: true });
    expect(await readOne(node, key)).toMatchObject({ code: 'RECORD_CORRUPT' });
    const accept = async (): Promise<boolean[]> => {
      const copies: boolean[] = [];
      const done = repair.acceptLoss(
        ({ copied }) => copies.push(copied),
        new AbortController().signal,
      );
      await time.advance(5_000);
      await done;
      return copies;
    };
    return { ...opened, accept };
  }

  describe('whose loss is accepted', () => {
    test('is not given up while a connected replica does not answer', async () => {
      const { peers, accept, onDisk } = await beyondRepair();
      const slow = peers.get('n2') as FarPeer;
      slow.silent = true;
      expect(await accept()).toEqual([]);
      slow.silent = false;
      expect(await accept()).toEqual([true]);
      expect(await onDisk()).toEqual(recordOf(KEY, 2));
    });

    test('stays, and is not reported, if it can be read after all', async () => {
      const { disk, accept, onDisk } = await beyondRepair();
      await disk.store.batch().put(recordKey(KEY), recordOf(KEY, 1)).commit({ sync: true });
      expect(await accept()).toEqual([]);
      expect(await onDisk()).toEqual(recordOf(KEY, 1));
    });

    test('comes back from the saved copy if it is the access record', async () => {
      const { time, disk, node, accept } = await beyondRepair(ACCESS_KEY);
      const saved = {
        readIn: '',
        version: formatVersion(versionOf(recordOf(KEY, 1))),
        record: 'rules',
      };
      void node.replica.saveMeta(SAVED_ACCESS_KEY, bytes(JSON.stringify(saved)));
      await time.runReady();
      expect(await accept()).toEqual([true]);
      expect(Buffer.from((await disk.store.get(recordKey(ACCESS_KEY))) ?? []).toString()).toContain(
        'rules',
      );
    });
  });

  test('is still in doubt after a restart', async () => {
    const { time, disk, node, others, repair, damage, isReportedCorrupt } = await open();
    await prepareOne(others[0], KEY, ballotAt(5));
    await applyOne(node, KEY, recordOf(KEY, 1));
    await damage(recordOf(KEY, 1));
    expect(await isReportedCorrupt()).toBe(true);
    await time.advance(REPAIR_MS);
    await repair.stop();
    await node.replica.close();
    expect(await readOne(await openTestReplica(disk, {}, time), KEY)).toMatchObject(IN_DOUBT);
  });

  test('is replaced from a replica where the record is in doubt, since a round may need both replicas', async () => {
    const { time, node, others, damage, onDisk, isReportedCorrupt } = await open({ zones: 'zz' });
    await prepareOne(others[0], KEY, ballotAt(5));
    others[0].replica.promises.markInDoubt(KEY, KEY_HASH);
    await applyOne(node, KEY, recordOf(KEY, 1));
    await damage(recordOf(KEY, 1));
    expect(await isReportedCorrupt()).toBe(true);
    await time.advance(REPAIR_MS);
    expect(await onDisk()).toEqual(recordOf(KEY, 2));
    expect(await readOne(node, KEY)).toMatchObject(IN_DOUBT);
  });

  test("is in doubt if another replica's ballot lease would refuse its replacement", async () => {
    const { time, node, others, damage, scrub } = await open();
    const leased = proposalOf(KEY, 5, /* leased */ true);
    for (const one of [node, others[1]]) await applyOne(one, KEY, leased, { source: 'accept' });
    await applyOne(others[0], KEY, recordOf(KEY, 6));
    await damage(leased);
    // Reads would find the record of a round in the cache, so only the scrub can find the damage.
    scrub();
    await time.advance(SCRUB_AND_REPAIR_MS);
    expect(await readOne(node, KEY)).toMatchObject({
      ...IN_DOUBT,
      promised: encodeLastLeasedBallot(leased),
    });
  });
});

test('records that cannot be repaired yet do not hold up others', async () => {
  const time = createVirtualTime(START_WALL_MS);
  const members = ['n1', 'n2', 'n3', 'n4'].map((id) => ({ id, address: `${id}:1`, zone: 'z' }));
  const placement = createPlacement(members, 2);
  const isShared = (key: Buffer, other: number): boolean => {
    const replicas = placement.preference[partitionOf(hashKey(key, false))] as readonly number[];
    return replicas.includes(0) && replicas.includes(other);
  };
  const all = Array.from({ length: 20_000 }, (_, i) => bytes(`key/${i}`));
  const keysSharedWithN2 = all.filter((key) => isShared(key, 1)).slice(0, 300);
  const [keySharedWithN3] = all.filter((key) => isShared(key, 2)) as [Buffer];
  const disk = createFaultyDisk();
  const identity = { ...IDENTITY, nodeId: 'n1' };
  const { replica } = await openTestReplica(disk, { identity, maxRequestMs: 0 }, time);
  const third = await openTestReplica(
    createFaultyDisk(),
    { identity: { ...IDENTITY, nodeId: 'n3' } },
    time,
  );
  const batch = disk.store.batch();
  for (const key of [...keysSharedWithN2, keySharedWithN3]) {
    replica.apply(applyCall(key, recordOf(key, 1)), 0);
    batch.put(recordKey(key), Buffer.alloc(40));
  }
  await time.runReady();
  await batch.commit({ sync: true });
  const node = { replica, time };
  for (const key of [...keysSharedWithN2, keySharedWithN3]) {
    expect(await readOne(node, key)).toMatchObject({ code: 'RECORD_CORRUPT' });
  }
  await applyOne(third, keySharedWithN3, recordOf(keySharedWithN3, 1));
  const toN3 = new FarPeer(third.replica, time);
  const { clock, timers } = time;
  new RecordRepair({
    replica,
    placement: () => placement,
    peerOf: (id) => (id === 'n3' ? toN3 : undefined),
    clock,
    timers,
    log: silentLog,
    everyMs: 100,
  }).start();
  await time.advance(1_500);
  expect(await readOne(node, keySharedWithN3)).toMatchObject({ kind: 'found' });
  expect(replica.corruptKeys).toHaveLength(300);
});

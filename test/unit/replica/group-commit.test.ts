// Tests the group commit through a whole replica on a faulty disk. commit-loop.test.ts tests
// `GroupCommit` by itself.
//
// `recordOf(key, n)` builds a record whose version has the time n. A `refused` call has had no
// effect, and a `failed` call may have had one. `closeGate(disk)` blocks commits, or the operation
// that it names, until the function that it returns is called. `failNextCommit` makes a commit
// report an error, with its batch either `written` or `lost`. The replica then tries to reopen its
// store once a second, and `openFailures` of those attempts fail.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { compareRecords } from '../../../src/core/records/record.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { silentLog } from '../../../src/io/ports/log.js';
import type { ApplyResponse } from '../../../src/io/messages/peer.js';
import type { StoreOpener } from '../../../src/io/ports/store.js';
import { DEFAULT_QUEUE_BOUNDS } from '../../../src/replica/commit/apply-queue.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { closeGate, createFaultyDisk } from './faulty-disk.js';
import {
  applyCall,
  applyOne,
  bytes,
  closeReplica,
  openTestReplica,
  readOne,
  recordOf,
  scanOf,
  stampedAt,
  type TestApply,
  type TestReplica,
} from './fixtures.js';

const PING = { from: 'n9', gossipUpdates: [] };

/** An offset within the value of a record from `recordOf`. */
const VALUE_BYTE = 30;
const KEY = bytes('key');

/** Describes a response. `kept 5` means that the record with the time 5 stays on disk. */
function summarize(answer: ApplyResponse | undefined): string {
  if (answer === undefined) return 'nothing yet';
  if (answer.kind === 'applied') return 'applied';
  if (answer.kind === 'kept') return `kept ${stampedAt(answer.header)}`;
  return `${answer.kind} ${answer.code}`;
}

function send({ replica }: TestReplica, calls: readonly TestApply[]): void {
  calls.forEach((call, slot) => replica.apply(call, slot));
}

const summarizeAll = (calls: readonly TestApply[]) =>
  calls.map((call) => summarize(call.answers[0]));

describe('the group commit', () => {
  test('answers after the sync, and never within the call', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    const open = closeGate(disk);
    const call = applyCall(KEY, recordOf(KEY, 1));
    node.replica.apply(call, /* slot */ 0);
    expect(call.answers).toEqual([]);
    await node.time.runReady();
    expect(call.answers).toEqual([]);
    open();
    await node.time.runReady();
    expect(summarizeAll([call])).toEqual(['applied']);
  });

  test('puts the calls that arrive while a batch is written into one further batch', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    const before = disk.commits;
    const open = closeGate(disk);
    send(node, [applyCall(KEY, recordOf(KEY, 1))]);
    await node.time.runReady();
    const calls = ['a', 'b', 'c'].map((key) => applyCall(bytes(key), recordOf(bytes(key), 1)));
    send(node, calls);
    await node.time.runReady();
    expect(disk.commits).toBe(before + 1);
    open();
    await node.time.runReady();
    expect(summarizeAll(calls)).toEqual(['applied', 'applied', 'applied']);
    expect(disk.commits).toBe(before + 2);
  });

  test('stores the newest of several records for a key, and tells each caller what is on disk', async () => {
    const node = await openTestReplica(createFaultyDisk());
    const newest = recordOf(KEY, 5);
    const calls = [
      applyCall(KEY, recordOf(KEY, 3)),
      applyCall(KEY, newest),
      applyCall(KEY, recordOf(KEY, 4)),
      applyCall(KEY, recordOf(KEY, 5)),
    ];
    send(node, calls);
    await node.time.runReady();
    expect(summarizeAll(calls)).toEqual(['kept 5', 'applied', 'kept 5', 'kept 5']);
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 4)))).toBe('kept 5');
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 6)))).toBe('applied');
  });

  test('writes nothing for a group that changes nothing', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    await applyOne(node, KEY, recordOf(KEY, 5));
    const commits = disk.commits;
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 5)))).toBe('kept 5');
    expect(disk.commits).toBe(commits);
  });

  test('reads neither new nor stored keys from disk, even after a restart', async () => {
    const disk = createFaultyDisk();
    const first = await openTestReplica(disk);
    const before = disk.keysRead;
    for (let at = 1; at <= 3; at++) await applyOne(first, KEY, recordOf(KEY, at));
    expect(disk.keysRead).toBe(before);
    await closeReplica(first);

    const second = await openTestReplica(disk);
    const opened = disk.keysRead;
    expect(summarize(await applyOne(second, KEY, recordOf(KEY, 2)))).toBe('kept 3');
    expect(summarize(await applyOne(second, KEY, recordOf(KEY, 4)))).toBe('applied');
    expect(summarize(await applyOne(second, bytes('new'), recordOf(bytes('new'), 1)))).toBe(
      'applied',
    );
    expect(disk.keysRead).toBe(opened);
  });

  test('does not read the longest possible key from disk either', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    const long = Buffer.alloc(4_096, 'k');
    const before = disk.keysRead;
    expect(summarize(await applyOne(node, long, recordOf(long, 2)))).toBe('applied');
    expect(disk.keysRead).toBe(before);
    expect(summarize(await applyOne(node, long, recordOf(long, 1)))).toBe('kept 2');
    expect(disk.keysRead).toBe(before);
  });

  test('reads each key from disk until the index is loaded, and misses no key afterwards', async () => {
    const disk = createFaultyDisk();
    const long = Buffer.alloc(300, 'k');
    const first = await openTestReplica(disk);
    await applyOne(first, KEY, recordOf(KEY, 5));
    await closeReplica(first);

    const resumeIndexLoad = closeGate(disk, 'indexLoadGate');
    const node = await openTestReplica(disk);
    const opened = disk.keysRead;
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 3)))).toBe('kept 5');
    expect(summarize(await applyOne(node, long, recordOf(long, 5)))).toBe('applied');
    expect(disk.keysRead).toBe(opened + 2);
    // `filterComplete` says whether the key index is loaded.
    expect((await node.replica.status()).filterComplete).toBe(false);

    resumeIndexLoad();
    await node.time.runReady();
    expect((await node.replica.status()).filterComplete).toBe(true);
    expect(summarize(await applyOne(node, long, recordOf(long, 3)))).toBe('kept 5');
    expect(disk.keysRead).toBe(opened + 2);
    await applyOne(node, bytes('new'), recordOf(bytes('new'), 1));
    expect(disk.keysRead).toBe(opened + 2);
  });

  test('refuses a call that is past its deadline, and never applies it', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    const open = closeGate(disk);
    send(node, [applyCall(bytes('first'), recordOf(bytes('first'), 1))]);
    await node.time.runReady();
    const late = applyCall(KEY, recordOf(KEY, 1), { deadlineMs: 50 });
    const inTime = applyCall(KEY, recordOf(KEY, 2), { deadlineMs: 51 });
    send(node, [late, inTime]);
    await node.time.advance(50);
    open();
    await node.time.runReady();
    expect(summarizeAll([late, inTime])).toEqual(['refused TIMED_OUT', 'applied']);
  });

  test('refuses calls beyond the bounds of the queue with OVERLOADED, and applies the earlier ones', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk, {
      queueBounds: { ...DEFAULT_QUEUE_BOUNDS, queueCalls: 2 },
    });
    const calls = [1, 2, 3].map((at) => applyCall(KEY, recordOf(KEY, at)));
    send(node, calls);
    expect(calls.flatMap((call) => call.answers)).toEqual([]);
    await node.time.runReady();
    expect(summarizeAll(calls)).toEqual(['kept 2', 'applied', 'refused OVERLOADED']);
  });

  test('continues above its commit counter after a restart', async () => {
    const disk = createFaultyDisk();
    const first = await openTestReplica(disk);
    for (let at = 1; at <= 3; at++) await applyOne(first, KEY, recordOf(KEY, at));
    expect((await first.replica.status()).commitCounter).toBe(3);
    await closeReplica(first);
    // A start is a commit, too, and skips at least 2^24 numbers (starts.ts).
    const second = await openTestReplica(disk);
    const { commitCounter } = await second.replica.status();
    expect(commitCounter).toBeGreaterThan(2 ** 24);
    await applyOne(second, KEY, recordOf(KEY, 4));
    expect(await second.replica.ping(PING)).toMatchObject({ commitCounter: commitCounter + 1 });
  });
});

describe('a stored record that fails its checksum', () => {
  test('is neither overwritten nor returned, and other keys are served', async () => {
    const disk = createFaultyDisk();
    const first = await openTestReplica(disk);
    await applyOne(first, KEY, recordOf(KEY, 1));
    await closeReplica(first);
    const store = await disk.open();
    const damaged = Buffer.from(recordOf(KEY, 1));
    damaged.writeUInt8(damaged.readUInt8(VALUE_BYTE) ^ 1, VALUE_BYTE);
    await store.batch().put(recordKey(KEY), damaged).commit({ sync: true });
    await store.close();

    const node = await openTestReplica(disk);
    const other = applyCall(bytes('other'), recordOf(bytes('other'), 1));
    const calls = [
      applyCall(KEY, recordOf(KEY, 2)),
      other,
      applyCall(KEY, recordOf(KEY, 3), { source: 'copy' }),
    ];
    send(node, calls);
    await node.time.runReady();
    expect(summarizeAll(calls)).toEqual([
      'refused RECORD_CORRUPT',
      'applied',
      'refused RECORD_CORRUPT',
    ]);
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'refused', code: 'RECORD_CORRUPT' });
    expect((await node.replica.status()).corruptKeys).toBe(1);
  });

  test('is no longer answered from the cache once the damage has been seen', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    const damage = async () => {
      const damaged = Buffer.from(recordOf(KEY, 1));
      damaged.writeUInt8(damaged.readUInt8(VALUE_BYTE) ^ 1, VALUE_BYTE);
      await disk.store.batch().put(recordKey(KEY), damaged).commit({ sync: true });
    };
    const readers = [() => readOne(node, KEY), () => node.replica.scan(scanOf(), Infinity)];
    for (const read of readers) {
      await disk.store.batch().del(recordKey(KEY)).commit({ sync: true });
      const key = bytes('another');
      await applyOne(node, key, recordOf(key, 1));
      await applyOne(node, KEY, recordOf(KEY, 1));
      await damage();
      await read();
      expect(summarize(await applyOne(node, KEY, recordOf(KEY, 1)))).toBe('refused RECORD_CORRUPT');
    }
  });

  test('in a block that LevelDB cannot read affects the keys of this block only', async () => {
    const disk = createFaultyDisk();
    const first = await openTestReplica(disk);
    for (const key of ['a', 'b', 'c']) await applyOne(first, bytes(key), recordOf(bytes(key), 1));
    await closeReplica(first);
    // Until the index is filled, writes read the disk.
    const resumeIndexLoad = closeGate(disk, 'indexLoadGate');
    const node = await openTestReplica(disk);
    disk.damagedKey = recordKey(bytes('b'));
    const calls = ['a', 'b', 'c'].map((key) => applyCall(bytes(key), recordOf(bytes(key), 2)));
    send(node, calls);
    await node.time.runReady();
    expect(summarizeAll(calls)).toEqual(['applied', 'refused STORE_FAILED', 'applied']);
    expect(await readOne(node, bytes('b'))).toMatchObject({ code: 'STORE_FAILED' });
    expect(await readOne(node, bytes('c'))).toMatchObject({ kind: 'found' });
    resumeIndexLoad();
  });
});

describe('a commit that fails', () => {
  test.each(['written', 'lost'] as const)(
    'has an unknown outcome (the batch was %s), and after reopening, memory and disk agree',
    async (fault) => {
      const disk = createFaultyDisk();
      const node = await openTestReplica(disk);
      await applyOne(node, KEY, recordOf(KEY, 1));
      disk.failNextCommit = fault;
      disk.openFailures = 2;
      const group = [applyCall(KEY, recordOf(KEY, 2)), applyCall(KEY, recordOf(KEY, 0))];
      send(node, group);
      await node.time.runReady();
      expect(summarizeAll(group)).toEqual(['failed STORE_FAILED', 'failed STORE_FAILED']);

      // The store is closed, and has not been reopened yet.
      expect(summarize(await applyOne(node, KEY, recordOf(KEY, 3)))).toBe('refused STORE_FAILED');
      expect(await readOne(node, KEY)).toMatchObject({ kind: 'refused', code: 'STORE_FAILED' });

      await node.time.advance(2_000);
      const onDisk = fault === 'written' ? 2 : 1;
      expect(summarize(await applyOne(node, KEY, recordOf(KEY, 0)))).toBe(`kept ${onDisk}`);
      expect(summarize(await applyOne(node, KEY, recordOf(KEY, 3)))).toBe('applied');
      // The counter continues from the one on disk: one batch before, perhaps the failed one, and
      // one since.
      expect((await node.replica.status()).commitCounter).toBe(fault === 'written' ? 3 : 2);
    },
  );

  test('because its batch could not be filled writes nothing, and the next one succeeds', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    disk.failNextPut = true;
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 1)))).toBe('refused STORE_FAILED');
    expect(disk.discarded).toBe(1);
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 1)))).toBe('applied');
  });

  test('refuses the calls that waited behind it, and never applies them', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    const open = closeGate(disk);
    const first = applyCall(KEY, recordOf(KEY, 1));
    send(node, [first]);
    await node.time.runReady();
    disk.failNextCommit = 'lost';
    const waiting = applyCall(bytes('b'), recordOf(bytes('b'), 1));
    send(node, [waiting]);
    open();
    await node.time.runReady();
    expect(summarizeAll([first, waiting])).toEqual(['failed STORE_FAILED', 'refused STORE_FAILED']);
    expect(await readOne(node, bytes('b'))).toEqual({ kind: 'absent' });
  });

  test('on a full disk leaves reads possible until there is room, and is logged once', async () => {
    const disk = createFaultyDisk();
    const logLines: string[] = [];
    const logLine = (_fields: object, message: string) => logLines.push(message);
    const log = { ...silentLog, info: logLine, warn: logLine, error: logLine };
    const node = await openTestReplica(disk, { log });
    await applyOne(node, KEY, recordOf(KEY, 1));
    disk.failNextCommit = 'lost';
    disk.hasSpace = false;
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 2)))).toBe('failed STORE_FAILED');
    await node.time.advance(10_000);
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 3)))).toBe('refused STORE_FAILED');
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'found' });
    expect(node.replica.problem).toMatch(/Input\/output error; writes are refused/);
    disk.hasSpace = true;
    await node.time.advance(1_000);
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 3)))).toBe('applied');
    expect(node.replica.problem).toBeUndefined();
    // One line each for the failure, the full disk and the recovery, despite ten attempts to
    // reopen.
    expect(logLines).toHaveLength(3);
  });

  test('keeps the replica from serving while the reopened store lacks synced data', async () => {
    const disk = createFaultyDisk();
    // While this is true, reopening finds an empty store.
    let isGone = false;
    const opener: StoreOpener = {
      open: () => (isGone ? createMemoryStoreOpener().open() : disk.open()),
      hasSpaceToOpen: () => disk.hasSpaceToOpen(),
      verify: () => disk.verify(),
      acceptDamage: () => disk.acceptDamage(),
      setAside: (reason) => disk.setAside(reason),
      salvage: () => disk.salvage(),
    };
    const node = await openTestReplica(opener);
    await applyOne(node, KEY, recordOf(KEY, 1));
    disk.failNextCommit = 'lost';
    isGone = true;
    await applyOne(node, KEY, recordOf(KEY, 2));
    await node.time.advance(5_000);
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 3)))).toBe('refused STORE_FAILED');
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'refused', code: 'STORE_FAILED' });
    isGone = false;
    await node.time.advance(1_000);
    expect(await readOne(node, KEY)).toMatchObject({ kind: 'found' });
    expect(summarize(await applyOne(node, KEY, recordOf(KEY, 3)))).toBe('applied');
  });

  test('does not keep the replica from stopping, and the stop does not count as clean', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    disk.failNextCommit = 'lost';
    disk.openFailures = 1;
    await applyOne(node, KEY, recordOf(KEY, 1));
    const closed = node.replica.close();
    await node.time.advance(1_000);
    await closed;
    const again = await openTestReplica(disk);
    expect((await again.replica.status()).stoppedCleanly).toBe(false);
  });
});

test('after any calls, failed commits and restarts, the newest accepted record is on disk', async () => {
  const keys = ['a', 'b', 'c', 'd'].map(bytes);
  const event = fc.oneof(
    { weight: 12, arbitrary: fc.record({ key: fc.nat(3), at: fc.nat(40), wait: fc.boolean() }) },
    { weight: 1, arbitrary: fc.constantFrom('written' as const, 'lost' as const) },
    { weight: 1, arbitrary: fc.constant('restart' as const) },
  );
  await fc.assert(
    fc.asyncProperty(fc.array(event, { maxLength: 40 }), async (events) => {
      const disk = createFaultyDisk();
      let node = await openTestReplica(disk);
      const calls: TestApply[] = [];
      for (const what of events) {
        if (what === 'restart') {
          await closeReplica(node);
          node = await openTestReplica(disk);
        } else if (typeof what === 'string') {
          disk.failNextCommit = what;
        } else {
          const key = keys[what.key] as Buffer;
          const call = applyCall(key, recordOf(key, what.at));
          calls.push(call);
          node.replica.apply(call, /* slot */ 0);
          if (what.wait) await node.time.runReady();
        }
      }
      disk.failNextCommit = undefined;
      await node.time.advance(5_000);
      for (const key of keys) {
        const callsOfKey = calls.filter((call) => call.key === key);
        expect(callsOfKey.every((call) => call.answers.length === 1)).toBe(true);
        const read = await readOne(node, key);
        const onDisk = read?.kind === 'found' ? read.record : undefined;
        // The record on disk comes from a call that was not refused. No caller was told that a
        // newer one is on disk.
        for (const call of callsOfKey) {
          const answer = call.answers[0] as ApplyResponse;
          if (answer.kind === 'applied') {
            expect(onDisk !== undefined && compareRecords(onDisk, call.record) >= 0).toBe(true);
          } else if (answer.kind === 'kept') {
            expect(compareRecords(answer.header, call.record)).toBeGreaterThanOrEqual(0);
            expect(onDisk !== undefined && compareRecords(onDisk, answer.header) >= 0).toBe(true);
          }
        }
        if (onDisk !== undefined) {
          const source = callsOfKey.find((call) => compareRecords(call.record, onDisk) === 0);
          expect(source?.answers[0]?.kind).not.toBe('refused');
        }
      }
      await closeReplica(node);
    }),
    { seed: 42, numRuns: 150 },
  );
});

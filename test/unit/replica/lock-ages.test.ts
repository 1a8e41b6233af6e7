// A replica measures for how long a lock has been unchanged, so that a waiter can tell when it has
// expired without comparing clocks. A Paxos round may store a lock *again* with a new version but
// the same `changed`, the version of its last change. The replica then reports the lock's age.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { encodeRecord, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { LockAges } from '../../../src/replica/paxos/lock-ages.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import {
  applyOne,
  bytes,
  closeReplica,
  openTestReplica,
  prepareOne,
  recordOf,
  START_WALL_MS,
} from './fixtures.js';

const KEY = bytes('lock/jobs');
const LOCK = '{"holder":"a","ttlMs":1000}';

/**
 * The record that a round stores at `atMs` after the start of the virtual wall clock. Without
 * `changed`, it is itself a change. An empty value makes a tombstone.
 */
function paxosRecord(key: Uint8Array, atMs: number, changed?: Version, value = LOCK): Uint8Array {
  return encodeRecord(key, {
    version: { wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 2, writerLo: 2 },
    tombstone: value === '',
    changed,
    dedupTable: encodeDedupTable(ZERO_VERSION),
    value: bytes(value),
  });
}

describe('the age of a lock', () => {
  test('is never higher than the time since its last change arrived, despite evictions and restarts', async () => {
    const step = fc.record({
      what: fc.oneof(
        { arbitrary: fc.constantFrom('change', 'again', 'read'), weight: 9 },
        { arbitrary: fc.constantFrom('delete', 'restart'), weight: 1 },
      ),
      lock: fc.nat(3),
      afterMs: fc.nat(50),
    });
    await fc.assert(
      fc.asyncProperty(fc.array(step, { minLength: 40, maxLength: 60 }), async (steps) => {
        const time = createVirtualTime();
        const nowMs = () => time.clock.monotonicMs();
        // Only two of the four locks can be tracked at a time.
        let ages = new LockAges(time.clock, 2);
        /** The record on disk, and when its last change arrived. */
        const disk = new Map<
          number,
          { record: Uint8Array; changed: Version; arrivedAtMs: number }
        >();
        let version = 0;
        for (const { what, lock, afterMs } of steps) {
          await time.advance(afterMs);
          const key = bytes(`lock/${lock}`);
          const onDisk = disk.get(lock);
          if (what === 'restart') ages = new LockAges(time.clock, 2);
          if (what === 'read' && onDisk !== undefined) ages.onRead(key, onDisk.record);
          if (what === 'delete') {
            disk.delete(lock);
            expect(ages.onStored(key, paxosRecord(key, ++version, undefined, ''))).toBeUndefined();
          }
          if (what === 'change') {
            const record = paxosRecord(key, ++version);
            disk.set(lock, { record, changed: versionOf(record), arrivedAtMs: nowMs() });
            expect(ages.onStored(key, record)).toBeUndefined();
          }
          if (what === 'again' && onDisk !== undefined) {
            const record = paxosRecord(key, ++version, onDisk.changed);
            disk.set(lock, { ...onDisk, record });
            expect(ages.onStored(key, record) ?? 0).toBeLessThanOrEqual(
              nowMs() - onDisk.arrivedAtMs,
            );
          }
        }
      }),
      { seed: 17, numRuns: 200 },
    );
  });

  test('keeps growing when a round stores the lock again, and counts at most from the start of the process', async () => {
    const opener = createMemoryStoreOpener();
    const first = await openTestReplica(opener);
    const { time } = first;
    const taken = paxosRecord(KEY, 0);
    expect(await applyOne(first, KEY, taken, { source: 'accept' })).toEqual({ kind: 'applied' });
    await time.advance(700);
    const again = paxosRecord(KEY, 700, versionOf(taken));
    expect(await applyOne(first, KEY, again, { source: 'accept' })).toEqual({
      kind: 'applied',
      lockAgeMs: 700,
    });
    await closeReplica(first);
    const next = await openTestReplica(opener, {}, time);
    await time.advance(300);
    const ballot = encodeVersion({ ...versionOf(again), wallMs: START_WALL_MS + 1_000 });
    expect(await prepareOne(next, KEY, ballot)).toMatchObject({ kind: 'promised' });
    const third = paxosRecord(KEY, 1_000, versionOf(taken));
    expect(await applyOne(next, KEY, third, { source: 'accept' })).toEqual({
      kind: 'applied',
      lockAgeMs: 300,
    });
  });

  test('is returned for locks only', async () => {
    const node = await openTestReplica(createMemoryStoreOpener());
    const value = paxosRecord(KEY, 0, undefined, 'a value');
    await applyOne(node, KEY, value, { source: 'accept' });
    await node.time.advance(100);
    const again = paxosRecord(KEY, 100, versionOf(value), 'a value');
    expect(await applyOne(node, KEY, again, { source: 'accept' })).toEqual({ kind: 'applied' });
    const plain = recordOf(KEY, 200, LOCK);
    expect(await applyOne(node, KEY, plain)).toEqual({ kind: 'applied' });
  });
});

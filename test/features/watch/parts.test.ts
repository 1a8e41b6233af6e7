// Unit tests of the small data structures that watches use, and of the simulation's check of
// watches.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { DeliveredChanges } from '../../../src/client/keys/watch/delivered-changes.js';
import { Cancellation, type CallSignal } from '../../../src/core/cancellation.js';
import { allPartitions } from '../../../src/core/cluster/partition-set.js';
import { ComparisonHistory } from '../../../src/core/watch/comparison-history.js';
import { Epoch } from '../../../src/core/watch/epoch.js';
import {
  isInRange,
  toKeyString,
  RangeTable,
  type KeyStringRange,
} from '../../../src/core/watch/range-table.js';
import { decodeResumeToken, encodeResumeToken } from '../../../src/core/watch/resume-token.js';
import { checkWatch, type WatchEvent } from '../../sim/check/watches.js';
import type { HistoryEntry } from '../../sim/clients/history.js';

const SEEDED = { seed: 22, numRuns: 300 };
const bytesOf = (minLength: number, maxLength: number) =>
  fc.uint8Array({ minLength, maxLength, size: 'max' }).map((bytes) => Buffer.from(bytes));

test("a change buffer's epoch returns every key that it has not overwritten, which always includes the latest", () => {
  fc.assert(
    fc.property(fc.array(bytesOf(1, 120), { minLength: 1, maxLength: 40, size: 'max' }), (keys) => {
      // 400 bytes hold only a few of these keys, so older entries are overwritten.
      const epoch = new Epoch('', 400);
      for (const key of keys) epoch.add(key, hashKey(key, /* keyGroups */ false), undefined);
      const kept = [...keys.keys()].filter((at) => epoch.hasEntriesFrom(at));
      expect(kept.map((at) => epoch.keyStringAt(at))).toEqual(
        keys.slice(-kept.length).map(toKeyString),
      );
      expect(epoch.hasEntriesFrom(keys.length + 1)).toBe(false);
    }),
    SEEDED,
  );
});

test('a range table finds the same ranges as a linear search', () => {
  const name = fc.string({ unit: fc.constantFrom('\0', 'a', 'b', '\xff'), maxLength: 3 });
  fc.assert(
    fc.property(
      fc.array(fc.record({ gte: name, lt: name }), { minLength: 30 }),
      name,
      (ranges, key) => {
        const table = new RangeTable<KeyStringRange>();
        for (const range of ranges) table.add(range);
        // Keep the first 20 of the 30 or more ranges.
        for (const range of ranges.slice(20)) table.delete(range);
        const found: KeyStringRange[] = [];
        table.forEachContaining(key, (range) => found.push(range));
        expect(new Set(found)).toEqual(
          new Set(ranges.slice(0, 20).filter((one) => isInRange(key, one))),
        );
        for (const range of ranges) table.delete(range);
        expect(table.isEmpty).toBe(true);
      },
    ),
    SEEDED,
  );
});

test('a resume token decodes to its cursor, but not after a bit has flipped or for another range', () => {
  // A token stores its numbers in 48 bits.
  const number = fc.integer({ min: 0, max: 2 ** 48 - 1 });
  const position = fc.record({
    epoch: bytesOf(8, 8).map((id) => id.toString('hex')),
    position: number,
  });
  const cursors = fc.record({
    partitions: fc.oneof(bytesOf(32, 32), fc.constant(allPartitions())),
    positions: fc.array(fc.tuple(fc.nat(), position)).map((pairs) => new Map(pairs)),
    scan: fc.option(fc.record({ resolvedMs: number, token: bytesOf(0, 30) }), { nil: undefined }),
  });
  const scope = { clusterId: 'c', gte: Buffer.from('a'), lt: Buffer.from('b') };
  fc.assert(
    fc.property(cursors, fc.nat(), (cursor, at) => {
      const token = encodeResumeToken(scope, cursor);
      expect(decodeResumeToken(scope, token)).toEqual(cursor);
      expect(decodeResumeToken({ ...scope, lt: Buffer.from('c') }, token)).toBeUndefined();
      const changed = token.map((byte, i) => byte ^ Number(i === at % token.length));
      expect(decodeResumeToken(scope, changed)).toBeUndefined();
    }),
    SEEDED,
  );
});

test('a watch remembers the last delivery of each key', () => {
  // A version has a time of 48 bits, a counter of 16 bits, and a writer id of two 32-bit halves.
  const [wallMs, writerHalf] = [fc.integer({ min: 0, max: 2 ** 48 - 1 }), fc.nat(2 ** 32 - 1)];
  const delivery = fc.record({
    type: fc.constantFrom('put', 'delete'),
    version: fc.record({
      wallMs,
      logical: fc.nat(0xffff),
      writerHi: writerHalf,
      writerLo: writerHalf,
    }),
  });
  const names = ['a', 'b', 'c'];
  fc.assert(
    fc.property(fc.array(fc.tuple(fc.constantFrom(...names), delivery)), (all) => {
      const delivered = new DeliveredChanges();
      for (const [name, { type, version }] of all) delivered.set(name, type, version);
      for (const name of names) expect(delivered.get(name)).toEqual(new Map(all).get(name));
    }),
    SEEDED,
  );
});

/** Adds and removes listeners around two aborts, and returns what the listeners observed. */
function listenTo(signal: CallSignal, controller: { abort(): void }): unknown[] {
  const events: unknown[] = [signal.aborted];
  const removed = (): unknown => events.push('removed');
  const first = (): void => {
    events.push('first', signal.aborted);
    for (const one of [first, removed]) signal.removeEventListener('abort', one);
  };
  for (const one of [first, () => events.push('second'), removed])
    signal.addEventListener('abort', one);
  controller.abort();
  signal.addEventListener('abort', () => events.push('late'));
  controller.abort();
  return events;
}

test('a Cancellation calls the same listeners as an AbortSignal', () => {
  const [real, cancellation] = [new AbortController(), new Cancellation()];
  expect(listenTo(cancellation, cancellation)).toEqual(listenTo(real.signal, real));
});

test('with five replicas, the resolved timestamp is that of the second latest comparison with another replica', () => {
  const groups = [{ partitions: allPartitions(), others: ['a', 'b', 'c', 'd'], zoneOthers: [] }];
  // The feeder and two other replicas form a majority. The comparisons start at 100, 101 and 102,
  // and each counts only once the watch has reached its position: 0, 1 and 2.
  const comparisons = new ComparisonHistory();
  for (const [i, id] of ['a', 'b', 'c'].entries())
    comparisons.add(id, { startedAtMs: 100 + i, peerPosition: undefined, ownPosition: i });
  expect(
    [0, 1, 2].map((reached) => comparisons.resolvedMs(groups, reached, /* caughtUpAtMs */ 999)),
  ).toEqual([-Infinity, 100, 101]);
});

const put = (n: number) => ({ type: 'put', key: 'k', value: `v${n}`, version: `${n}` }) as const;

// The history has two puts, which are acknowledged at the times 1 and 2. Each row has a name, the
// law that the check must report as violated, if any, and the events of the watch.
test.each<[string, string, WatchEvent[]]>([
  ['accepts a correct watch', '', [put(1), { type: 'resolved', atMs: 1.5 }, put(2)]],
  ['detects a missing write', 'watch-complete', [put(1)]],
  ['detects a write that follows a newer one', 'watch-monotonic', [put(2), put(1), put(2)]],
  [
    'detects a resolved timestamp that comes too early',
    'watch-resolved',
    [put(1), { type: 'resolved', atMs: 2.5 }, put(2)],
  ],
  ['detects a value that nobody wrote', 'watch-genuine', [put(0), put(2)]],
])("the simulation's check of watches %s", (_, law, events) => {
  const history = [1, 2].map((n): HistoryEntry => ({
    ...put(n),
    index: n,
    process: 'c',
    op: 'put',
    level: 'QUORUM',
    zone: '',
    status: 'ok',
    call: n,
    return: n,
    callMs: n,
    returnMs: n,
  }));
  const found = checkWatch({ prefix: '', events, scanned: [put(2)] }, history, {
    stored: [],
    dropped: new Map(),
  });
  expect(found.map((violation) => violation.law).join()).toBe(law);
});

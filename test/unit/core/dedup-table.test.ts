// A lookup finds a request `recorded` with its result, `new`, or `forgotten` if the table can no
// longer tell. Requests that are evicted from the main list move to a small table for their writer,
// which keeps those that the writer may still retry (its "open" requests).
//
// `answeredIn` returns the main list, and `LAW` has the fixed seed and the number of runs of a
// property. Any number below SERIAL_FLAG can be stored as a result.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { lookUpRequest, recordRequest } from '../../../src/core/paxos/deduplication.js';
import {
  RESULT_CODES,
  encodeDedupTable,
  floorOf,
  SERIAL_FLAG,
  mayBeDedupTable,
  MAX_DEDUP_ENTRIES,
  DedupTableReader,
  type DedupEntry,
} from '../../../src/core/paxos/dedup-table.js';
import { MAX_RETRY_AGE_MS } from '../../../src/core/limits.js';
import {
  compareVersions,
  MAX_LOGICAL,
  MAX_WALL_MS,
  type Version,
} from '../../../src/core/records/version.js';
import { answeredIn } from './answered-in.js';
import { LAW } from './arbitraries.js';
import { allowSlowTests } from './slow-tests.js';

allowSlowTests();

const at = (wallMs: number): Version => ({ wallMs, logical: 1, writerHi: 2 ** 31, writerLo: 7 });
const FLOOR = at(0);

const NOW_MS = Date.UTC(2026, 0, 1);

/** The deduplication table after these requests. Each is answered as soon as it arrives. */
function dedupTableOf(answered: readonly DedupEntry[]): Uint8Array {
  let dedupTable = encodeDedupTable(FLOOR);
  for (const request of answered) dedupTable = recordRequest(dedupTable, request, NOW_MS);
  return dedupTable;
}

const anyVersion = fc.record({
  wallMs: fc.oneof(fc.integer({ min: NOW_MS - 9, max: NOW_MS }), fc.nat(MAX_WALL_MS)),
  logical: fc.nat(MAX_LOGICAL),
  writerHi: fc.constantFrom(0, 1, 2 ** 32 - 1),
  writerLo: fc.constantFrom(0, 2 ** 31),
});

test('a deduplication table returns the requests that were added, whatever their versions', () => {
  const answered = fc.record({
    id: anyVersion,
    result: fc.nat(SERIAL_FLAG - 1),
    version: anyVersion,
  });
  fc.assert(
    fc.property(fc.array(answered, { maxLength: MAX_DEDUP_ENTRIES }), (given) => {
      const young = given
        .filter(({ id }) => id.wallMs >= NOW_MS - MAX_RETRY_AGE_MS)
        .toSorted((a, b) => compareVersions(a.id, b.id))
        .filter((one, i, all) => i === 0 || compareVersions(one.id, (all[i - 1] as typeof one).id));
      expect(answeredIn(dedupTableOf(young))).toEqual(young);
    }),
    LAW,
  );
});

test('a request takes about nine bytes if one client writes a key twice a second through three coordinators', () => {
  const coordinators = [3, 5, 8];
  const answered = Array.from({ length: MAX_DEDUP_ENTRIES }, (_, i) => {
    const wallMs = NOW_MS - (MAX_DEDUP_ENTRIES - i) * 450;
    const version = {
      wallMs: wallMs + 4,
      logical: i,
      writerHi: coordinators[i % 3] ?? 0,
      writerLo: 1,
    };
    return { id: at(wallMs), result: RESULT_CODES.applied, version };
  });
  const [headerBytes, entryBytes, writerIdBytes] = [18, 8, 8];
  const writers = 1 + coordinators.length;
  // The first entry is far from the floor, so its time takes 6 bytes instead of 2.
  const firstEntryExtraBytes = 6 - 2;
  expect(dedupTableOf(answered).length).toBe(
    headerBytes + MAX_DEDUP_ENTRIES * entryBytes + firstEntryExtraBytes + writers * writerIdBytes,
  );
});

/** A version whose other fields are as high as possible, so that its encoding is long. */
const far = (wallMs: number, writerLo: number): Version => ({
  wallMs,
  logical: MAX_LOGICAL,
  writerHi: 2 ** 32 - 1,
  writerLo,
});

test('a full deduplication table has room for the longest versions of different writers, and then drops the oldest', () => {
  const answered = Array.from({ length: MAX_DEDUP_ENTRIES }, (_, i) => {
    const id = far(MAX_WALL_MS - 2 * MAX_DEDUP_ENTRIES + i, 2 * i);
    return { id, result: SERIAL_FLAG - 1, version: far(0, 2 * i + 1) };
  });
  const dedupTable = dedupTableOf(answered);
  expect(answeredIn(dedupTable)).toEqual(answered);
  expect(mayBeDedupTable(dedupTable)).toBe(true);
  for (const { id, result, version } of answered) {
    expect(lookUpRequest(dedupTable, id)).toEqual({ kind: 'recorded', result, version });
  }
  const more = { id: far(MAX_WALL_MS, 1), result: 0, version: far(MAX_WALL_MS, 1) };
  const fuller = recordRequest(dedupTable, more, NOW_MS);
  expect(answeredIn(fuller)).toEqual([...answered.slice(1), more]);
  expect(floorOf(fuller)).toEqual(answered[0]?.id);
  const later = recordRequest(dedupTable, more, MAX_WALL_MS + MAX_RETRY_AGE_MS);
  expect(answeredIn(later)).toEqual([more]);
  expect(floorOf(later)).toEqual(answered.at(-1)?.id);
});

/** Random bytes whose size fits a deduplication table. */
const someBytes = fc
  .tuple(
    fc.uint8Array({ minLength: 16, maxLength: 16 }),
    fc.nat(MAX_DEDUP_ENTRIES),
    fc.nat(4),
    fc.uint8Array({ maxLength: 300 }),
  )
  .map(([floor, answered, writers, rest]) => Buffer.from([...floor, answered, writers, ...rest]));

test('reading bytes that are not a deduplication table always ends, and a request can still be added', () => {
  fc.assert(
    fc.property(someBytes, anyVersion, (bytes, id) => {
      fc.pre(mayBeDedupTable(bytes));
      const found = lookUpRequest(bytes, id);
      const next = recordRequest(bytes, { id, result: RESULT_CODES.lost, version: id }, NOW_MS);
      expect(mayBeDedupTable(next)).toBe(true);
      if (found.kind === 'new') expect(lookUpRequest(next, id).kind).toBe('recorded');
    }),
    LAW,
  );
});

/**
 * Requests in any order, some of them long after they were stamped. `laterMs` is the time since
 * the previous one arrived.
 */
const requests = fc.array(
  fc.record({
    ageMs: fc.oneof(fc.nat(40), fc.nat(2 * MAX_RETRY_AGE_MS)),
    laterMs: fc.oneof(fc.nat(40), fc.nat(MAX_RETRY_AGE_MS)),
    result: fc.constantFrom(...Object.values(RESULT_CODES)),
  }),
  { maxLength: 2 * MAX_DEDUP_ENTRIES, size: 'max' },
);

test('a deduplication table sorts requests by id, drops the oldest, and never takes a dropped request for a new one', () => {
  fc.assert(
    fc.property(requests, (steps) => {
      let nowMs = 10 * MAX_RETRY_AGE_MS;
      let dedupTable = encodeDedupTable(FLOOR);
      const all: DedupEntry[] = [];
      for (const { ageMs, laterMs, result } of steps) {
        nowMs += laterMs;
        const id = at(nowMs - ageMs);
        const before = lookUpRequest(dedupTable, id);
        const same = all.find((one) => compareVersions(one.id, id) === 0);
        if (same === undefined) expect(before.kind).not.toBe('recorded');
        else expect(before.kind).not.toBe('new');
        if (before.kind !== 'new') continue;
        const request = { id, result, version: at(nowMs) };
        dedupTable = recordRequest(dedupTable, request, nowMs);
        all.push(request);
        expect(lookUpRequest(dedupTable, id)).toEqual({
          kind: 'recorded',
          result,
          version: request.version,
        });
      }
      if (dedupTable === undefined) return;
      const listed = answeredIn(dedupTable);
      expect(listed.length).toBeLessThanOrEqual(MAX_DEDUP_ENTRIES);
      expect(listed).toEqual(listed.toSorted((a, b) => compareVersions(a.id, b.id)));
      const floor = floorOf(dedupTable);
      for (const one of all) {
        const { kind } = lookUpRequest(dedupTable, one.id);
        const isListed = listed.some((known) => compareVersions(known.id, one.id) === 0);
        expect(isListed ? ['recorded'] : ['recorded', 'forgotten']).toContain(kind);
        if (!isListed) expect(compareVersions(one.id, floor)).toBeLessThanOrEqual(0);
      }
      const young = all.filter((one) => one.id.wallMs >= nowMs - MAX_RETRY_AGE_MS);
      if (young.length < MAX_DEDUP_ENTRIES) expect(listed).toEqual(expect.arrayContaining(young));
    }),
    { ...LAW, numRuns: 60 },
  );
});

test('a deduplication table keeps only the last serial request of each client, and treats earlier ones as forgotten', () => {
  const clients = fc.array(fc.nat(3), { maxLength: 3 * MAX_DEDUP_ENTRIES, size: 'max' });
  fc.assert(
    fc.property(clients, (given) => {
      let dedupTable = encodeDedupTable(FLOOR);
      const serialIds = given.map((client, i) => ({ ...at(NOW_MS + i), writerLo: client }));
      for (const id of serialIds) {
        expect(lookUpRequest(dedupTable, id, /* isSerial */ true).kind).toBe('new');
        const request = { id, result: RESULT_CODES.added | SERIAL_FLAG, version: id };
        dedupTable = recordRequest(dedupTable, request, NOW_MS);
      }
      for (const [i, id] of serialIds.entries()) {
        const isLast = serialIds.slice(i + 1).every(({ writerLo }) => writerLo !== id.writerLo);
        const known = isLast
          ? { kind: 'recorded', result: RESULT_CODES.added, version: id }
          : { kind: 'forgotten' };
        expect(lookUpRequest(dedupTable, id, /* isSerial */ true)).toEqual(known);
      }
      expect(floorOf(dedupTable)).toEqual(FLOOR);
    }),
    { ...LAW, numRuns: 30 },
  );
});

const idOf = (writerLo: number, wallMs: number): Version => ({ ...at(wallMs), writerLo });
const applied = (id: Version) => ({ id, result: RESULT_CODES.applied, version: id });

/** The table after 1,000 more requests, which these writers make one after the other. */
function crowded(dedupTable: Uint8Array, writers: number): Uint8Array {
  let table = dedupTable;
  for (let n = 0; n < 1_000; n++)
    table = recordRequest(table, applied(idOf(100 + (n % writers), NOW_MS + n)), NOW_MS + n);
  return table;
}

const writerTableBytesAfter = (writers: number) =>
  new DedupTableReader(crowded(encodeDedupTable(FLOOR), writers)).encodedWriterTables.length;

describe('a key with far more requests than its table holds', () => {
  test('still knows the open requests of an idle writer, and treats its other ids as new', () => {
    // Writer 1 uses every other millisecond. `openMs` says that its last 500 ms are still open.
    const ids = Array.from({ length: MAX_DEDUP_ENTRIES }, (_, n) => idOf(1, NOW_MS - 500 + 2 * n));
    let table = encodeDedupTable(FLOOR);
    for (const id of ids)
      table = recordRequest(table, applied(id), NOW_MS, /* maxDriftMs */ 0, /* openMs */ 500);
    table = crowded(table, /* writers */ 100);
    for (const id of ids) {
      expect(lookUpRequest(table, id)).toEqual({
        kind: 'recorded',
        result: RESULT_CODES.applied,
        version: id,
      });
      expect(lookUpRequest(table, { ...id, wallMs: id.wallMs - 1 }).kind).toBe('new');
    }
    expect(lookUpRequest(table, idOf(2, NOW_MS - 900)).kind).toBe('new');
  });

  test('keeps little for writers whose requests have ended, and a bounded amount for many writers', () => {
    expect(writerTableBytesAfter(1)).toBeLessThan(50);
    // All writer tables of a key are limited to 16 KiB.
    expect(writerTableBytesAfter(1_000)).toBeLessThanOrEqual(16 * 1024);
  });

  test('never takes an answered request for new, also if earlier releases drop the writer tables', () => {
    const step = fc.record({
      writer: fc.oneof(fc.nat(2), fc.nat(2_000)),
      ageMs: fc.oneof(fc.nat(300), fc.integer({ min: -3_000, max: MAX_RETRY_AGE_MS + 300 })),
      openMs: fc.nat(300),
      // True for about one step in 400.
      isEarlierRelease: fc.nat(400).map((n) => n === 7),
    });
    const anySteps = fc.array(step, { minLength: 200, maxLength: 900, size: 'max' });
    fc.assert(
      fc.property(anySteps, (steps) => {
        let table = encodeDedupTable(FLOOR);
        const answered: Version[] = [];
        for (const [n, { writer, ageMs, openMs, isEarlierRelease }] of steps.entries()) {
          const id = idOf(writer, NOW_MS + n - ageMs);
          if (lookUpRequest(table, id).kind !== 'new') continue;
          table = recordRequest(table, applied(id), NOW_MS + n, /* maxDriftMs */ 500, openMs);
          if (isEarlierRelease) table = encodeDedupTable(floorOf(table), answeredIn(table));
          answered.push(id);
        }
        expect(answered.filter((id) => lookUpRequest(table, id).kind === 'new')).toEqual([]);
      }),
      { ...LAW, numRuns: 25 },
    );
  });
});

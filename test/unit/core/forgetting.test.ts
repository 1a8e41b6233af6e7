import { describe, expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { MAX_RETRY_AGE_MS } from '../../../src/core/limits.js';
import {
  findFutureFloor,
  hasChangedAfter,
  lookUpRequest,
  recordRequest,
} from '../../../src/core/paxos/deduplication.js';
import { listAllTables, WriterTables } from '../../../src/core/paxos/writer-tables.js';
import {
  RESULT_CODES,
  encodeDedupTable,
  floorOf,
  isResultCode,
  MAX_DEDUP_ENTRIES,
  mayBeDedupTable,
  UNKNOWN_RESULT,
  SERIAL_FLAG,
  DedupTableReader,
  withWriterTables,
  type DedupEntry,
} from '../../../src/core/paxos/dedup-table.js';
import { ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { answeredIn } from './answered-in.js';
import { compareBytesByContent } from '../../support/equal-bytes.js';

compareBytesByContent();

// Times are in milliseconds from now.
const NOW_MS = 1_000_000;
const DRIFT_MS = 500;
const OLDEST = -MAX_RETRY_AGE_MS;
const { applied, added, lost, never } = RESULT_CODES;

function at(ms: number, writerLo = 1, writerHi = 0): Version {
  return { wallMs: NOW_MS + ms, logical: 0, writerHi, writerLo };
}

function request(ms: number, result: number = applied, writer = 1): DedupEntry {
  return { id: at(ms, writer), result, version: at(ms + 1, 7) };
}

/** One request for each millisecond from `firstMs` on. */
function run(firstMs: number, count = MAX_DEDUP_ENTRIES): DedupEntry[] {
  return Array.from({ length: count }, (_, i) => request(firstMs + i));
}

/** The times of the listed requests, with `mark` before that of a mark. */
function timesIn(table: Uint8Array | undefined): (number | string)[] {
  return answeredIn(table as Uint8Array).map(({ id, result }) =>
    result === UNKNOWN_RESULT ? `mark ${id.wallMs - NOW_MS}` : id.wallMs - NOW_MS,
  );
}

describe('a floor', () => {
  test.each([
    [500, [], undefined],
    [501, [], { highest: at(501), listedCount: 0 }],
    [501, [1_500, 1_501, 2_000], { highest: at(2_000), listedCount: 2 }],
    [3_000, [0, 2_000], { highest: at(3_000), listedCount: 1 }],
  ])('at %i with the requests %j is ahead: %j', (floorMs, times, ahead) => {
    const requests = times.map((ms) => request(ms));
    expect(findFutureFloor(encodeDedupTable(at(floorMs), requests), NOW_MS, DRIFT_MS)).toEqual(
      ahead && { ...ahead, thresholdMs: NOW_MS + 1_500 },
    );
  });

  test('makes requests up to itself forgotten', () => {
    const table = encodeDedupTable(at(-10), [request(0, UNKNOWN_RESULT)]);
    const kinds = [-11, -10, -9, 0].map((ms) => lookUpRequest(table, at(ms)).kind);
    expect(kinds).toEqual(['forgotten', 'forgotten', 'new', 'recorded']);
  });

  test.each([
    ['a mark above it', request(1_500, UNKNOWN_RESULT), 'forgotten'],
    ['a mark below it', request(-1, UNKNOWN_RESULT), 'new'],
    ['a mark that is ahead too', request(1_501, UNKNOWN_RESULT), 'new'],
    ['a request above it', request(1), 'new'],
  ])('that is ahead says nothing about a request with %s', (_, listed, kind) => {
    const table = encodeDedupTable(at(5_000), [listed]);
    expect(lookUpRequest(table, at(0), false, findFutureFloor(table, NOW_MS, DRIFT_MS)).kind).toBe(
      kind,
    );
  });
});

describe('a listed serial request', () => {
  const table = encodeDedupTable(ZERO_VERSION, [
    request(0, lost | SERIAL_FLAG),
    request(0, lost, 2),
  ]);

  test.each([
    [at(-1), true, 'forgotten'],
    [at(-1), false, 'new'],
    [at(1), true, 'new'],
    [at(-1, 2), true, 'new'],
    [at(-1, 1, 1), true, 'new'],
  ])('ends only earlier serial ones of its client (%#)', (id, isSerial, kind) => {
    expect(lookUpRequest(table, id, isSerial).kind).toBe(kind);
  });

  test('has its result without the flag', () => {
    expect(lookUpRequest(table, at(0))).toEqual({
      kind: 'recorded',
      result: lost,
      version: at(1, 7),
    });
  });

  test.each([
    [request(1, applied | SERIAL_FLAG), [0, 1]],
    [request(1, applied), [0, 0, 1]],
    [request(1, applied | SERIAL_FLAG, 2), [0, 0, 1]],
  ])('is replaced only by the next serial one of its client (%#)', (next, times) => {
    expect(timesIn(recordRequest(table, next, NOW_MS))).toEqual(times);
  });
});

test.each([
  [applied, -1, 0, true],
  [added | SERIAL_FLAG, -1, 0, true],
  [lost, -1, 0, false],
  [never, -1, 0, false],
  [applied, 0, 0, false],
  [applied, -2, -1, false],
])('a result %i at 0 is a change after %i and up to %i: %s', (result, fromMs, toMs, isChange) => {
  const table = encodeDedupTable(ZERO_VERSION, [request(0, result)]);
  expect(hasChangedAfter(table, at(fromMs), NOW_MS + toMs)).toBe(isChange);
});

describe('a table that takes a request', () => {
  const next = request(0, applied, 2);

  test('drops those that can no longer be retried, without a trace but the floor', () => {
    const table = encodeDedupTable(ZERO_VERSION, run(OLDEST - 1, 2));
    const expected = encodeDedupTable(at(OLDEST - 1), [request(OLDEST), next]);
    expect(recordRequest(table, next, NOW_MS)).toEqual(expected);
  });

  test('drops none while it has room', () => {
    const listed = run(-500, MAX_DEDUP_ENTRIES - 1);
    const expected = encodeDedupTable(ZERO_VERSION, [...listed, next]);
    expect(recordRequest(encodeDedupTable(ZERO_VERSION, listed), next, NOW_MS)).toEqual(expected);
  });

  test('moves its oldest to the overflow, until the client says that it has ended', () => {
    const table = recordRequest(encodeDedupTable(at(OLDEST - 5), run(OLDEST)), next, NOW_MS);
    expect([floorOf(table), listAllTables(table).length]).toEqual([at(OLDEST), 2]);
    const kinds = [0, -1, -5].map((ms) => lookUpRequest(table, at(OLDEST + ms)).kind);
    expect(kinds).toEqual(['recorded', 'new', 'forgotten']);
    const afterNext = (openMs: number) =>
      lookUpRequest(recordRequest(table, request(1), NOW_MS, 0, openMs), at(OLDEST)).kind;
    expect([1 - OLDEST, -OLDEST].map(afterNext)).toEqual(['recorded', 'forgotten']);
  });

  test('keeps its overflow if it drops nothing', () => {
    const overflow = new WriterTables(NO_BYTES, ZERO_VERSION);
    overflow.update(at(-9), 0, request(-9));
    const table = withWriterTables(encodeDedupTable(at(-9), [request(-8)]), overflow.encode(0));
    expect(lookUpRequest(recordRequest(table, next, NOW_MS), at(-9)).kind).toBe('recorded');
  });

  test('does not take a mark for a request that may be retried', () => {
    const table = encodeDedupTable(ZERO_VERSION, [
      request(-501, UNKNOWN_RESULT),
      ...run(-500, 126),
    ]);
    expect(listAllTables(recordRequest(table, next, NOW_MS))).toHaveLength(1);
  });

  test('under a floor that is ahead drops what is ahead before any present request', () => {
    const present = [...run(-500, MAX_DEDUP_ENTRIES - 2), request(1_500)];
    const table = encodeDedupTable(at(5_000), [...present, request(6_000)]);
    const expected = encodeDedupTable(at(6_000), present.toSpliced(-1, 0, next));
    expect(recordRequest(table, next, NOW_MS, DRIFT_MS)).toEqual(expected);
  });

  test.each([
    [0, ['mark -499', -498, -497]],
    [-600, [-600, 'mark -499', -498]],
  ])('at %i under a floor that is ahead marks what it drops', (ms, first) => {
    const full = encodeDedupTable(at(5_000), run(-500));
    const table = recordRequest(full, request(ms), NOW_MS, DRIFT_MS);
    const times = timesIn(table);
    expect([times.slice(0, 3), times.length]).toEqual([first, MAX_DEDUP_ENTRIES]);
    expect([floorOf(table), listAllTables(table).length]).toEqual([at(5_000), 1]);
  });

  test.each([
    [OLDEST, -999, 'mark -999'],
    [OLDEST, -1_000, -999],
    [OLDEST - 1, -999, -998],
  ])('marks if a slower clock may find its floor ahead (%i, %i)', (floorMs, firstMs, first) => {
    const table = recordRequest(
      encodeDedupTable(at(floorMs), run(firstMs)),
      next,
      NOW_MS,
      DRIFT_MS,
    );
    expect(timesIn(table)[0]).toBe(first);
  });
});

function overflowOf(requests: readonly DedupEntry[]): WriterTables {
  const overflow = new WriterTables(NO_BYTES, at(-100));
  for (const one of requests) overflow.update(one.id, 0, one);
  return overflow;
}

describe('an overflow', () => {
  test('lists the requests of each writer in order, from a time on', () => {
    const overflow = overflowOf([request(20), request(10), request(30), request(5, applied, 2)]);
    expect(timesIn(overflow.findTable(at(0)))).toEqual([10, 20, 30]);
    overflow.update(at(0), NOW_MS + 20);
    overflow.update(at(0, 1, 1), NOW_MS + 99);
    expect(overflow.tables.map(timesIn)).toEqual([[5], [20, 30]]);
    expect(floorOf(overflow.findTable(at(0)) as Uint8Array)).toEqual(at(10));
  });

  test("drops from a writer's full table only to make room", () => {
    const overflow = overflowOf([]);
    overflow.tables.push(encodeDedupTable(at(-1), run(0)));
    overflow.update(at(0), 0);
    expect(timesIn(overflow.tables[0])[0]).toBe(0);
    overflow.update(at(0), 0, request(500));
    expect(answeredIn(overflow.tables[0] as Uint8Array)).toEqual([...run(1, 126), request(500)]);
  });

  test.each([
    [10, -100, [[10], [20]]],
    [11, 10, [[20]]],
    [21, 99, []],
  ])('is stored without writers that were silent since %i', (oldestMs, floorMs, times) => {
    const bytes = overflowOf([request(10), request(20, applied, 2)]).encode(NOW_MS + oldestMs);
    const { floor, tables } = new WriterTables(bytes, at(99));
    expect([floor, tables.map(timesIn)]).toEqual([at(floorMs), times]);
  });

  test('lies between the requests of a table and its writers', () => {
    const table = withWriterTables(encodeDedupTable(at(0), run(1, 2)), Uint8Array.of(1, 2, 3));
    expect(new DedupTableReader(table).encodedWriterTables).toEqual(Uint8Array.of(1, 2, 3));
    expect(answeredIn(table)).toEqual(run(1, 2));
  });
});

test.each([
  [17, 0, 0, false],
  [18, 127, 0, true],
  [18, 128, 0, false],
  [33, 0, 2, false],
  [34, 0, 2, true],
])('%i bytes with %i requests and %i writers may be a table: %s', (size, count, writers, may) => {
  const bytes = new Uint8Array(size);
  [bytes[16], bytes[17]] = [count, writers];
  expect(mayBeDedupTable(bytes)).toBe(may);
});

test('a request that would reach into the writers is not read', () => {
  const table = encodeDedupTable(at(0), [request(1)]);
  table[16] = 2;
  const reader = new DedupTableReader(table);
  expect([reader.next(), reader.next()]).toEqual([true, false]);
});

test('only the codes of answers are such', () => {
  expect([0, 1, 2, 3, 4, 5].filter(isResultCode)).toEqual([applied, lost, never, added]);
});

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

// How a deduplication table evicts requests without ever taking a retry for a new request.
//
// - A request at or below the table's floor counts as forgotten. A floor is "ahead" if a faulty
//   clock has put it in the future.
// - A placeholder is an entry without a result, which stands for evicted requests up to its id.
// - Writer tables keep evicted requests until their client says that they have ended.
//
// A listed request has one of four results: `applied`, `added` (to a counter), `lost` (its
// condition failed), or `never` (an outcome query arrived first and ruled it out). A table holds
// 127 requests. Times are in milliseconds from now.
const NOW_MS = 1_000_000;
const MAX_DRIFT_MS = 500;
/** The time of the oldest request that may still be retried. */
const OLDEST = -MAX_RETRY_AGE_MS;
/** As the wall time before which a writer table drops its requests, this drops none. */
const KEEP_ALL = 0;
const { applied, added, lost, never } = RESULT_CODES;

/** A version or request id. The two halves of its writer id identify the client. */
function at(ms: number, writerLo = 1, writerHi = 0): Version {
  return { wallMs: NOW_MS + ms, logical: 0, writerHi, writerLo };
}

/** The table entry of a request by client `writer`. Its result has a version from writer 7. */
function request(ms: number, result: number = applied, writer = 1): DedupEntry {
  return { id: at(ms, writer), result, version: at(ms + 1, 7) };
}

/** One request for each millisecond from `firstMs` on. */
function consecutiveRequests(firstMs: number, count = MAX_DEDUP_ENTRIES): DedupEntry[] {
  return Array.from({ length: count }, (_, i) => request(firstMs + i));
}

/** Returns the times of the listed requests. A placeholder appears as `placeholder TIME`. */
function timesIn(table: Uint8Array | undefined): (number | string)[] {
  return answeredIn(table as Uint8Array).map(({ id, result }) =>
    result === UNKNOWN_RESULT ? `placeholder ${id.wallMs - NOW_MS}` : id.wallMs - NOW_MS,
  );
}

describe('a floor', () => {
  // `findFutureFloor` describes a floor that is ahead. Requests beyond its `thresholdMs`, three
  // times maxDriftMs or 1,500 ms, are ahead too, and `listedCount` counts them.
  test.each([
    ['at maxDriftMs is not ahead', { floorMs: 500, requestTimes: [], ahead: undefined }],
    [
      'beyond maxDriftMs is ahead',
      { floorMs: 501, requestTimes: [], ahead: { highest: at(501), listedCount: 0 } },
    ],
    [
      'that is ahead is reported with the requests beyond three times maxDriftMs',
      {
        floorMs: 501,
        requestTimes: [1_500, 1_501, 2_000],
        ahead: { highest: at(2_000), listedCount: 2 },
      },
    ],
    [
      'that is ahead is reported as the highest version if no request exceeds it',
      { floorMs: 3_000, requestTimes: [0, 2_000], ahead: { highest: at(3_000), listedCount: 1 } },
    ],
  ])('%s', (_, { floorMs, requestTimes, ahead }) => {
    const requests = requestTimes.map((ms) => request(ms));
    expect(findFutureFloor(encodeDedupTable(at(floorMs), requests), NOW_MS, MAX_DRIFT_MS)).toEqual(
      ahead && { ...ahead, thresholdMs: NOW_MS + 1_500 },
    );
  });

  test('makes requests up to and including itself forgotten', () => {
    const table = encodeDedupTable(at(-10), [request(0, UNKNOWN_RESULT)]);
    const kinds = [-11, -10, -9, 0].map((ms) => lookUpRequest(table, at(ms)).kind);
    expect(kinds).toEqual(['forgotten', 'forgotten', 'new', 'recorded']);
  });

  test.each([
    [
      'forgotten if a placeholder is above the request',
      { listed: request(1_500, UNKNOWN_RESULT), kind: 'forgotten' },
    ],
    [
      'new if a placeholder is below the request',
      { listed: request(-1, UNKNOWN_RESULT), kind: 'new' },
    ],
    [
      'new if the placeholder is itself ahead',
      { listed: request(1_501, UNKNOWN_RESULT), kind: 'new' },
    ],
    ['new if only an ordinary request is above it', { listed: request(1), kind: 'new' }],
  ])('that is ahead leaves an unlisted request %s', (_, { listed, kind }) => {
    const table = encodeDedupTable(at(5_000), [listed]);
    expect(
      lookUpRequest(
        table,
        at(0),
        /* isSerial */ false,
        findFutureFloor(table, NOW_MS, MAX_DRIFT_MS),
      ).kind,
    ).toBe(kind);
  });
});

describe('a listed serial request', () => {
  // Both requests are at time 0. That of client 1 is serial, and that of client 2 is not.
  const table = encodeDedupTable(ZERO_VERSION, [
    request(0, lost | SERIAL_FLAG),
    request(0, lost, 2),
  ]);

  test.each([
    [
      'makes an earlier serial request of its client forgotten',
      { id: at(-1), isSerial: true, kind: 'forgotten' },
    ],
    [
      'does not affect an earlier request that is not serial',
      { id: at(-1), isSerial: false, kind: 'new' },
    ],
    ['does not affect a later serial request', { id: at(1), isSerial: true, kind: 'new' }],
    [
      'does not affect a serial request of another client',
      { id: at(-1, 2), isSerial: true, kind: 'new' },
    ],
    [
      'does not affect a client whose id differs only in its upper half',
      { id: at(-1, 1, 1), isSerial: true, kind: 'new' },
    ],
  ])('%s', (_, { id, isSerial, kind }) => {
    expect(lookUpRequest(table, id, isSerial).kind).toBe(kind);
  });

  test('is looked up with its result, but without the serial flag', () => {
    expect(lookUpRequest(table, at(0))).toEqual({
      kind: 'recorded',
      result: lost,
      version: at(1, 7),
    });
  });

  test.each([
    [
      'is replaced by the next serial request of its client',
      { next: request(1, applied | SERIAL_FLAG), times: [0, 1] },
    ],
    [
      'is not replaced by a request that is not serial',
      { next: request(1, applied), times: [0, 0, 1] },
    ],
    [
      'is not replaced by a serial request of another client',
      { next: request(1, applied | SERIAL_FLAG, 2), times: [0, 0, 1] },
    ],
  ])('%s', (_, { next, times }) => {
    expect(timesIn(recordRequest(table, next, NOW_MS))).toEqual(times);
  });
});

test.each([
  [
    'an applied write within the period counts as a change',
    { result: applied, afterMs: -1, untilMs: 0, isChange: true },
  ],
  [
    'a serial addition within the period counts as a change',
    { result: added | SERIAL_FLAG, afterMs: -1, untilMs: 0, isChange: true },
  ],
  [
    'a failed condition does not count as a change',
    { result: lost, afterMs: -1, untilMs: 0, isChange: false },
  ],
  [
    'a request that was ruled out does not count as a change',
    { result: never, afterMs: -1, untilMs: 0, isChange: false },
  ],
  [
    'a write at the start of the period does not count as a change',
    { result: applied, afterMs: 0, untilMs: 0, isChange: false },
  ],
  [
    'a write after the period does not count as a change',
    { result: applied, afterMs: -2, untilMs: -1, isChange: false },
  ],
])('%s', (_, { result, afterMs, untilMs, isChange }) => {
  // The request is at time 0. The period excludes `afterMs`, and includes `untilMs`.
  const table = encodeDedupTable(ZERO_VERSION, [request(0, result)]);
  expect(hasChangedAfter(table, at(afterMs), NOW_MS + untilMs)).toBe(isChange);
});

describe('a table that records a request', () => {
  const next = request(0, applied, 2);

  test('drops the requests that can no longer be retried, and raises its floor to them', () => {
    const table = encodeDedupTable(ZERO_VERSION, consecutiveRequests(OLDEST - 1, 2));
    const expected = encodeDedupTable(at(OLDEST - 1), [request(OLDEST), next]);
    expect(recordRequest(table, next, NOW_MS)).toEqual(expected);
  });

  test('drops none while it has room', () => {
    const listed = consecutiveRequests(-500, MAX_DEDUP_ENTRIES - 1);
    const expected = encodeDedupTable(ZERO_VERSION, [...listed, next]);
    expect(recordRequest(encodeDedupTable(ZERO_VERSION, listed), next, NOW_MS)).toEqual(expected);
  });

  test('moves its oldest request to a writer table, until the client says that the request has ended', () => {
    const table = recordRequest(
      encodeDedupTable(at(OLDEST - 5), consecutiveRequests(OLDEST)),
      next,
      NOW_MS,
    );
    expect([floorOf(table), listAllTables(table).length]).toEqual([at(OLDEST), 2]);
    const kinds = [0, -1, -5].map((ms) => lookUpRequest(table, at(OLDEST + ms)).kind);
    expect(kinds).toEqual(['recorded', 'new', 'forgotten']);
    // The client's next request, at time 1, says that its oldest request in flight is `openMs`
    // older. `1 - OLDEST` just includes the moved request, and `-OLDEST` says that it has ended.
    const afterNext = (openMs: number) =>
      lookUpRequest(
        recordRequest(table, request(1), NOW_MS, /* maxDriftMs */ 0, openMs),
        at(OLDEST),
      ).kind;
    expect([1 - OLDEST, -OLDEST].map(afterNext)).toEqual(['recorded', 'forgotten']);
  });

  test('keeps its writer tables if it drops nothing', () => {
    const writerTables = new WriterTables(NO_BYTES, ZERO_VERSION);
    writerTables.update(at(-9), KEEP_ALL, request(-9));
    const table = withWriterTables(
      encodeDedupTable(at(-9), [request(-8)]),
      writerTables.encode(KEEP_ALL),
    );
    expect(lookUpRequest(recordRequest(table, next, NOW_MS), at(-9)).kind).toBe('recorded');
  });

  test('does not move a placeholder to a writer table', () => {
    const table = encodeDedupTable(ZERO_VERSION, [
      request(-501, UNKNOWN_RESULT),
      ...consecutiveRequests(-500, MAX_DEDUP_ENTRIES - 1),
    ]);
    expect(listAllTables(recordRequest(table, next, NOW_MS))).toHaveLength(1);
  });

  test('under a floor that is ahead drops requests from the future before current ones', () => {
    const present = [...consecutiveRequests(-500, MAX_DEDUP_ENTRIES - 2), request(1_500)];
    const table = encodeDedupTable(at(5_000), [...present, request(6_000)]);
    const expected = encodeDedupTable(at(6_000), present.toSpliced(-1, 0, next));
    expect(recordRequest(table, next, NOW_MS, MAX_DRIFT_MS)).toEqual(expected);
  });

  test.each([
    { requestMs: 0, firstTimes: ['placeholder -499', -498, -497] },
    { requestMs: -600, firstTimes: [-600, 'placeholder -499', -498] },
  ])(
    'at $requestMs ms under a floor that is ahead leaves a placeholder for what it drops',
    ({ requestMs, firstTimes }) => {
      const full = encodeDedupTable(at(5_000), consecutiveRequests(-500));
      const table = recordRequest(full, request(requestMs), NOW_MS, MAX_DRIFT_MS);
      const times = timesIn(table);
      expect([times.slice(0, 3), times.length]).toEqual([firstTimes, MAX_DEDUP_ENTRIES]);
      expect([floorOf(table), listAllTables(table).length]).toEqual([at(5_000), 1]);
    },
  );

  test.each([
    [
      'leaves a placeholder if a slower clock could find the new floor ahead',
      { floorMs: OLDEST, oldestRequestMs: -999, firstEntry: 'placeholder -999' },
    ],
    [
      'leaves none if the dropped request is old enough for every clock',
      { floorMs: OLDEST, oldestRequestMs: -1_000, firstEntry: -999 },
    ],
    [
      'leaves none if its floor is older than any retry',
      { floorMs: OLDEST - 1, oldestRequestMs: -999, firstEntry: -998 },
    ],
  ])('%s', (_, { floorMs, oldestRequestMs, firstEntry }) => {
    // The full table drops its oldest request, which becomes the floor. Two clocks may differ by
    // twice maxDriftMs, so a floor after -1,000 ms may be ahead for another node.
    const table = recordRequest(
      encodeDedupTable(at(floorMs), consecutiveRequests(oldestRequestMs)),
      next,
      NOW_MS,
      MAX_DRIFT_MS,
    );
    expect(timesIn(table)[0]).toBe(firstEntry);
  });
});

function writerTablesOf(requests: readonly DedupEntry[]): WriterTables {
  const writerTables = new WriterTables(NO_BYTES, at(-100));
  for (const one of requests) writerTables.update(one.id, KEEP_ALL, one);
  return writerTables;
}

describe('a set of writer tables', () => {
  test('lists the requests of each writer in order, and drops those that have ended', () => {
    const writerTables = writerTablesOf([
      request(20),
      request(10),
      request(30),
      request(5, applied, 2),
    ]);
    expect(timesIn(writerTables.findTable(at(0)))).toEqual([10, 20, 30]);
    // The first argument only selects a writer. Writer 1 says that its requests before 20 ms have
    // ended. The second update is for a writer without a table, and changes nothing.
    writerTables.update(at(0), NOW_MS + 20);
    writerTables.update(at(0, 1, 1), NOW_MS + 99);
    expect(writerTables.tables.map(timesIn)).toEqual([[5], [20, 30]]);
    expect(floorOf(writerTables.findTable(at(0)) as Uint8Array)).toEqual(at(10));
  });

  test("drops from a writer's full table only to make room", () => {
    const writerTables = writerTablesOf([]);
    writerTables.tables.push(encodeDedupTable(at(-1), consecutiveRequests(0)));
    writerTables.update(at(0), KEEP_ALL);
    expect(timesIn(writerTables.tables[0])[0]).toBe(0);
    writerTables.update(at(0), KEEP_ALL, request(500));
    expect(answeredIn(writerTables.tables[0] as Uint8Array)).toEqual([
      ...consecutiveRequests(1, MAX_DEDUP_ENTRIES - 1),
      request(500),
    ]);
  });

  test.each([
    { oldestMs: 10, floorMs: -100, times: [[10], [20]] },
    { oldestMs: 11, floorMs: 10, times: [[20]] },
    { oldestMs: 21, floorMs: 99, times: [] },
  ])(
    'is stored without the writers that have been idle since before $oldestMs ms',
    ({ oldestMs, floorMs, times }) => {
      const bytes = writerTablesOf([request(10), request(20, applied, 2)]).encode(
        NOW_MS + oldestMs,
      );
      // The floor that all writers share starts at -100, and rises to a dropped writer's last
      // request. If no writer is left, nothing is stored, and the floor is that of the main table,
      // here 99.
      const { floor, tables } = new WriterTables(bytes, at(99));
      expect([floor, tables.map(timesIn)]).toEqual([at(floorMs), times]);
    },
  );

  test('is stored between the requests of a table and its writer ids', () => {
    const table = withWriterTables(
      encodeDedupTable(at(0), consecutiveRequests(1, 2)),
      Uint8Array.of(1, 2, 3),
    );
    expect(new DedupTableReader(table).encodedWriterTables).toEqual(Uint8Array.of(1, 2, 3));
    expect(answeredIn(table)).toEqual(consecutiveRequests(1, 2));
  });
});

test.each([
  { size: 17, requests: 0, writers: 0, mayBeTable: false },
  { size: 18, requests: 127, writers: 0, mayBeTable: true },
  { size: 18, requests: 128, writers: 0, mayBeTable: false },
  { size: 33, requests: 0, writers: 2, mayBeTable: false },
  { size: 34, requests: 0, writers: 2, mayBeTable: true },
])(
  '$size bytes that announce $requests requests and $writers writers may be a table: $mayBeTable',
  ({ size, requests, writers, mayBeTable }) => {
    const bytes = new Uint8Array(size);
    // A table starts with its floor (16 bytes) and these two counts. Each writer id takes 8 bytes.
    [bytes[16], bytes[17]] = [requests, writers];
    expect(mayBeDedupTable(bytes)).toBe(mayBeTable);
  },
);

test('a reader stops before the writer ids, even if the count of requests is too high', () => {
  const table = encodeDedupTable(at(0), [request(1)]);
  const requestCountOffset = 16;
  table[requestCountOffset] = 2;
  const reader = new DedupTableReader(table);
  expect([reader.next(), reader.next()]).toEqual([true, false]);
});

test('isResultCode accepts exactly the four results of a request', () => {
  expect([0, 1, 2, 3, 4, 5].filter(isResultCode)).toEqual([applied, lost, never, added]);
});

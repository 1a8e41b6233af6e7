import { describe, expect, test } from 'vitest';
import { MAX_RETRY_AGE_MS } from '../../../src/core/limits.js';
import { decodeCount, unpackSum, withoutSum, withSum } from '../../../src/core/paxos/addition.js';
import {
  encodeLastLeasedBallot,
  LEASE_MS,
  leaseRefuses,
  leaseRefusesBallot,
} from '../../../src/core/paxos/ballot-lease.js';
import {
  RESULT_CODES,
  encodeDedupTable,
  UNKNOWN_RESULT,
  SERIAL_FLAG,
} from '../../../src/core/paxos/dedup-table.js';
import { decodeExpectation } from '../../../src/core/paxos/expectation.js';
import {
  decide,
  type LinearChange,
  type Expectation,
  type LinearRequest,
  type PreparedState,
} from '../../../src/core/paxos/linear-decision.js';
import { isLockValue, parseLockTtl } from '../../../src/core/paxos/lock-value.js';
import { formatRequestId, parseRequestId } from '../../../src/core/paxos/request-id.js';
import { decodeRecord, encodeRecord, type RecordFields } from '../../../src/core/records/record.js';
import { encodeVersion, ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { answeredIn } from './answered-in.js';

// The rules by which a Paxos round decides one request. Each test gives `decide` the record that
// the prepare found, and checks the result and the proposed record. Times are in milliseconds from
// now, which is the start of a ballot lease. A clock may be 500 ms ahead, and a version beyond that
// comes from a faulty clock.
//
// A result is `applied`, `added` (to a counter), `lost` (the condition failed, or a newer write
// shadows this one), or `never` (an outcome query arrived first and ruled the request out). A
// request is *listed* if the key's deduplication table has it, and *forgotten* if the table may
// have evicted it. A record's `changed` is the version that users see, if that is not the record's
// own.
const NOW_MS = 10_000 * LEASE_MS;
const KEY = Buffer.from('k');
const { applied, added, lost, never } = RESULT_CODES;

/** A version. The last two arguments are the halves of its writer id. */
function at(ms: number, writerLo = 1, writerHi = 0): Version {
  return { wallMs: NOW_MS + ms, logical: 0, writerHi, writerLo };
}

/** The id of the request under test. Its client is writer 9, and the coordinator is writer 7. */
const ID = at(-10, 9);
const BALLOT = at(0, 7);
const next = { value: Buffer.from('new') };
const WRITE: LinearChange = { kind: 'write', next };

/** Returns the record of a plain write of the value `old`. */
function plain(version: Version, fields: Partial<RecordFields> = {}): Uint8Array {
  return encodeRecord(KEY, { version, tombstone: false, value: Buffer.from('old'), ...fields });
}

/** Returns a record with the value `old` that a round has written. */
function proposal(version: Version, fields: Partial<RecordFields> = {}): Uint8Array {
  return plain(version, { dedupTable: encodeDedupTable(ZERO_VERSION), ...fields });
}

/** The record of a round, whose value last changed at `changed`, and which lists one request. */
function listing(id: Version, result: number, version: Version, changed = version): Uint8Array {
  const dedupTable = encodeDedupTable(ZERO_VERSION, [{ id, result, version }]);
  return plain(at(-1), { changed, dedupTable });
}

/** The decision, with the fields of the proposed record beside its result. */
function decided(
  change: LinearChange,
  record?: Uint8Array,
  request: Partial<LinearRequest> = {},
  prepared: Partial<PreparedState> = {},
) {
  const now = { nowMs: NOW_MS, maxAcceptedWallMs: NOW_MS + 500 };
  const decision = decide(
    { key: KEY, id: ID, change, ...request },
    { record, horizon: ZERO_VERSION, ballot: BALLOT, ...now, ...prepared },
  );
  if (decision.kind === 'forgotten') return decision;
  const fields = decodeRecord(decision.record) as RecordFields;
  const value = fields.tombstone ? undefined : Buffer.from(fields.value).toString();
  const listed = answeredIn(fields.dedupTable as Uint8Array);
  return { ...decision, ...fields, ...decision.result, value, listed };
}

describe('a write', () => {
  test.each([
    ['the ballot by default', { writeAt: undefined, version: BALLOT, changed: undefined }],
    [
      'the version that it is given',
      { writeAt: at(-1, 7), version: at(-1, 7), changed: at(-1, 7) },
    ],
  ])('changes the key at %s', (_, { writeAt, version, changed }) => {
    const listed = [{ id: ID, result: applied, version }];
    const result = { code: applied, version, changed, value: 'new', isChange: true, listed };
    expect(decided(WRITE, undefined, {}, { writeAt })).toMatchObject(result);
  });

  test('is recorded with its serial flag, after the plain write that it found', () => {
    expect(decided(WRITE, plain(at(-20)), { isSerial: true })).toMatchObject({
      listed: [
        { id: at(-20), result: applied, version: at(-20) },
        { id: ID, result: applied | SERIAL_FLAG },
      ],
    });
  });

  test.each([
    [
      'is in the deduplication table',
      { record: listing(ID, lost, at(-5)), result: { code: lost, version: at(-5) } },
    ],
    [
      "is the key's last change",
      { record: proposal(at(-1), { changed: ID }), result: { code: applied, version: ID } },
    ],
  ])('that %s gets its original result again, and changes nothing', (_, { record, result }) => {
    expect(decided(WRITE, record)).toMatchObject({ ...result, value: 'old', isChange: false });
  });

  test.each([
    [
      'it is listed without a result',
      { record: listing(ID, UNKNOWN_RESULT, at(-5)), horizon: ZERO_VERSION },
    ],
    ['its id is at the horizon', { record: undefined, horizon: ID }],
  ])('counts as forgotten if %s', (_, { record, horizon }) => {
    expect(decided(WRITE, record, {}, { horizon })).toEqual({ kind: 'forgotten', floor: horizon });
  });

  const old = at(-20);
  test.each<
    [string, { expected: Expectation; fields: Partial<RecordFields> | undefined; code: number }]
  >([
    [
      'absence is applied to a missing key',
      { expected: { kind: 'absent' }, fields: undefined, code: applied },
    ],
    [
      'absence is applied to a deleted key',
      { expected: { kind: 'absent' }, fields: { tombstone: true }, code: applied },
    ],
    [
      'absence is applied to an expired value',
      { expected: { kind: 'absent' }, fields: { expiresAtMs: NOW_MS }, code: applied },
    ],
    [
      'absence loses to a value that has yet to expire',
      { expected: { kind: 'absent' }, fields: { expiresAtMs: NOW_MS + 1 }, code: lost },
    ],
    [
      'a version is applied to the value with that version',
      { expected: { kind: 'version', version: old }, fields: {}, code: applied },
    ],
    [
      'a version loses to a tombstone with that version',
      { expected: { kind: 'version', version: old }, fields: { tombstone: true }, code: lost },
    ],
    [
      'a version loses if the last change has another version',
      { expected: { kind: 'version', version: old }, fields: { changed: at(-30) }, code: lost },
    ],
    [
      'a value is applied to that value',
      { expected: { kind: 'value', value: Buffer.from('old') }, fields: {}, code: applied },
    ],
    [
      'a value loses to another value',
      { expected: { kind: 'value', value: Buffer.from('other') }, fields: {}, code: lost },
    ],
    [
      'an empty value loses if the key is missing',
      { expected: { kind: 'value', value: Buffer.of() }, fields: undefined, code: lost },
    ],
  ])('that expects %s', (_, { expected, fields, code }) => {
    const record = fields && proposal(old, fields);
    const version = code === applied ? BALLOT : fields && (fields.changed ?? old);
    expect(decided({ ...WRITE, expect: expected }, record)).toMatchObject({ code, version });
  });
});

describe('a write below a floor that a faulty clock has put in the future', () => {
  const floor = at(5_000);
  const later = [{ id: at(-5), result: applied, version: at(-4) }];
  /** The oldest id that may be retried even by a clock that is 1,000 ms ahead of this one. */
  const oldestMs = 1_000 - MAX_RETRY_AGE_MS;

  test.each<
    [string, { request: Partial<LinearRequest>; listed: typeof later; isApplied: boolean }]
  >([
    ['is applied if it is fresh', { request: {}, listed: later, isApplied: true }],
    [
      'is forgotten if it is not fresh',
      { request: { isFresh: false }, listed: [], isApplied: false },
    ],
    [
      'is applied if its id is recent enough for all clocks',
      { request: { id: at(oldestMs) }, listed: [], isApplied: true },
    ],
    [
      'is forgotten if its id is too old for a fast clock',
      { request: { id: at(oldestMs - 1) }, listed: [], isApplied: false },
    ],
    [
      'is applied if it may be stored, and no later change is listed',
      { request: { mayBeStored: true }, listed: [], isApplied: true },
    ],
    [
      'is forgotten if it may have been stored and replaced',
      { request: { mayBeStored: true }, listed: later, isApplied: false },
    ],
    [
      'is applied if it was preempted under the same floor',
      { request: { previousFloor: floor }, listed: [], isApplied: true },
    ],
    [
      'is forgotten if it was preempted under a lower floor',
      { request: { previousFloor: at(4_000) }, listed: [], isApplied: false },
    ],
  ])('%s', (_, { request, listed, isApplied }) => {
    const record = plain(at(-1), { dedupTable: encodeDedupTable(floor, listed) });
    expect(decided(WRITE, record, { isFresh: true, ...request })).toMatchObject(
      isApplied ? { code: applied, futureFloor: floor } : { kind: 'forgotten', floor },
    );
  });
});

describe('a plain write in a round', () => {
  const PLAIN: LinearChange = { kind: 'plain', next };
  const ahead = at(501);
  /** A record from a faulty clock, whose table lists these requests and has forgotten `ID`. */
  const withFloorAboveId = (listed: Version[]) => {
    const answered = listed.map((id) => ({ id, result: applied, version: id }));
    return plain(ahead, { dedupTable: encodeDedupTable(at(-5), answered) });
  };

  test.each([
    [
      'is applied to a missing key',
      { record: undefined, code: applied, version: ID, value: 'new' },
    ],
    [
      'is applied over an older change',
      { record: proposal(at(-1), { changed: at(-11) }), code: applied, version: ID, value: 'new' },
    ],
    [
      'loses to a newer change',
      { record: plain(at(-9)), code: lost, version: at(-9), value: 'old' },
    ],
    [
      'loses to a change from a clock that is ahead within the limit',
      { record: proposal(at(500)), code: lost, version: at(500), value: 'old' },
    ],
    [
      'is applied at the ballot over a change from a faulty clock',
      { record: proposal(ahead), code: applied, version: BALLOT, value: 'new' },
    ],
    [
      'gets its original result if it was applied before',
      { record: listing(ID, applied, at(-5)), code: applied, version: at(-5), value: 'old' },
    ],
    [
      'loses if it was applied and has been replaced',
      { record: listing(ID, applied, at(-5), at(-3)), code: lost, version: at(-3), value: 'old' },
    ],
    [
      'loses if it is listed without a result',
      { record: listing(ID, UNKNOWN_RESULT, at(-20)), code: lost, version: at(-20), value: 'old' },
    ],
    [
      'is never applied after an outcome query has ruled it out',
      { record: listing(ID, never, at(-5), at(-20)), code: never, version: at(-5), value: 'old' },
    ],
    [
      'loses to a change from a faulty clock if a later request is listed',
      { record: withFloorAboveId([at(-2)]), code: lost, version: ahead, value: 'old' },
    ],
  ])('%s', (_, { record, code, version, value }) => {
    expect(decided(PLAIN, record)).toMatchObject({ code, version, value });
  });

  test('whose id is forgotten loses if it is fresh and the key has a record, and is otherwise refused', () => {
    expect(decided(PLAIN, withFloorAboveId([]), { isFresh: true })).toMatchObject({ code: lost });
    expect(decided(PLAIN, withFloorAboveId([]))).toEqual({ kind: 'forgotten', floor: at(-5) });
    const horizon = ID;
    expect(decided(PLAIN, undefined, {}, { horizon })).toEqual({ kind: 'forgotten', floor: ID });
  });
});

test.each([
  [
    'an addition reports it as applied',
    {
      // The version of an addition holds the sum in place of its writer id. The query removes it.
      record: listing(ID, added, withSum(at(-5), 3)),
      code: applied,
      version: at(-5, 0),
      results: [added],
    },
  ],
  [
    'a failed compare-and-set reports it as lost',
    { record: listing(ID, lost, at(-5)), code: lost, version: at(-5), results: [lost] },
  ],
  [
    'a new request rules it out',
    { record: undefined, code: never, version: undefined, results: [never] },
  ],
  [
    'a forgotten request reports an unknown result',
    {
      record: plain(at(-5)),
      code: UNKNOWN_RESULT,
      version: undefined,
      results: [UNKNOWN_RESULT, applied],
    },
  ],
])(
  'an outcome query for %s, and the request stays listed',
  (_, { record, code, version, results }) => {
    // `results` has the results of all requests that the table lists afterwards.
    const listed = results.map((result) => ({ result }));
    expect(decided({ kind: 'outcome' }, record)).toMatchObject({ code, version, listed });
  },
);

const counter = (text: string) =>
  proposal(at(-20), { value: Buffer.from(text), expiresAtMs: NOW_MS + 9 });

describe('an addition', () => {
  const ADD: LinearChange = { kind: 'add', delta: 5 };

  test('starts a missing counter at 0, and keeps the expiry of an existing one', () => {
    expect(decided(ADD)).toMatchObject({ code: added, version: withSum(BALLOT, 5), value: '5' });
    expect(decided(ADD, counter('-7'))).toMatchObject({ value: '-2', expiresAtMs: NOW_MS + 9 });
  });

  test.each(['x', `${Number.MAX_SAFE_INTEGER - 4}`])(
    'to the value %s fails, because the sum would not be a safe integer',
    (value) => {
      expect(decided(ADD, counter(value))).toMatchObject({ code: lost, value });
    },
  );

  test.each([0, -1, 2 ** 32 + 5, -(2 ** 40) - 3, Number.MAX_SAFE_INTEGER])(
    'stores the sum %i in place of a writer id',
    (sum) => {
      const version = withSum(BALLOT, sum);
      expect([unpackSum(version), withoutSum(version)]).toEqual([sum, at(0, 0)]);
    },
  );

  test.each(['', '1.5', '1e3', ' 1', `${2 ** 53}`])('does not accept "%s" as a counter', (text) => {
    expect(decodeCount(Buffer.from(text))).toBeUndefined();
  });
});

const expiring = (ms: number): LinearChange => ({
  kind: 'write',
  next: { ...next, expiresAtMs: NOW_MS + ms },
});

describe('a ballot lease', () => {
  const own = proposal(at(-20, 7));

  test.each<
    [
      string,
      {
        change: LinearChange;
        record: Uint8Array | undefined;
        prepared: Partial<PreparedState>;
        leased: boolean;
      },
    ]
  >([
    [
      'is taken after a round of the same writer',
      { change: WRITE, record: own, prepared: {}, leased: true },
    ],
    [
      'is not taken for a new key',
      { change: WRITE, record: undefined, prepared: {}, leased: false },
    ],
    [
      'is not taken after a plain write',
      { change: WRITE, record: plain(at(-20, 7)), prepared: {}, leased: false },
    ],
    [
      'is not taken after a round of another writer',
      { change: WRITE, record: proposal(at(-20, 8)), prepared: {}, leased: false },
    ],
    [
      'is not taken after a writer whose id differs only in its upper half',
      { change: WRITE, record: proposal(at(-20, 7, 1)), prepared: {}, leased: false },
    ],
    [
      'is not taken for a tombstone',
      { change: { kind: 'write', next: {} }, record: own, prepared: {}, leased: false },
    ],
    [
      'is taken for a value that outlives it',
      { change: expiring(LEASE_MS), record: own, prepared: {}, leased: true },
    ],
    [
      'is not taken for a value that may expire during it',
      { change: expiring(LEASE_MS - 1), record: own, prepared: {}, leased: false },
    ],
    [
      'is not taken for a ballot ahead of the clock',
      { change: WRITE, record: own, prepared: { ballot: at(1, 7) }, leased: false },
    ],
    [
      'is kept by a later request of the same round',
      { change: WRITE, record: proposal(BALLOT, { leased: true }), prepared: {}, leased: true },
    ],
    [
      'is not taken by a later request of a round without one',
      { change: WRITE, record: proposal(BALLOT), prepared: {}, leased: false },
    ],
  ])('%s', (_, { change, record, prepared, leased }) => {
    expect(decided(change, record, {}, prepared)).toMatchObject({ leased });
  });

  /** Writer 7 holds the lease, which lasts from time 0 until just before `LEASE_MS`. */
  const held = proposal(at(2, 7), { leased: true });

  test.each([
    [
      "refuses another writer's ballot before it ends",
      { record: held, ballot: at(LEASE_MS - 1, 8), isRefused: true },
    ],
    [
      'refuses a writer whose id differs only in its upper half',
      { record: held, ballot: at(3, 7, 2 ** 24), isRefused: true },
    ],
    [
      "allows another writer's ballot after it ends",
      { record: held, ballot: at(LEASE_MS, 8), isRefused: false },
    ],
    ['allows a ballot of its own writer', { record: held, ballot: at(3, 7), isRefused: false }],
    [
      'refuses nothing if the record has none',
      { record: proposal(at(2, 7)), ballot: at(3, 8), isRefused: false },
    ],
  ])('%s', (_, { record, ballot, isRefused }) => {
    expect(leaseRefusesBallot(record, encodeVersion(ballot))).toBe(isRefused);
    expect(leaseRefuses(record, proposal(ballot))).toBe(isRefused);
  });

  test('also refuses plain writes of its own writer, and covers all ballots of its last millisecond', () => {
    expect(leaseRefuses(held, plain(at(3, 7)))).toBe(true);
    const last = { ...at(LEASE_MS - 1, 0xffff_ffff, 0xffff_ffff), logical: 0xffff };
    expect(encodeLastLeasedBallot(held)).toEqual(encodeVersion(last));
  });
});

test.each([
  { text: '{"holder":"a1","ttlMs":1500}', isLock: true, ttlMs: 1_500 },
  { text: '{"holder":"a', isLock: true, ttlMs: 0 },
  { text: '{"holder":"', isLock: false, ttlMs: 0 },
  { text: '{"owner":"a1","ttlMs":1500}', isLock: false, ttlMs: 0 },
])(
  'the value $text is a lock: $isLock, and has a time to live of $ttlMs ms',
  ({ text, isLock, ttlMs }) => {
    const value = Buffer.from(text);
    expect([isLockValue(value), parseLockTtl(value), parseLockTtl(undefined)]).toEqual([
      isLock,
      ttlMs,
      0,
    ]);
  },
);

test.each([[[1, 0]], [[3, 0]], [[4]], [[4, ...encodeVersion(ID)]]])(
  'the bytes %j do not decode as the condition of a compare-and-set',
  (bytes) => {
    // The first byte is the kind. These have an unknown kind, or the wrong length for theirs.
    expect(decodeExpectation(Uint8Array.from(bytes))).toBeUndefined();
  },
);

test('the request id of a transaction has the suffix -tx', () => {
  const id = { key: Buffer.from('a b'), version: ID, isCommit: true };
  expect(formatRequestId(id)).toMatch(/9-tx@a%20b$/);
  expect(parseRequestId(formatRequestId(id))).toEqual(id);
});

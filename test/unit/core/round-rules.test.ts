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

// Times are in milliseconds from now, which is the start of a lease.
const NOW_MS = 10_000 * LEASE_MS;
const KEY = Buffer.from('k');
const { applied, added, lost, never } = RESULT_CODES;

function at(ms: number, writerLo = 1, writerHi = 0): Version {
  return { wallMs: NOW_MS + ms, logical: 0, writerHi, writerLo };
}

const ID = at(-10, 9);
const BALLOT = at(0, 7);
const next = { value: Buffer.from('new') };
const WRITE: LinearChange = { kind: 'write', next };

function plain(version: Version, fields: Partial<RecordFields> = {}): Uint8Array {
  return encodeRecord(KEY, { version, tombstone: false, value: Buffer.from('old'), ...fields });
}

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
    [undefined, BALLOT, undefined],
    [at(-1, 7), at(-1, 7), at(-1, 7)],
  ])(
    'changes the key at the version that it is given, or the ballot',
    (writeAt, version, changed) => {
      const listed = [{ id: ID, result: applied, version }];
      const result = { code: applied, version, changed, value: 'new', isChange: true, listed };
      expect(decided(WRITE, undefined, {}, { writeAt })).toMatchObject(result);
    },
  );

  test('is listed as serial if it is, after the plain write that it found', () => {
    expect(decided(WRITE, plain(at(-20)), { isSerial: true })).toMatchObject({
      listed: [
        { id: at(-20), result: applied, version: at(-20) },
        { id: ID, result: applied | SERIAL_FLAG },
      ],
    });
  });

  test.each([
    ['is listed', listing(ID, lost, at(-5)), { code: lost, version: at(-5) }],
    ['is the last change', proposal(at(-1), { changed: ID }), { code: applied, version: ID }],
  ])('that %s gets its answer again, and changes nothing', (_, record, result) => {
    expect(decided(WRITE, record)).toMatchObject({ ...result, value: 'old', isChange: false });
  });

  test.each([
    ['listed without an answer', listing(ID, UNKNOWN_RESULT, at(-5)), ZERO_VERSION],
    ['at the horizon', undefined, ID],
  ])('that is %s is forgotten', (_, record, horizon) => {
    expect(decided(WRITE, record, {}, { horizon })).toEqual({ kind: 'forgotten', floor: horizon });
  });

  const old = at(-20);
  test.each<[Expectation, Partial<RecordFields> | undefined, number]>([
    [{ kind: 'absent' }, undefined, applied],
    [{ kind: 'absent' }, { tombstone: true }, applied],
    [{ kind: 'absent' }, { expiresAtMs: NOW_MS }, applied],
    [{ kind: 'absent' }, { expiresAtMs: NOW_MS + 1 }, lost],
    [{ kind: 'version', version: old }, {}, applied],
    [{ kind: 'version', version: old }, { tombstone: true }, lost],
    [{ kind: 'version', version: old }, { changed: at(-30) }, lost],
    [{ kind: 'value', value: Buffer.from('old') }, {}, applied],
    [{ kind: 'value', value: Buffer.from('other') }, {}, lost],
    [{ kind: 'value', value: Buffer.of() }, undefined, lost],
  ])('that expects %j of %j has the result %i', (expected, fields, code) => {
    const record = fields && proposal(old, fields);
    const version = code === applied ? BALLOT : fields && (fields.changed ?? old);
    expect(decided({ ...WRITE, expect: expected }, record)).toMatchObject({ code, version });
  });
});

describe('a write below a floor that is ahead', () => {
  const floor = at(5_000);
  const later = [{ id: at(-5), result: applied, version: at(-4) }];
  const oldestMs = 1_000 - MAX_RETRY_AGE_MS;

  test.each<[string, Partial<LinearRequest>, typeof later, boolean]>([
    ['fresh', {}, later, true],
    ['not fresh', { isFresh: false }, [], false],
    ['young enough for all clocks', { id: at(oldestMs) }, [], true],
    ['too old for a fast clock', { id: at(oldestMs - 1) }, [], false],
    ['perhaps stored', { mayBeStored: true }, [], true],
    ['perhaps stored and replaced', { mayBeStored: true }, later, false],
    ['preempted under the same floor', { previousFloor: floor }, [], true],
    ['preempted under a lower floor', { previousFloor: at(4_000) }, [], false],
  ])('is let in only if it cannot apply twice: %s', (_, request, listed, isLetIn) => {
    const record = plain(at(-1), { dedupTable: encodeDedupTable(floor, listed) });
    expect(decided(WRITE, record, { isFresh: true, ...request })).toMatchObject(
      isLetIn ? { code: applied, futureFloor: floor } : { kind: 'forgotten', floor },
    );
  });
});

describe('a plain write in a round', () => {
  const PLAIN: LinearChange = { kind: 'plain', next };
  const ahead = at(501);
  const forgetting = (listed: Version[]) => {
    const answered = listed.map((id) => ({ id, result: applied, version: id }));
    return plain(ahead, { dedupTable: encodeDedupTable(at(-5), answered) });
  };

  test.each([
    ['finds nothing', undefined, applied, ID, 'new'],
    ['finds an older change', proposal(at(-1), { changed: at(-11) }), applied, ID, 'new'],
    ['finds a newer change', plain(at(-9)), lost, at(-9), 'old'],
    ['finds one of a fast clock', proposal(at(500)), lost, at(500), 'old'],
    ['finds one of a wrong clock', proposal(ahead), applied, BALLOT, 'new'],
    ['was applied', listing(ID, applied, at(-5)), applied, at(-5), 'old'],
    ['was replaced', listing(ID, applied, at(-5), at(-3)), lost, at(-3), 'old'],
    ['was forgotten', listing(ID, UNKNOWN_RESULT, at(-20)), lost, at(-20), 'old'],
    ['was asked about', listing(ID, never, at(-5), at(-20)), never, at(-5), 'old'],
    ['was followed by another change', forgetting([at(-2)]), lost, ahead, 'old'],
  ])('that %s', (_, record, code, version, value) => {
    expect(decided(PLAIN, record)).toMatchObject({ code, version, value });
  });

  test('that cannot be placed loses only if it is fresh, and a record can say so', () => {
    expect(decided(PLAIN, forgetting([]), { isFresh: true })).toMatchObject({ code: lost });
    expect(decided(PLAIN, forgetting([]))).toEqual({ kind: 'forgotten', floor: at(-5) });
    const horizon = ID;
    expect(decided(PLAIN, undefined, {}, { horizon })).toEqual({ kind: 'forgotten', floor: ID });
  });
});

test.each([
  ['an addition', listing(ID, added, withSum(at(-5), 3)), applied, at(-5, 0), [added]],
  ['a write', listing(ID, lost, at(-5)), lost, at(-5), [lost]],
  ['a new request', undefined, never, undefined, [never]],
  ['a forgotten one', plain(at(-5)), UNKNOWN_RESULT, undefined, [UNKNOWN_RESULT, applied]],
])('the outcome of %s is told, and stays listed', (_, record, code, version, results) => {
  const listed = results.map((result) => ({ result }));
  expect(decided({ kind: 'outcome' }, record)).toMatchObject({ code, version, listed });
});

const counter = (text: string) =>
  proposal(at(-20), { value: Buffer.from(text), expiresAtMs: NOW_MS + 9 });

describe('an addition', () => {
  const ADD: LinearChange = { kind: 'add', delta: 5 };

  test('begins at 0, and keeps the expiry', () => {
    expect(decided(ADD)).toMatchObject({ code: added, version: withSum(BALLOT, 5), value: '5' });
    expect(decided(ADD, counter('-7'))).toMatchObject({ value: '-2', expiresAtMs: NOW_MS + 9 });
  });

  test.each(['x', `${Number.MAX_SAFE_INTEGER - 4}`])('to %s loses', (value) => {
    expect(decided(ADD, counter(value))).toMatchObject({ code: lost, value });
  });

  test.each([0, -1, 2 ** 32 + 5, -(2 ** 40) - 3, Number.MAX_SAFE_INTEGER])(
    'stores the sum %i in place of a writer id',
    (sum) => {
      const version = withSum(BALLOT, sum);
      expect([unpackSum(version), withoutSum(version)]).toEqual([sum, at(0, 0)]);
    },
  );

  test.each(['', '1.5', '1e3', ' 1', `${2 ** 53}`])('takes "%s" for no counter', (text) => {
    expect(decodeCount(Buffer.from(text))).toBeUndefined();
  });
});

const expiring = (ms: number): LinearChange => ({
  kind: 'write',
  next: { ...next, expiresAtMs: NOW_MS + ms },
});

describe('a lease', () => {
  const own = proposal(at(-20, 7));

  test.each<[string, LinearChange, Uint8Array | undefined, Partial<PreparedState>, boolean]>([
    ['after a round of the same writer', WRITE, own, {}, true],
    ['for a new key', WRITE, undefined, {}, false],
    ['after a plain write', WRITE, plain(at(-20, 7)), {}, false],
    ['after another writer', WRITE, proposal(at(-20, 8)), {}, false],
    ['after a similar writer', WRITE, proposal(at(-20, 7, 1)), {}, false],
    ['for a tombstone', { kind: 'write', next: {} }, own, {}, false],
    ['for a value that outlives it', expiring(LEASE_MS), own, {}, true],
    ['for one that may not', expiring(LEASE_MS - 1), own, {}, false],
    ['for a ballot ahead of the clock', WRITE, own, { ballot: at(1, 7) }, false],
    ['later in a round that has one', WRITE, proposal(BALLOT, { leased: true }), {}, true],
    ['later in a round that has none', WRITE, proposal(BALLOT), {}, false],
  ])('is taken only where it is safe and useful: %s', (_, change, record, prepared, leased) => {
    expect(decided(change, record, {}, prepared)).toMatchObject({ leased });
  });

  const held = proposal(at(2, 7), { leased: true });

  test.each([
    [held, at(LEASE_MS - 1, 8), true],
    [held, at(3, 7, 2 ** 24), true],
    [held, at(LEASE_MS, 8), false],
    [held, at(3, 7), false],
    [proposal(at(2, 7)), at(3, 8), false],
  ])('refuses the ballots of other writers until it ends (%#)', (record, ballot, isRefused) => {
    expect(leaseRefusesBallot(record, encodeVersion(ballot))).toBe(isRefused);
    expect(leaseRefuses(record, proposal(ballot))).toBe(isRefused);
  });

  test('refuses plain writes of its own writer too', () => {
    expect(leaseRefuses(held, plain(at(3, 7)))).toBe(true);
    const last = { ...at(LEASE_MS - 1, 0xffff_ffff, 0xffff_ffff), logical: 0xffff };
    expect(encodeLastLeasedBallot(held)).toEqual(encodeVersion(last));
  });
});

test.each([
  ['{"holder":"a1","ttlMs":1500}', true, 1_500],
  ['{"holder":"a', true, 0],
  ['{"holder":"', false, 0],
  ['{"owner":"a1","ttlMs":1500}', false, 0],
])('%s is a lock: %s, with a time to live of %i', (text, isLock, ttlMs) => {
  const value = Buffer.from(text);
  expect([isLockValue(value), parseLockTtl(value), parseLockTtl(undefined)]).toEqual([
    isLock,
    ttlMs,
    0,
  ]);
});

test.each([[[1, 0]], [[3, 0]], [[4]], [[4, ...encodeVersion(ID)]]])(
  '%j is no expectation',
  (bytes) => {
    expect(decodeExpectation(Uint8Array.from(bytes))).toBeUndefined();
  },
);

test('the id of a transaction says that it is one', () => {
  const id = { key: Buffer.from('a b'), version: ID, isCommit: true };
  expect(formatRequestId(id)).toMatch(/9-tx@a%20b$/);
  expect(parseRequestId(formatRequestId(id))).toEqual(id);
});

// The decision of a Paxos round, `decide`, over sequences of requests on one key. A request's id is
// a version, and ballots begin at 1,001 ms.
//
// A result is `applied`, `lost` (the condition failed, or a newer write shadows this one), `never`
// (an outcome query arrived first and ruled the request out), or `forgotten` (the deduplication
// table can no longer tell). A version above `maxAcceptedWallMs` comes from a faulty clock.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { decodeExpectation, encodeExpectation } from '../../../src/core/paxos/expectation.js';
import {
  RESULT_CODES,
  floorOf,
  MAX_DEDUP_ENTRIES,
  UNKNOWN_RESULT,
} from '../../../src/core/paxos/dedup-table.js';
import {
  decide,
  type LinearChange,
  type Expectation,
} from '../../../src/core/paxos/linear-decision.js';
import { MAX_RETRY_AGE_MS } from '../../../src/core/limits.js';
import { encodeLastLeasedBallot, LEASE_MS } from '../../../src/core/paxos/ballot-lease.js';
import { isHidden } from '../../../src/core/records/horizon.js';
import {
  decodeRecord,
  changedVersionOf,
  encodeRecord,
  isLeased,
  versionOf,
} from '../../../src/core/records/record.js';
import { ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { answeredIn } from './answered-in.js';

const KEY = Buffer.from('k');
const at = (wallMs: number, logical = 0): Version => ({
  wallMs,
  logical,
  writerHi: 0,
  writerLo: 7,
});

/** One key, on which complete rounds run one after another. */
class Register {
  record: Uint8Array | undefined;
  nowMs = 1_000;

  run(
    id: Version,
    change: LinearChange,
  ): { code: number | 'forgotten'; version: Version | undefined } {
    // A ballot must be above the id of its request.
    this.nowMs = Math.max(this.nowMs, id.wallMs) + 1;
    const { record, nowMs } = this;
    const ballot = at(nowMs);
    const prepared = {
      record,
      horizon: ZERO_VERSION,
      ballot,
      nowMs,
      maxAcceptedWallMs: nowMs + 500,
    };
    const decision = decide({ key: KEY, id, change }, prepared);
    if (decision.kind === 'forgotten') return { code: 'forgotten', version: undefined };
    this.record = decision.record;
    const { code, version } = decision.result;
    return {
      code: change.kind === 'outcome' && code === UNKNOWN_RESULT ? 'forgotten' : code,
      version,
    };
  }

  /** A plain write, as any replica stores it. */
  plain(value: string): void {
    this.nowMs++;
    this.record = encodeRecord(KEY, {
      version: at(this.nowMs),
      tombstone: false,
      value: Buffer.from(value),
    });
  }

  get value(): string | undefined {
    const fields = this.record === undefined ? undefined : decodeRecord(this.record);
    if (fields === undefined || fields.tombstone) return undefined;
    return Buffer.from(fields.value).toString();
  }

  /** The version that users see: that of the last change of the value. */
  get changed(): Version {
    const fields = decodeRecord(this.record as Uint8Array);
    return fields?.changed ?? (fields?.version as Version);
  }
}

/** A put, or a delete if `value` is undefined. With `expected`, it is a compare-and-set. */
function write(value: string | undefined, expected?: Expectation): LinearChange {
  const next = value === undefined ? {} : { value: Buffer.from(value) };
  return { kind: 'write', next, ...(expected === undefined ? {} : { expect: expected }) };
}

describe('a round of a key', () => {
  test('puts, deletes and compares, and answers with the version that it found or wrote', () => {
    const register = new Register();
    expect(register.run(at(1), write('a', { kind: 'absent' }))).toEqual({
      code: RESULT_CODES.applied,
      version: at(1_001),
    });
    expect(register.run(at(2), write('b', { kind: 'absent' }))).toEqual({
      code: RESULT_CODES.lost,
      version: at(1_001),
    });
    expect(register.value).toBe('a');
    const found = { kind: 'version', version: register.changed } as const;
    expect(register.run(at(3), write('b', found)).code).toBe(RESULT_CODES.applied);
    expect(register.run(at(4), write('c', found)).code).toBe(RESULT_CODES.lost);
    const value = { kind: 'value', value: Buffer.from('b') } as const;
    expect(register.run(at(5), write(undefined, value)).code).toBe(RESULT_CODES.applied);
    expect(register.value).toBeUndefined();
    expect(register.run(at(6), write('d', { kind: 'absent' })).code).toBe(RESULT_CODES.applied);
  });

  test('that repeats the present value keeps the version that users see, and its record still wins', () => {
    const register = new Register();
    register.run(at(1), write('a'));
    const seen = register.changed;
    register.run(at(2), { kind: 'read' });
    register.run(at(3), write('b', { kind: 'absent' }));
    expect(register.changed).toEqual(seen);
    expect(versionOf(register.record as Uint8Array)).toEqual(at(register.nowMs));
    expect(register.value).toBe('a');
  });

  test('finds no value after its expiry, and proposes a tombstone', () => {
    const register = new Register();
    register.run(at(1), {
      kind: 'write',
      next: { value: Buffer.from('a'), expiresAtMs: 1_500 },
    });
    expect(register.run(at(2), write('b', { kind: 'absent' })).code).toBe(RESULT_CODES.lost);
    expect(decodeRecord(register.record as Uint8Array)?.expiresAtMs).toBe(1_500);
    // The next round runs 1 ms later, at the expiry time.
    register.nowMs = 1_499;
    register.run(at(3), { kind: 'read' });
    expect(register.value).toBeUndefined();
    expect(register.run(at(4), write('b', { kind: 'absent' })).code).toBe(RESULT_CODES.applied);
  });

  test('gives an expiring record a ballot lease only if no horizon within the lease can drop the record', () => {
    fc.assert(
      fc.property(fc.integer({ min: 1, max: 300 }), fc.nat(1_000), (ttlMs, laterMs) => {
        const register = new Register();
        register.nowMs += laterMs;
        register.run(at(1), write('a'));
        const next = { value: Buffer.from('b'), expiresAtMs: register.nowMs + 1 + ttlMs };
        register.run(at(2), { kind: 'write', next });
        const record = register.record as Uint8Array;
        expect(isLeased(record) && isHidden(record, encodeLastLeasedBallot(record))).toBe(false);
        expect(isLeased(record)).toBe(ttlMs >= LEASE_MS);
      }),
      { seed: 1 },
    );
  });

  test('never applies a request whose outcome was asked for before it arrived', () => {
    const register = new Register();
    register.run(at(1), write('a'));
    expect(register.run(at(2), { kind: 'outcome' }).code).toBe(RESULT_CODES.never);
    expect(register.run(at(2), write('b')).code).toBe(RESULT_CODES.never);
    expect(register.value).toBe('a');
    expect(register.run(at(1), { kind: 'outcome' })).toEqual({
      code: RESULT_CODES.applied,
      version: at(1_001),
    });
  });

  test('does not apply a request with an id below a plain write, because it may have been answered and forgotten', () => {
    const register = new Register();
    register.run(at(1), write('a'));
    register.plain('p');
    expect(register.run(at(1), write('a')).code).toBe('forgotten');
    expect(register.run(at(register.nowMs, 1), write('b')).code).toBe(RESULT_CODES.applied);
    expect(register.run(at(1), write('a')).code).toBe('forgotten');
    expect(register.run(at(1), { kind: 'outcome' }).code).toBe('forgotten');
    expect(register.run(at(1), write('a')).code).toBe('forgotten');
  });

  test('remembers a bounded number of requests, and none that are too old to be retried', () => {
    const register = new Register();
    for (let i = 1; i <= 3 * MAX_DEDUP_ENTRIES; i++) register.run(at(i), write(`v${i}`));
    const dedupTable = decodeRecord(register.record as Uint8Array)?.dedupTable as Uint8Array;
    expect(answeredIn(dedupTable)).toHaveLength(MAX_DEDUP_ENTRIES);
    expect(floorOf(dedupTable)).toEqual(at(2 * MAX_DEDUP_ENTRIES));
    register.nowMs += 2 * MAX_RETRY_AGE_MS;
    register.run(at(register.nowMs), write('last'));
    const later = decodeRecord(register.record as Uint8Array)?.dedupTable as Uint8Array;
    expect(answeredIn(later)).toHaveLength(1);
  });

  test('does not repeat a plain write that another round has found, even if a wrong clock has since written the key', () => {
    const register = new Register();
    register.plain('a');
    const id = register.changed;
    register.run(at(2), { kind: 'read' });
    const { nowMs } = register;
    const prepare = (ballot: Version) => {
      const { record } = register;
      return { record, horizon: ZERO_VERSION, ballot, nowMs, maxAcceptedWallMs: nowMs };
    };
    // A coordinator whose clock is an hour ahead overwrites the key.
    const above = decide({ key: KEY, id: at(nowMs), change: write('b') }, prepare(at(3_600_000)));
    if (above.kind === 'propose') register.record = above.record;
    const prepared = prepare(at(3_600_000, 1));
    const plain = { kind: 'plain', next: { value: Buffer.from('a') } } as const;
    const lost = { result: { code: RESULT_CODES.lost, version: register.changed } };
    expect(decide({ key: KEY, id, change: plain, isFresh: true }, prepared)).toMatchObject(lost);
    // A plain write that no round has found takes effect.
    const other = decide({ key: KEY, id: at(nowMs, 1), change: plain, isFresh: true }, prepared);
    expect(other).toMatchObject({
      result: { code: RESULT_CODES.applied, version: prepared.ballot },
    });
  });

  test.each([
    ['goes above it', { isFresh: true, storedMs: 1_000, changedMs: 9_001 }],
    [
      'goes above it, also if it is stored already',
      { isFresh: true, storedMs: 1_100, changedMs: 9_001 },
    ],
    ['loses to a newer change', { isFresh: true, storedMs: 1_200, changedMs: 1_200 }],
    ['is refused if it is a retry', { isFresh: false, storedMs: 1_000, changedMs: undefined }],
  ])('a plain write that has met a future version on another replica %s', (_, row) => {
    const value = Buffer.from('value');
    const record = encodeRecord(KEY, { version: at(row.storedMs), tombstone: false, value });
    const clock = { nowMs: 1_300, maxAcceptedWallMs: 1_800 };
    const prepared = { record, horizon: ZERO_VERSION, ballot: at(9_001), ...clock };
    const change = { kind: 'plain', next: { value }, followsWrongClock: true } as const;
    const result = decide({ key: KEY, id: at(1_100), change, isFresh: row.isFresh }, prepared);
    const changed = result.kind === 'propose' ? changedVersionOf(result.record) : undefined;
    expect(changed?.wallMs).toBe(row.changedMs);
  });

  test('does not place a plain write above a later write if clients may already have read it', () => {
    const nowMs = 1_000_000;
    const register = new Register();
    register.nowMs = 2 * nowMs;
    register.plain('from a faulty clock');
    const decideAt = (logical: number, value: string, mayBeStored: boolean) => {
      const ballot = at(3 * nowMs, logical);
      const { record } = register;
      const prepared = {
        record,
        horizon: ZERO_VERSION,
        ballot,
        nowMs,
        maxAcceptedWallMs: nowMs + 500,
      };
      const change = { kind: 'plain', next: { value: Buffer.from(value) } } as const;
      const id = at(nowMs, logical);
      return decide({ key: KEY, id, change, isFresh: true, mayBeStored }, prepared);
    };
    const later = decideAt(5, 'later', true);
    expect(later).toMatchObject({ result: { code: RESULT_CODES.applied } });
    if (later.kind === 'propose') register.record = later.record;
    // Both writes are older than `later`. Only the first may already be stored on a replica.
    expect(decideAt(4, 'found', true)).toMatchObject({ result: { code: RESULT_CODES.lost } });
    expect(decideAt(4, 'never found', false)).toMatchObject({
      result: { code: RESULT_CODES.applied },
    });
  });

  test('reports a retry of a plain write as forgotten, not as shadowed by a value from a faulty clock', () => {
    const nowMs = 1_000_000;
    const register = new Register();
    register.nowMs = 2 * nowMs;
    register.plain('from a faulty clock');
    const { record } = register;
    const ballot = at(3 * nowMs, 0);
    const prepared = {
      record,
      horizon: ZERO_VERSION,
      ballot,
      nowMs,
      maxAcceptedWallMs: nowMs + 500,
    };
    const change = { kind: 'plain', next: { value: Buffer.from('new') } } as const;
    const request = { key: KEY, id: at(nowMs, 0), change };
    expect(decide({ ...request, isFresh: false }, prepared).kind).toBe('forgotten');
    expect(decide({ ...request, isFresh: true }, prepared)).toMatchObject({ isChange: true });
  });

  test('applies a request once, however often and in whatever order it is sent', () => {
    const change = fc.oneof(
      fc.constant('plain' as const),
      fc.record({ id: fc.integer({ min: 1, max: 30 }), isOutcomeQuery: fc.boolean() }),
    );
    fc.assert(
      fc.property(fc.array(change, { maxLength: 300 }), (steps) => {
        const register = new Register();
        const answers = new Map<number, unknown>();
        const applied = new Map<number, number>();
        for (const [i, step] of steps.entries()) {
          if (step === 'plain') {
            register.plain(`p${i}`);
            continue;
          }
          const { id, isOutcomeQuery } = step;
          // Ids are spread over the times of the ballots, so plain writes fall between them.
          const stamp = at(1_000 + id * 5);
          const before = register.value;
          const answer = register.run(
            stamp,
            isOutcomeQuery ? { kind: 'outcome' } : write(`w${id}.${i}`),
          );
          if (register.value !== before) applied.set(id, (applied.get(id) ?? 0) + 1);
          if (answer.code === 'forgotten') continue;
          const first = answers.get(id) ?? answer.code;
          answers.set(id, first);
          expect(answer.code).toBe(first);
        }
        for (const times of applied.values()) expect(times).toBe(1);
      }),
      { seed: 5, numRuns: 300 },
    );
  });
});

test('an expectation is decoded as it was encoded, and other bytes are refused', () => {
  const expectations: Expectation[] = [
    { kind: 'version', version: at(5, 6) },
    { kind: 'value', value: Buffer.from('v') },
    { kind: 'value', value: Buffer.alloc(0) },
    { kind: 'absent' },
  ];
  for (const expectation of expectations) {
    expect(decodeExpectation(encodeExpectation(expectation))).toEqual(expectation);
  }
  // The first byte is the kind. These have an unknown kind, or the wrong length for theirs.
  for (const bytes of [[], [0], [1, 2], [3, 0], [4]]) {
    expect(decodeExpectation(Uint8Array.from(bytes))).toBeUndefined();
  }
});

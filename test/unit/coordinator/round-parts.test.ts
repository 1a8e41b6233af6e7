// The small parts of a Paxos round, each tested alone: choosing ballots and backoffs, skipping the
// prepare, versions within a batch, key latches, and building responses.
//
// `recordAt(key, value, ms)` and `versionAt(ms)` take a time relative to the start of the test. The
// optional second argument of `versionAt` is the writer id, by default 1.

import { describe, expect, test } from 'vitest';
import type { KeyHash } from '../../../src/core/cluster/key-groups.js';
import {
  CORRUPT_RESPONSE,
  describeUnmetLevel,
  EARLIER_INCARNATION,
  mayHaveStored,
  chooseUnmetLevelCode,
  type SlotResponse,
} from '../../../src/coordinator/responses.js';
import type { CoordinatorContext } from '../../../src/coordinator/context.js';
import { chooseBackoff, chooseBallot } from '../../../src/coordinator/paxos/ballots.js';
import { BatchVersions } from '../../../src/coordinator/paxos/batch-versions.js';
import { canSkipPrepare, ChosenRecords } from '../../../src/coordinator/paxos/chosen-records.js';
import { KeyLatches, type LatchWaiter } from '../../../src/coordinator/paxos/key-latches.js';
import {
  buildChosenResponse,
  FORGOTTEN_MESSAGE,
} from '../../../src/coordinator/paxos/linear-responses.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { LEASE_MS } from '../../../src/core/paxos/ballot-lease.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { headerOf, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { SUCCESS_RESPONSE } from '../../../src/io/messages/link.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { recordAt, START_MS, versionAt } from './fixture.js';
import { BUSY, LOST, UNSENT } from './scripted-cluster.js';

const RECORD = recordAt('k', 'v', 0);

describe('a ballot', () => {
  const context = {
    clock: createVirtualTime(START_MS).clock,
    maxDriftMs: 500,
    random: { bytes: () => Uint8Array.of(0, 0, 0, 3, 0, 0, 0, 4) },
  } as unknown as CoordinatorContext;
  const randomWriter = { writerHi: 3, writerLo: 4 };

  test.each([
    [
      'the stamp, if that is at most maxDriftMs ahead',
      { stampMs: 500, lowerBoundMs: -1, ballot: versionAt(500) },
    ],
    [
      'the current time, if the stamp is too far ahead',
      { stampMs: 501, lowerBoundMs: -1, ballot: { ...versionAt(0), ...randomWriter } },
    ],
    [
      'just above its lower bound, if the stamp does not exceed that bound',
      { stampMs: 9, lowerBoundMs: 9, ballot: { ...versionAt(9), logical: 1, ...randomWriter } },
    ],
  ])('is %s', (_, { stampMs, lowerBoundMs, ballot }) => {
    expect(chooseBallot(versionAt(stampMs), versionAt(lowerBoundMs), context)).toEqual(ballot);
  });

  test.each([
    { hasTransactions: false, roundTripMs: 0, baseMs: 4, maxMs: 250 },
    { hasTransactions: false, roundTripMs: 10, baseMs: 20, maxMs: 250 },
    { hasTransactions: false, roundTripMs: 100, baseMs: 200, maxMs: 400 },
    { hasTransactions: true, roundTripMs: 10, baseMs: 20, maxMs: 80 },
    { hasTransactions: true, roundTripMs: 50, baseMs: 100, maxMs: 250 },
  ])(
    'that is preempted backs off for $baseMs to $maxMs ms (round trip: $roundTripMs ms, competing with transactions: $hasTransactions)',
    ({ hasTransactions, roundTripMs, baseMs, maxMs }) => {
      expect(chooseBackoff(hasTransactions, roundTripMs)).toEqual({ baseMs, maxMs });
    },
  );
});

describe('the prepare', () => {
  // The coordinator's cached record, with a ballot lease. `incarnationsVersion` counts the data
  // losses of replicas, and `placementVersion` the membership changes. Each case applies `change`
  // to it.
  const leased = recordAt('k', 'v', 1, { leased: true });
  const chosen = { record: leased, incarnationsVersion: 2, placementVersion: 3 };

  test.each([
    [
      'is skipped within the ballot lease',
      { change: {}, ballot: versionAt(LEASE_MS - 1), isSkipped: true },
    ],
    ['is needed after the lease', { change: {}, ballot: versionAt(LEASE_MS), isSkipped: false }],
    [
      'is needed if the ballot is not higher',
      { change: {}, ballot: versionAt(1), isSkipped: false },
    ],
    ['is needed by another writer', { change: {}, ballot: versionAt(2, 9), isSkipped: false }],
    [
      'is needed by a writer whose id differs only in its upper half',
      { change: {}, ballot: { ...versionAt(2), writerHi: 9 }, isSkipped: false },
    ],
    [
      'is needed without a lease',
      { change: { record: RECORD }, ballot: versionAt(2), isSkipped: false },
    ],
    [
      'is needed after a replica has lost data',
      { change: { incarnationsVersion: 1 }, ballot: versionAt(2), isSkipped: false },
    ],
    [
      'is needed after a membership change',
      { change: { placementVersion: 2 }, ballot: versionAt(2), isSkipped: false },
    ],
  ])('%s', (_, { change, ballot, isSkipped }) => {
    const route = { placementVersion: 3 };
    expect(
      canSkipPrepare({ ...chosen, ...change }, ballot, /* currentIncarnationsVersion */ 2, route),
    ).toBe(isSkipped);
  });
});

test('the cache of chosen records hands out a record once, and frees the memory of a replaced record', () => {
  const chosen = new ChosenRecords(SMALL_MEMORY.chosenBytes);
  chosen.put('first', RECORD, /* incarnationsVersion */ 2, /* placementVersion */ 3);
  // Seventeen different records of this size would exceed the cache's 16 MiB.
  const large = new Uint8Array(1024 * 1024);
  for (let i = 0; i < 17; i++) chosen.put('large', large, 1, 1);
  expect(chosen.peek('first')).toEqual(RECORD);
  const kept = { record: RECORD, incarnationsVersion: 2, placementVersion: 3 };
  expect([chosen.take('first'), chosen.take('first')]).toEqual([kept, undefined]);
});

const stampAt = (logical: number) => ({ ...versionAt(0), logical });

// `BatchVersions` takes the available stamps and the ballot. `peekNext(lowerBound)` returns the
// stamp for the next write. There and in `markUsed`, undefined stands for the ballot itself.
describe('the writes of one round', () => {
  test("get the stamps of the ballot's millisecond that are below it, in order", () => {
    const versions = new BatchVersions(
      [stampAt(6), stampAt(7), versionAt(-1), stampAt(5), stampAt(8)],
      stampAt(7),
    );
    const given = [1, 2, 3].map(() => {
      const version = versions.peekNext(versionAt(-9));
      versions.markUsed(version);
      return version;
    });
    expect(given).toEqual([stampAt(5), stampAt(6), undefined]);
  });

  test('get no stamp once one of them has used the ballot as its version', () => {
    const versions = new BatchVersions([stampAt(5), stampAt(6)], stampAt(7));
    expect(versions.peekNext(stampAt(5))).toBeUndefined();
    versions.markUsed(undefined);
    expect(versions.peekNext(stampAt(0))).toBeUndefined();
  });

  test("may no longer change the value once a response has exposed it at the ballot's version", () => {
    const versions = new BatchVersions([stampAt(5)], stampAt(7));
    const mayChange = [];
    for (const version of [stampAt(5), undefined]) {
      versions.markExposed();
      mayChange.push(versions.mayChange);
      versions.markUsed(version);
      mayChange.push(versions.mayChange);
    }
    versions.markExposed();
    expect([...mayChange, versions.mayChange]).toEqual([true, true, true, true, false]);
  });
});

/**
 * Queues a waiter for each name. A waiter's key is the first letter of its name, and all keys have
 * the same hash.
 */
function latchesFor(...names: string[]) {
  const latches = new KeyLatches<LatchWaiter>(createVirtualTime().clock);
  const acquired: string[] = [];
  const waiters = names.map((name) => ({
    keyHash: 1 as KeyHash,
    keyName: name.charAt(0),
    arrivedMs: 0,
    deadlineMs: 1_000,
    refuse: () => {},
    onAcquired: () => void acquired.push(name),
  }));
  for (const waiter of waiters) latches.acquire(waiter);
  return { latches, acquired, waiters: waiters as [LatchWaiter, ...LatchWaiter[]] };
}

describe('the latch of a key', () => {
  test('passes to its waiters in order, and skips a waiter that has left', () => {
    const { latches, acquired, waiters } = latchesFor('a1', 'b1', 'a2', 'a3', 'a4');
    expect(latches.listWaiters(waiters[0], /* maxCount */ 2)).toEqual(waiters.slice(2, 4));
    // a2 leaves the queue, twice, which is harmless. Then the holder, a1, releases the latch.
    for (const index of [2, 2, 0]) latches.release(waiters[index]!);
    expect(acquired).toEqual(['a1', 'b1', 'a3']);
    expect(waiters.map((one) => latches.isHeldBy(one))).toEqual([false, true, false, true, false]);
  });

  test('is free after its last holder has released it', () => {
    const { latches, acquired, waiters } = latchesFor('a1');
    latches.release(waiters[0]);
    latches.release(waiters[0]);
    expect([
      latches.isHeldBy(waiters[0]),
      latches.listWaiters(waiters[0], /* maxCount */ 9),
    ]).toEqual([false, []]);
    latches.acquire(waiters[0]);
    expect(acquired).toEqual(['a1', 'a1']);
  });
});

describe('the answer of a round', () => {
  // A request was `applied`, has `lost` to a failed condition or a newer change, or will `never`
  // apply because its outcome was asked for first. The code 0 means that there is no result.
  const { applied, lost, never } = RESULT_CODES;
  // `id` is the request's id. `changedAt` below is the version of the change that it made or found.
  const [id, other] = [versionAt(-2), versionAt(-1)];
  const version = encodeVersion(other);
  const deleted = recordAt('k', '', 0, { tombstone: true });

  test.each([
    [
      'a read has the record',
      { kind: 'read', record: RECORD, code: 0, changedAt: other, fields: { record: RECORD } },
    ],
    [
      'a read of a deleted key has no record',
      { kind: 'read', record: deleted, code: 0, changedAt: undefined, fields: {} },
    ],
    [
      'an applied write has its result and version',
      {
        kind: 'write',
        record: RECORD,
        code: applied,
        changedAt: other,
        fields: { result: applied, version },
      },
    ],
    [
      'a failed condition also has the current record',
      {
        kind: 'write',
        record: RECORD,
        code: lost,
        changedAt: other,
        fields: { result: lost, version, record: RECORD },
      },
    ],
    [
      'a failed condition on a deleted key has only its result',
      {
        kind: 'write',
        record: deleted,
        code: lost,
        changedAt: undefined,
        fields: { result: lost },
      },
    ],
    [
      'an outcome query has the result',
      {
        kind: 'outcome',
        record: RECORD,
        code: never,
        changedAt: undefined,
        fields: { result: never },
      },
    ],
    [
      'an outcome query is a refusal if the result was forgotten',
      {
        kind: 'outcome',
        record: RECORD,
        code: 0,
        changedAt: undefined,
        fields: { code: 'REFUSED', message: FORGOTTEN_MESSAGE },
      },
    ],
    [
      'a plain write omits the version if the write kept its own',
      { kind: 'plain', record: RECORD, code: applied, changedAt: id, fields: {} },
    ],
    [
      'a plain write has the version if the round assigned another',
      { kind: 'plain', record: RECORD, code: applied, changedAt: other, fields: { version } },
    ],
  ] as const)('to %s', (_, { kind, record, code, changedAt, fields }) => {
    const answer = buildChosenResponse(kind, record, { code, version: changedAt }, id);
    expect(answer).toEqual({ ...SUCCESS_RESPONSE, ...fields });
  });

  test('to a shadowed plain write reports the version of the last change, not the ballot', () => {
    const { shadowingHeader } = buildChosenResponse(
      'plain',
      RECORD,
      { code: lost, version: other },
      id,
    );
    expect([versionOf(shadowingHeader as Uint8Array), versionOf(RECORD)]).toEqual([
      other,
      versionAt(0),
    ]);
  });

  test('to a plain write is a refusal if an earlier query has ruled the write out', () => {
    const answer = buildChosenResponse('plain', RECORD, { code: never, version: other }, id);
    expect(answer).toMatchObject({ code: 'REFUSED', outcome: 'none' });
  });
});

describe('the answers of replicas', () => {
  test('allow that a write is stored only if its call is pending, was applied or has failed', () => {
    const maybeStored: SlotResponse[] = ['pending', { kind: 'applied' }, LOST];
    const keeps = { kind: 'kept', header: headerOf(RECORD) } as const;
    const notStored: SlotResponse[] = ['not-asked', keeps, BUSY, UNSENT, EARLIER_INCARNATION];
    expect([...maybeStored, ...notStored].filter(mayHaveStored)).toEqual(maybeStored);
  });

  test.each<[string, { answers: SlotResponse[]; code: string }]>([
    [
      'the code of their refusals if all that were asked refused alike',
      { answers: [BUSY, 'not-asked', BUSY], code: 'OVERLOADED' },
    ],
    [
      'NO_QUORUM if they refused for different reasons',
      { answers: [BUSY, CORRUPT_RESPONSE], code: 'NO_QUORUM' },
    ],
    ['NO_QUORUM if a call is pending', { answers: [BUSY, 'pending'], code: 'NO_QUORUM' }],
    ['NO_QUORUM if a call has failed', { answers: [LOST], code: 'NO_QUORUM' }],
    ['NO_QUORUM if no replica was asked', { answers: ['not-asked'], code: 'NO_QUORUM' }],
  ])('yield %s', (_, { answers, code }) => {
    expect(chooseUnmetLevelCode(answers)).toBe(code);
  });

  test('appear in an error message only if they count toward the level', () => {
    const replicas = ['n1', 'n2'].map((node) => ({ node, result: 'pending' as const }));
    const receipt = { coordinator: 'n1', needed: 1, answered: 0, replicas };
    // The last argument has a bit for each replica that counts: here only the second, n2.
    expect(describeUnmetLevel({ level: 'LOCAL_ONE', zone: 'b' }, receipt, [], 0b10)).toBe(
      'LOCAL_ONE needs 1 of 1 replicas in zone b, 0 answered: n2 still pending',
    );
  });
});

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
  const random = { writerHi: 3, writerLo: 4 };

  test.each([
    ['the stamp', 500, -1, versionAt(500)],
    ['of the present if the stamp is too far ahead', 501, -1, { ...versionAt(0), ...random }],
    ['just above what the stamp does not exceed', 9, 9, { ...versionAt(9), logical: 1, ...random }],
  ])('is %s', (_, stampMs, aboveMs, ballot) => {
    expect(chooseBallot(versionAt(stampMs), versionAt(aboveMs), context)).toEqual(ballot);
  });

  test.each([
    [false, 0, 4, 250],
    [false, 10, 20, 250],
    [false, 100, 200, 400],
    [true, 10, 20, 80],
    [true, 50, 100, 250],
  ])('among transactions: %s, %i ms away, pauses %i to %i ms', (among, tripMs, baseMs, maxMs) => {
    expect(chooseBackoff(among, tripMs)).toEqual({ baseMs, maxMs });
  });
});

describe('the prepare', () => {
  const leased = recordAt('k', 'v', 1, { leased: true });
  const chosen = { record: leased, incarnationsVersion: 2, placementVersion: 3 };

  test.each([
    ['is skipped within the lease', {}, versionAt(LEASE_MS - 1), true],
    ['is needed after the lease', {}, versionAt(LEASE_MS), false],
    ['is needed for the same ballot', {}, versionAt(1), false],
    ['is needed by another writer', {}, versionAt(2, 9), false],
    ['is needed by a similar writer', {}, { ...versionAt(2), writerHi: 9 }, false],
    ['is needed without a lease', { record: RECORD }, versionAt(2), false],
    ['is needed after a loss of data', { incarnationsVersion: 1 }, versionAt(2), false],
    ['is needed after a member change', { placementVersion: 2 }, versionAt(2), false],
  ])('%s', (_, change, ballot, isSkipped) => {
    const route = { placementVersion: 3 };
    expect(canSkipPrepare({ ...chosen, ...change }, ballot, 2, route)).toBe(isSkipped);
  });
});

test('a chosen record is taken once, and one that is replaced takes no room', () => {
  const chosen = new ChosenRecords(SMALL_MEMORY.chosenBytes);
  chosen.put('first', RECORD, 2, 3);
  const large = new Uint8Array(1024 * 1024);
  for (let i = 0; i < 17; i++) chosen.put('large', large, 1, 1);
  expect(chosen.peek('first')).toEqual(RECORD);
  const kept = { record: RECORD, incarnationsVersion: 2, placementVersion: 3 };
  expect([chosen.take('first'), chosen.take('first')]).toEqual([kept, undefined]);
});

const stampAt = (logical: number) => ({ ...versionAt(0), logical });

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

  test('get the ballot once one of them has it', () => {
    const versions = new BatchVersions([stampAt(5), stampAt(6)], stampAt(7));
    expect(versions.peekNext(stampAt(5))).toBeUndefined();
    versions.markUsed(undefined);
    expect(versions.peekNext(stampAt(0))).toBeUndefined();
  });

  test('end when a value at the ballot has been told', () => {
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

/** All keys have the same hash. A waiter's key is the first letter of its name. */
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
  test('goes to its waiters in turn, but not to one that has left', () => {
    const { latches, acquired, waiters } = latchesFor('a1', 'b1', 'a2', 'a3', 'a4');
    expect(latches.listWaiters(waiters[0], 2)).toEqual(waiters.slice(2, 4));
    for (const index of [2, 2, 0]) latches.release(waiters[index]!);
    expect(acquired).toEqual(['a1', 'b1', 'a3']);
    expect(waiters.map((one) => latches.isHeldBy(one))).toEqual([false, true, false, true, false]);
  });

  test('is free after its last holder', () => {
    const { latches, acquired, waiters } = latchesFor('a1');
    latches.release(waiters[0]);
    latches.release(waiters[0]);
    expect([latches.isHeldBy(waiters[0]), latches.listWaiters(waiters[0], 9)]).toEqual([false, []]);
    latches.acquire(waiters[0]);
    expect(acquired).toEqual(['a1', 'a1']);
  });
});

describe('the answer of a round', () => {
  const { applied, lost, never } = RESULT_CODES;
  const [id, other] = [versionAt(-2), versionAt(-1)];
  const version = encodeVersion(other);
  const deleted = recordAt('k', '', 0, { tombstone: true });

  test.each([
    ['read', RECORD, 0, other, { record: RECORD }],
    ['read', deleted, 0, undefined, {}],
    ['write', RECORD, applied, other, { result: applied, version }],
    ['write', RECORD, lost, other, { result: lost, version, record: RECORD }],
    ['write', deleted, lost, undefined, { result: lost }],
    ['outcome', RECORD, never, undefined, { result: never }],
    ['outcome', RECORD, 0, undefined, { code: 'REFUSED', message: FORGOTTEN_MESSAGE }],
    ['plain', RECORD, applied, id, {}],
    ['plain', RECORD, applied, other, { version }],
  ] as const)('to a %s has only what its caller needs (%#)', (kind, record, code, at, fields) => {
    const answer = buildChosenResponse(kind, record, { code, version: at }, id);
    expect(answer).toEqual({ ...SUCCESS_RESPONSE, ...fields });
  });

  test('to a plain write that has lost names the last change, not the ballot', () => {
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

  test('to a plain write whose outcome was asked for first is a refusal', () => {
    const answer = buildChosenResponse('plain', RECORD, { code: never, version: other }, id);
    expect(answer).toMatchObject({ code: 'REFUSED', outcome: 'none' });
  });
});

describe('the answers of replicas', () => {
  test('leave open whether a record is stored only if it was sent and not refused', () => {
    const open: SlotResponse[] = ['pending', { kind: 'applied' }, LOST];
    const keeps = { kind: 'kept', header: headerOf(RECORD) } as const;
    const closed: SlotResponse[] = ['not-asked', keeps, BUSY, UNSENT, EARLIER_INCARNATION];
    expect([...open, ...closed].filter(mayHaveStored)).toEqual(open);
  });

  test.each<[SlotResponse[], string]>([
    [[BUSY, 'not-asked', BUSY], 'OVERLOADED'],
    [[BUSY, CORRUPT_RESPONSE], 'NO_QUORUM'],
    [[BUSY, 'pending'], 'NO_QUORUM'],
    [[LOST], 'NO_QUORUM'],
    [['not-asked'], 'NO_QUORUM'],
  ])('give their code to a failure only if all refused alike (%#)', (answers, code) => {
    expect(chooseUnmetLevelCode(answers)).toBe(code);
  });

  test('are described only if they count for the level', () => {
    const replicas = ['n1', 'n2'].map((node) => ({ node, result: 'pending' as const }));
    const receipt = { coordinator: 'n1', needed: 1, answered: 0, replicas };
    expect(describeUnmetLevel({ level: 'LOCAL_ONE', zone: 'b' }, receipt, [], 0b10)).toBe(
      'LOCAL_ONE needs 1 of 1 replicas in zone b, 0 answered: n2 still pending',
    );
  });
});

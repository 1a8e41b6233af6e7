import { describe, expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { headerOf } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { decisionKey } from '../../../src/core/transactions/decision.js';
import type { ApplySource } from '../../../src/io/messages/peer.js';
import type { StoreSpace } from '../../../src/io/ports/store.js';
import { buildApplyResponse, applyRecord } from '../../../src/replica/commit/apply.js';
import {
  ApplyQueue,
  DEFAULT_QUEUE_BOUNDS,
  computeQueueBounds,
} from '../../../src/replica/commit/apply-queue.js';
import { RecordGroup } from '../../../src/replica/commit/record-group.js';
import {
  CORRUPT,
  DISK_FULL,
  DEADLINE_PASSED,
  DISK_FULL_FOR_REPAIR,
} from '../../../src/replica/failure.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import {
  at,
  keyStateOf,
  intentFields,
  KEY,
  KEY_HASH,
  recordAt,
  emptyWriteRules,
} from './commit-fixtures.js';
import { applyCall, bytes } from './fixtures.js';

const VALUE = recordAt(9);
const DELETE = recordAt(9, { tombstone: true });

describe('a full disk', () => {
  const DECISION = decisionKey(KEY, at(1), false);

  test.each<[string, ApplySource, Uint8Array, Uint8Array, Uint8Array | undefined, string]>([
    ['a write', 'write', KEY, VALUE, recordAt(1), 'new'],
    ['a copy', 'copy', KEY, VALUE, undefined, 'repair'],
    ['a proposal', 'accept', KEY, VALUE, undefined, 'repair'],
    ['an intent to write', 'accept', KEY, recordAt(9, intentFields(KEY)), undefined, 'repair'],
    ['a delete', 'write', KEY, DELETE, undefined, 'delete'],
    [
      'an intent to delete',
      'accept',
      KEY,
      recordAt(9, intentFields(undefined)),
      undefined,
      'delete',
    ],
    ['a decision', 'accept', DECISION, VALUE, undefined, 'delete'],
    [
      'the end of an intent',
      'accept',
      KEY,
      recordAt(9, { changed: at(8) }),
      recordAt(1, intentFields(KEY)),
      'delete',
    ],
  ])('is asked for room for %s by its kind', (_, source, key, record, stored, kind) => {
    for (const hasRoom of [true, false]) {
      const asked: unknown[] = [];
      const admit = (...request: unknown[]): boolean => asked.push(request) > 0 && hasRoom;
      const space: StoreSpace = { isFull: true, reservedBytes: 0, admit };
      const [held, call] = [keyStateOf(stored, undefined, key), applyCall(key, record, { source })];
      const decided = applyRecord(
        held,
        call,
        new HorizonTable(),
        new PromisedBallots(false),
        space,
      );
      expect(asked).toEqual([[2 * key.length + record.length, kind]]);
      expect(decided).toBe(hasRoom ? 'taken' : kind === 'new' ? DISK_FULL : DISK_FULL_FOR_REPAIR);
    }
  });
});

describe('below a committed horizon', () => {
  const horizon = encodeVersion(at(10));
  const partition = partitionOf(KEY_HASH);

  test.each([
    ['a copied tombstone of an absent key', 'copy', DELETE, undefined, 'kept'],
    ['one over another', 'copy', DELETE, recordAt(1, { tombstone: true }), 'kept'],
    ['one over a value', 'copy', DELETE, recordAt(1), 'taken'],
    ['a copied value', 'copy', VALUE, undefined, 'taken'],
    ['a new delete', 'write', DELETE, undefined, 'refused'],
  ] as const)('%s is stored only if it changes something', (_, source, record, stored, kind) => {
    const horizons = new HorizonTable();
    horizons.set(partition, { promised: horizon, sealed: horizon, committed: horizon });
    const held = keyStateOf(stored);
    const call = applyCall(KEY, record, { source, horizon });
    const decided = applyRecord(held, call, horizons, new PromisedBallots(false));
    expect(typeof decided === 'string' ? decided : decided.kind).toBe(kind);
    expect(horizons.changeCount(partition)).toBe(Number(kind === 'taken'));
    if (kind === 'kept')
      expect(buildApplyResponse(held, record)).toEqual({ kind, header: headerOf(record) });
  });
});

test('the answer for a lock has its age', () => {
  const held = keyStateOf(undefined, VALUE);
  expect(buildApplyResponse(held, VALUE)).toStrictEqual({ kind: 'applied' });
  expect(buildApplyResponse({ ...held, lockAgeMs: 5 }, VALUE)).toEqual({
    kind: 'applied',
    lockAgeMs: 5,
  });
});

/** Writes of the keys a and b are stored. One of c finds a damaged record, one of d no room. */
function decidedGroup() {
  const space: StoreSpace = { isFull: true, reservedBytes: 0, admit: (_, kind) => kind !== 'new' };
  const group = new RecordGroup(1, { ...emptyWriteRules(), space });
  const calls = ['a', 'b', 'c', 'd', 'a'].map((name) => {
    const key = bytes(name);
    return applyCall(key, recordAt(1, { tombstone: name !== 'd' }, key));
  });
  for (const [slot, call] of calls.entries()) group.add(call, slot);
  const { keys } = group;
  keys[2]!.failure = CORRUPT;
  const winners = group.decide();
  return { group, calls, keys, winners };
}

describe('a group', () => {
  test('knows its keys and the calls that it has not refused', () => {
    const { group, calls, keys, winners } = decidedGroup();
    expect(winners).toEqual(keys.slice(0, 2));
    expect(group.accepted()).toEqual([calls[0], calls[1], calls[4]]);
    const hashes = [calls[0]!.keyHash, KEY_HASH];
    expect(hashes.map((keyHash) => group.hasKeyHash(keyHash))).toEqual([true, false]);
    expect(group.find(calls[0]!.key, calls[0]!.keyHash)).toBe(keys[0]);
    expect(group.respond()).toEqual({ applied: 2, kept: 1 });
  });

  test('that fails still tells refused calls that they have no effect', () => {
    const { group, calls } = decidedGroup();
    group.respondWithFailure(DEADLINE_PASSED);
    expect(calls.flatMap(({ answers }) => answers)).toEqual([
      DEADLINE_PASSED,
      DEADLINE_PASSED,
      CORRUPT,
      DISK_FULL,
      DEADLINE_PASSED,
    ]);
  });
});

describe('the queue of writes', () => {
  test('and its groups take bytes up to their bounds exactly', () => {
    const size = KEY.length + VALUE.length;
    const bounds = { ...DEFAULT_QUEUE_BOUNDS, groupBytes: 2 * size, queueBytes: 3 * size };
    const queue = new ApplyQueue(bounds);
    const add = (slot: number) => queue.add(applyCall(KEY, VALUE), slot);
    expect([0, 1, 2, 3].map(add)).toEqual([true, true, true, false]);
    expect([queue.take()?.slots, queue.length]).toEqual([[0, 1], 1]);
    expect([4, 5, 6].map(add)).toEqual([true, true, false]);
  });

  test('has room for what the memory plan lets wait', () => {
    const { queueBytes } = computeQueueBounds({ ...SMALL_MEMORY, backlogBytes: 20, callBytes: 10 });
    expect([queueBytes, computeQueueBounds(undefined)]).toEqual([30, DEFAULT_QUEUE_BOUNDS]);
  });
});

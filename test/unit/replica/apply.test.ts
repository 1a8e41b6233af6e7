// Tests the parts that decide about writes in a group commit, without a store: `applyRecord`,
// `RecordGroup` and `ApplyQueue`.
//
// `applyRecord` returns `taken` if the record becomes its key's newest (the group's *winner*),
// `kept` if the stored record stays, or a refusal. `recordAt(ms)` builds a record with that
// version. A record's `source` is a new `write`, a Paxos `accept`, or a `copy` from another
// replica.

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

describe('on a full disk,', () => {
  // A store reserves space by kind: `new` data, a `repair` of what other replicas may already have,
  // or a `delete`, which includes what ends a transaction.
  const DECISION = decisionKey(KEY, at(1), /* keyGroups */ false);

  test.each<{
    what: string;
    source: ApplySource;
    key?: Uint8Array;
    record: Uint8Array;
    stored?: Uint8Array;
    kind: string;
  }>([
    { what: 'a write', source: 'write', record: VALUE, stored: recordAt(1), kind: 'new' },
    { what: 'a copy', source: 'copy', record: VALUE, kind: 'repair' },
    { what: 'a Paxos accept', source: 'accept', record: VALUE, kind: 'repair' },
    {
      what: 'an intent to write',
      source: 'accept',
      record: recordAt(9, intentFields(KEY)),
      kind: 'repair',
    },
    { what: 'a delete', source: 'write', record: DELETE, kind: 'delete' },
    {
      what: 'an intent to delete',
      source: 'accept',
      record: recordAt(9, intentFields(undefined)),
      kind: 'delete',
    },
    { what: 'a decision', source: 'accept', key: DECISION, record: VALUE, kind: 'delete' },
    {
      what: 'a record that replaces an intent',
      source: 'accept',
      record: recordAt(9, { changed: at(8) }),
      stored: recordAt(1, intentFields(KEY)),
      kind: 'delete',
    },
  ])(
    '$what requests space of the kind $kind, and is refused without it',
    ({ source, key = KEY, record, stored, kind }) => {
      for (const hasRoom of [true, false]) {
        const asked: unknown[] = [];
        const admit = (...request: unknown[]): boolean => asked.push(request) > 0 && hasRoom;
        const space: StoreSpace = { isFull: true, reservedBytes: 0, admit };
        const [keyState, call] = [
          keyStateOf(stored, undefined, key),
          applyCall(key, record, { source }),
        ];
        const decided = applyRecord(
          keyState,
          call,
          new HorizonTable(),
          new PromisedBallots(false),
          space,
        );
        // The key counts twice, because the segment index has a copy of it.
        expect(asked).toEqual([[2 * key.length + record.length, kind]]);
        expect(decided).toBe(hasRoom ? 'taken' : kind === 'new' ? DISK_FULL : DISK_FULL_FOR_REPAIR);
      }
    },
  );
});

describe('below a committed horizon,', () => {
  const horizon = encodeVersion(at(10));
  const partition = partitionOf(KEY_HASH);

  test.each<{
    what: string;
    source: ApplySource;
    record: Uint8Array;
    stored?: Uint8Array;
    kind: string;
  }>([
    {
      what: 'a copied tombstone of an absent key is not stored',
      source: 'copy',
      record: DELETE,
      kind: 'kept',
    },
    {
      what: 'a copied tombstone does not replace another tombstone',
      source: 'copy',
      record: DELETE,
      stored: recordAt(1, { tombstone: true }),
      kind: 'kept',
    },
    {
      what: 'a copied tombstone replaces a value',
      source: 'copy',
      record: DELETE,
      stored: recordAt(1),
      kind: 'taken',
    },
    { what: 'a copied value is stored', source: 'copy', record: VALUE, kind: 'taken' },
    { what: 'a new delete is refused', source: 'write', record: DELETE, kind: 'refused' },
  ])('$what', ({ source, record, stored, kind }) => {
    const horizons = new HorizonTable();
    horizons.set(partition, { promised: horizon, sealed: horizon, committed: horizon });
    const keyState = keyStateOf(stored);
    const call = applyCall(KEY, record, { source, horizon });
    const decided = applyRecord(keyState, call, horizons, new PromisedBallots(false));
    expect(typeof decided === 'string' ? decided : decided.kind).toBe(kind);
    expect(horizons.changeCount(partition)).toBe(Number(kind === 'taken'));
    if (kind === 'kept')
      expect(buildApplyResponse(keyState, record)).toEqual({ kind, header: headerOf(record) });
  });
});

test('the response to a write of a lock reports the age of the lock', () => {
  const keyState = keyStateOf(undefined, VALUE);
  expect(buildApplyResponse(keyState, VALUE)).toStrictEqual({ kind: 'applied' });
  expect(buildApplyResponse({ ...keyState, lockAgeMs: 5 }, VALUE)).toEqual({
    kind: 'applied',
    lockAgeMs: 5,
  });
});

/**
 * Decides five writes on a full disk. The deletes of a and b are stored, and the second delete of a
 * is a duplicate. The key c has a damaged record, and the put of d gets no space.
 */
function createDecidedGroup() {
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
  test('lists its keys, its winners and the calls that it has not refused', () => {
    const { group, calls, keys, winners } = createDecidedGroup();
    expect(winners).toEqual(keys.slice(0, 2));
    expect(group.accepted()).toEqual([calls[0], calls[1], calls[4]]);
    const hashes = [calls[0]!.keyHash, KEY_HASH];
    expect(hashes.map((keyHash) => group.hasKeyHash(keyHash))).toEqual([true, false]);
    expect(group.find(calls[0]!.key, calls[0]!.keyHash)).toBe(keys[0]);
    expect(group.respond()).toEqual({ applied: 2, kept: 1 });
  });

  test('whose sync fails keeps the refusals that it had already decided', () => {
    const { group, calls } = createDecidedGroup();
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
  test('fills itself and each group exactly up to their limits of bytes', () => {
    const size = KEY.length + VALUE.length;
    const bounds = { ...DEFAULT_QUEUE_BOUNDS, groupBytes: 2 * size, queueBytes: 3 * size };
    const queue = new ApplyQueue(bounds);
    const add = (slot: number) => queue.add(applyCall(KEY, VALUE), slot);
    expect([0, 1, 2, 3].map(add)).toEqual([true, true, true, false]);
    expect([queue.take()?.slots, queue.length]).toEqual([[0, 1], 1]);
    expect([4, 5, 6].map(add)).toEqual([true, true, false]);
  });

  test('takes its limit of bytes from the memory plan', () => {
    const { queueBytes } = computeQueueBounds({ ...SMALL_MEMORY, backlogBytes: 20, callBytes: 10 });
    expect([queueBytes, computeQueueBounds(undefined)]).toEqual([30, DEFAULT_QUEUE_BOUNDS]);
  });
});

// The encodings and limits of transactions, length-prefixed lists and decisions.

import { expect, test } from 'vitest';
import { encodeUint48 } from '../../../src/core/bytes.js';
import { DEFAULT_LIMITS, MAX_TTL_MS } from '../../../src/core/limits.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import { encodeRecord, fillHeader, HEADER_BYTES } from '../../../src/core/records/record.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { reservedKey } from '../../../src/core/reserved-keys.js';
import { joinList, ListReader, splitList } from '../../../src/core/transactions/byte-lists.js';
import {
  ABORTED,
  decisionKey,
  decodeDecision,
  isDecisionKey,
  proposeDecision,
  type Decision,
} from '../../../src/core/transactions/decision.js';
import {
  checkItems,
  decodeFound,
  decodeTransaction,
  encodeFound,
  encodeTransaction,
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
  type TransactionItem,
  type PutWrite,
} from '../../../src/core/transactions/transaction.js';
import { bytes, NO_BYTES, recordAt, versionAt } from '../../unit/coordinator/fixture.js';

const KEY = bytes('k');
/** An arbitrary wall time, at which the transactions start. */
const START_MS = 7;
const TIME = encodeUint48(START_MS);
const read = (key: string): TransactionItem => ({
  key: bytes(key),
  expect: NO_BYTES,
  write: undefined,
});
const readMany = (length: number) => Array.from({ length }, (_, at) => read(`r${at}`));
const checkKeys = (...keys: string[]) =>
  checkItems(keys.map(read), START_MS, DEFAULT_LIMITS)?.message;
const put = (key: string, fields: Partial<PutWrite> = {}): TransactionItem => ({
  ...read(key),
  write: { kind: 'put', value: bytes('v'), ...fields },
});
const check = (key: string, length: number): TransactionItem => ({
  ...read(key),
  expect: encodeExpectation({ kind: 'value', value: Buffer.alloc(length) }),
});

test('a transaction with the maximum number of keys and every kind of item survives encoding, unless it is damaged', () => {
  const items: TransactionItem[] = [
    put('k'),
    put('empty', { value: NO_BYTES }),
    put('ttl', { ttlMs: 5 }),
    put('expiry', { expiresAtMs: 9 }),
    { ...check('gone', 3), write: { kind: 'delete' } },
    ...readMany(MAX_TRANSACTION_KEYS - 5),
  ];
  const body = { startedWallMs: START_MS, items };
  const record = encodeTransaction(versionAt(0), body);
  expect(decodeTransaction(KEY, record)).toEqual(body);
  record[0] = ~(record[0] as number);
  expect(decodeTransaction(KEY, record)).toBeUndefined();
});

test.each([
  // The fields of a transaction: its start time, and then each item's key, check and write.
  ['no items', [TIME]],
  ['a short time', [KEY, KEY, NO_BYTES, NO_BYTES]],
  ['another first key', [TIME, bytes('other'), NO_BYTES, NO_BYTES]],
  ['an incomplete item', [TIME, KEY, NO_BYTES]],
  ['33 items', [TIME, ...readMany(33).flatMap(() => [KEY, NO_BYTES, NO_BYTES])]],
  ['an unknown check', [TIME, KEY, Uint8Array.of(99), NO_BYTES]],
  ['a short write', [TIME, KEY, NO_BYTES, new Uint8Array(6)]],
  ['an unknown write', [TIME, KEY, NO_BYTES, Buffer.alloc(7, 9)]],
])('a transaction with %s is not decoded', (_, items) => {
  expect(decodeTransaction(KEY, recordAt('k', '', 0, { value: joinList(items) }))).toBeUndefined();
});

test('a list that is too long or cut inside an item yields nothing', () => {
  const list = joinList([KEY, KEY]);
  expect([
    splitList(list, /* maxItems */ 1),
    splitList(list.subarray(0, -1), 2),
    splitList(list.subarray(0, -2), 2),
  ]).toEqual([[], [], []]);
});

test('a reader returns no bytes from beyond its list, even if their buffer has more', () => {
  // The list starts after three spare bytes. The reader gets a view without the first, and skips
  // two.
  const list = joinList([KEY, NO_BYTES, TIME], 3);
  const readAll = (end: number) => {
    const reader = new ListReader(list.subarray(1, end), 2);
    return [reader.next(), reader.next(), reader.next(), reader.next(), reader.isAtEnd];
  };
  expect(readAll(list.length)).toEqual([KEY, NO_BYTES, TIME, undefined, true]);
  // Every cut inside the last item, or inside its length prefix of four bytes.
  for (let cut = 1; cut < 4 + TIME.length; cut++)
    expect(readAll(list.length - cut)).toEqual([KEY, NO_BYTES, undefined, undefined, false]);
});

test('filling in the header before a list gives the same bytes as encoding a record with that list', () => {
  const version = versionAt(0);
  const list = joinList([KEY, TIME], HEADER_BYTES).fill(0xff, 0, HEADER_BYTES);
  expect(fillHeader(KEY, version, list)).toEqual(
    encodeRecord(KEY, { version, tombstone: false, value: joinList([KEY, TIME]) }),
  );
});

test('the records that a transaction found are decoded as Buffers', () => {
  const found = [undefined, recordAt('k', 'v', 0)];
  const decoded = decodeFound(encodeFound(KEY, versionAt(0), found));
  expect(decoded).toEqual(found);
  expect(decoded[1]).toBeInstanceOf(Buffer);
});

test('keys are duplicates only if all their bytes are equal', () => {
  expect(checkKeys('ax', 'bx', 'x', 'ay')).toBeUndefined();
  expect(checkKeys('ax', 'bx', 'ax')).toContain('key 3 of the transaction is the same');
});

test.each<[string, (excess: number) => TransactionItem[]]>([
  // Each row has a part of the error message, and builds items that exceed one limit by `excess`.
  ['0 keys', (excess) => readMany(1 - excess)],
  ['33 keys', (excess) => readMany(MAX_TRANSACTION_KEYS + excess)],
  ['key:', (excess) => [read('k'.repeat(DEFAULT_LIMITS.maxKeyBytes + excess))]],
  [
    'value:',
    (excess) => [put('k', { value: Buffer.alloc(DEFAULT_LIMITS.maxValueBytes + excess) })],
  ],
  ['key 2 of', (excess) => [read('1'), read(`${excess}`)]],
  ['internal use', (excess) => [{ ...read('k'), key: excess ? reservedKey('x') : KEY }]],
  ['ttlMs', (excess) => [put('k', { ttlMs: 1 - excess })]],
  ['ttlMs', (excess) => [put('k', { ttlMs: MAX_TTL_MS + excess })]],
  ['ttlMs', (excess) => [put('k', { expiresAtMs: START_MS + MAX_TTL_MS + excess })]],
  [
    'in total',
    (excess) => [put('a'), put('b', { value: Buffer.alloc(MAX_TRANSACTION_BYTES - 1 + excess) })],
  ],
  ['in total', (excess) => [put('a'), check('b', excess), check('c', MAX_TRANSACTION_BYTES)]],
])('items are accepted at a limit, and refused beyond it with "%s"', (message, createItems) => {
  expect(checkItems(createItems(0), START_MS, DEFAULT_LIMITS)).toBeUndefined();
  expect(checkItems(createItems(1), START_MS, DEFAULT_LIMITS)?.message).toContain(message);
});

const DECISION_KEY = decisionKey(KEY, versionAt(0), /* keyGroups */ false);
const APPLIED: Decision = { kind: 'applied', version: versionAt(5), keys: [KEY] };
/** The result of a prepare phase that has found no decision. */
const PREPARED = {
  record: undefined,
  horizon: ZERO_VERSION,
  ballot: versionAt(20),
  nowMs: 0,
  maxAcceptedWallMs: 0,
};

test('a key counts as a decision key only if both its prefix and its length match', () => {
  const keys = [DECISION_KEY, DECISION_KEY.subarray(0, -1), new Uint8Array(DECISION_KEY.length)];
  expect(keys.map(isDecisionKey)).toEqual([true, false, false]);
});

test.each<Decision>([
  APPLIED,
  { kind: 'aborted', isLost: true },
  { kind: 'aborted', isLost: false },
])('a stored decision of the kind $kind outlasts any later proposal', (first) => {
  const record = proposeDecision(DECISION_KEY, { kind: 'decide', proposed: first }, PREPARED);
  expect(decodeDecision(DECISION_KEY, record)).toEqual(first);
  for (const proposed of [APPLIED, ABORTED]) {
    const later = proposeDecision(
      DECISION_KEY,
      { kind: 'decide', proposed },
      { ...PREPARED, record },
    );
    expect(decodeDecision(DECISION_KEY, later)).toEqual(first);
  }
});

test('a forgotten decision becomes an abort for a round that knows that the horizon predates the transaction', () => {
  // The transaction's id is at time 0, so this horizon has passed it, and the decision is
  // `forgotten`.
  const horizon = versionAt(10);
  const step = { kind: 'decide', proposed: APPLIED } as const;
  const record = proposeDecision(DECISION_KEY, step, { ...PREPARED, horizon });
  const decide = (earlierHorizon?: typeof horizon) =>
    decodeDecision(
      DECISION_KEY,
      proposeDecision(DECISION_KEY, { ...step, earlierHorizon }, { ...PREPARED, record }),
    );
  expect([decide(), decide(horizon)]).toMatchObject([{ kind: 'forgotten', horizon }, ABORTED]);
});

test('the record that a read leaves under a decision key is not a decision', () => {
  const record = recordAt('', '', 0, {
    tombstone: true,
    dedupTable: encodeDedupTable(ZERO_VERSION),
  });
  expect(decodeDecision(DECISION_KEY, record)).toBeUndefined();
});

// Checks that this release can finish a transaction that an earlier release left halfway. The hex
// strings are a key's record with an intent, and the decision of that intent's transaction.

import { expect, test } from 'vitest';
import {
  decodeDecision,
  decisionKey,
  type Decision,
} from '../../src/core/transactions/decision.js';
import {
  deriveOutcome,
  decodeIntent,
  resolveIntent,
  type Intent,
} from '../../src/core/transactions/intents/intent.js';

// A node may be stopped for an upgrade in the middle of a commit. These are the records that folder
// format 5 has at that point, so they must never be changed.
//
// The key `a` got the value `old` at time 5. A transaction that started at 9, and has its id at 10,
// puts `new` with a TTL of 1,000 ms. It placed its intent at 20, and committed at 30.
const WITH_INTENT = hex(
  '560f5dcfea39f62c240000000000140000000000010000000200000000000500000000000100000002000000',
  '6000000024ff71756f726174652f74782f00000000000a00000000000100000002550d745600000090000000',
  '0800000001000000020000001000000000001400000000000100000002000000060000000000090000000a02',
  '0000000003e86e65776f6c64',
);
const DECISION = hex(
  '80b3a4a9715393140800000000000a0000000000010000000200210000000000010000000000010000000201',
  '011200000128000000000001000000020000000161',
);

function hex(...lines: string[]): Buffer {
  return Buffer.from(lines.join(''), 'hex');
}

const at = (wallMs: number) => ({ wallMs, logical: 0, writerHi: 1, writerLo: 2 });

test('an intent in folder format 5 leads to its decision, and yields the new value on a commit, and the old value on an abort', () => {
  const intent = decodeIntent(WITH_INTENT) as Intent;
  expect(intent).toMatchObject({
    placedAt: at(20),
    startedWallMs: 9,
    decisionKey: Buffer.from(decisionKey(Buffer.from('a'), at(10), /* keyGroups */ false)),
  });
  const decision = decodeDecision(intent.decisionKey, DECISION) as Decision;
  expect(decision).toEqual({ kind: 'applied', version: at(30), keys: [Buffer.from('a')] });
  // `changed` is the version that users see. The TTL counts from the transaction's id.
  expect(resolveIntent(WITH_INTENT, deriveOutcome(intent.attempt, decision))).toMatchObject({
    value: Buffer.from('new'),
    changed: at(30),
    expiresAtMs: 1_010,
  });
  expect(resolveIntent(WITH_INTENT, { kind: 'aborted' })).toMatchObject({
    value: Buffer.from('old'),
    changed: at(5),
  });
});

// Tests how a stage is encoded, and how its records are built. For each key, a stage has the
// `record` after the commit, the header of the record that it replaces (`base`), and the `horizon`
// of the replica from which that was read. The last two are empty if there is none.

import { describe, expect, test } from 'vitest';
import { NO_BYTES, toHex } from '../../../src/core/bytes.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { decodeExpectation, encodeExpectation } from '../../../src/core/paxos/expectation.js';
import type { PreparedState, Proposal } from '../../../src/core/paxos/linear-decision.js';
import { hash32 } from '../../../src/core/records/hash.js';
import {
  encodeRecord,
  hasIntent,
  headerOf,
  isIntact,
  type RecordFields,
  versionOf,
} from '../../../src/core/records/record.js';
import { encodeVersion, type Version, ZERO_VERSION } from '../../../src/core/records/version.js';
import { decisionKey } from '../../../src/core/transactions/decision.js';
import { attemptOf, encodeIntent } from '../../../src/core/transactions/intents/intent.js';
import { decideWithIntents } from '../../../src/core/transactions/intents/proposals.js';
import {
  buildStagedRecord,
  decodeStage,
  encodeStage,
  type StagedWrite,
} from '../../../src/core/transactions/stages/stage-body.js';
import {
  type ItemWrite,
  MAX_TRANSACTION_KEYS,
  type TransactionItem,
} from '../../../src/core/transactions/transaction.js';
import { createStream } from '../../sim/world/seed.js';
import { compareBytesByContent } from '../../support/equal-bytes.js';

compareBytesByContent();

const KEY = Buffer.from('key');
/** Fewer bytes than any header or version has. */
const TOO_SHORT = Buffer.from('key');
const NOW_MS = 1_000_000;
const MAX_DRIFT_MS = 5_000;
/** The version at `ms` milliseconds from now. */
const at = (ms: number): Version => ({ wallMs: NOW_MS + ms, logical: 0, writerHi: 1, writerLo: 2 });
/** The transaction id. */
const ID = at(-10);
/** The version at which the transaction commits. */
const VERSION = at(0);
const DECISION_KEY = decisionKey(KEY, ID, /* keyGroups */ false);
/** What the coordinator knows of a key when it builds the record. By default, the key is absent. */
const STATE = {
  record: undefined,
  horizon: ZERO_VERSION,
  ballot: VERSION,
  nowMs: NOW_MS,
  maxAcceptedWallMs: NOW_MS + MAX_DRIFT_MS,
};

function recordOf(fields: Partial<RecordFields> = {}): Uint8Array {
  return encodeRecord(KEY, { version: VERSION, tombstone: false, value: KEY, ...fields });
}

function encode(writes: StagedWrite[]): Uint8Array {
  return encodeStage(DECISION_KEY, VERSION, { coordinatorId: 'n1', writes });
}

describe('the encoding of a stage', () => {
  const write: StagedWrite = { key: KEY, base: NO_BYTES, horizon: NO_BYTES, record: recordOf() };
  const writeWithBase = {
    ...write,
    base: headerOf(recordOf({ version: ID })),
    horizon: encodeVersion(ID),
  };

  test.each([1, 2, MAX_TRANSACTION_KEYS])(
    'preserves %i writes, and has a valid checksum',
    (length) => {
      const writes = Array.from({ length }, (_, i) => (i % 2 ? writeWithBase : write));
      const stage = encode(writes);
      expect(decodeStage(stage)).toEqual({ coordinatorId: 'n1', writes });
      expect([versionOf(stage), isIntact(hash32(DECISION_KEY), stage)]).toEqual([VERSION, true]);
    },
  );

  test('stays the same, because it is stored on disk', () => {
    expect(toHex(encode([writeWithBase]))).toMatchInlineSnapshot(
      `"a642905e1c60b05c000000000f424000000000000100000002000000026e31000000036b65790000001949357ea5a7c29e90000000000f423600000000000100000002000000100000000f4236000000000001000000020000001c88320e41f9c0483b000000000f4240000000000001000000026b6579"`,
    );
  });

  test.each([
    ['a short base', [{ ...write, base: TOO_SHORT }]],
    ['a short horizon', [{ ...write, horizon: TOO_SHORT }]],
    ['a short record', [{ ...write, record: TOO_SHORT }]],
    ['a record of another version', [{ ...write, record: recordOf({ version: ID }) }]],
    ['too many writes', Array.from({ length: MAX_TRANSACTION_KEYS + 1 }, () => write)],
  ])('is malformed with %s', (_, writes) => {
    expect(decodeStage(encode(writes))).toBeUndefined();
  });

  test('is malformed if it ends inside a write', () => {
    const stage = encode([writeWithBase]);
    for (let end = encode([]).length + 1; end < stage.length; end++)
      expect(decodeStage(stage.subarray(0, end))).toBeUndefined();
  });
});

/** Returns the record that a commit through intents leaves, or undefined if the check fails. */
function placeAndResolve(item: TransactionItem, state: PreparedState): Uint8Array | undefined {
  // Both steps run as Paxos reads that also write. The first checks the key and places the intent,
  // at a ballot just below the commit's version. The second replaces it by the value.
  const request = { key: KEY, id: ID, change: { kind: 'read' } } as const;
  const intent = {
    decisionKey: DECISION_KEY,
    attempt: attemptOf(VERSION),
    startedWallMs: 0,
    write: item.write,
  };
  const place = { kind: 'place', intent, expect: decodeExpectation(item.expect) } as const;
  const { record } = decideWithIntents(
    request,
    { ...state, ballot: at(-1) },
    place,
    /* resolved */ undefined,
  ) as Proposal;
  if (!hasIntent(record)) return undefined;
  const resolved = new Map([[intent.attempt, { kind: 'committed', version: VERSION } as const]]);
  return (
    decideWithIntents(request, { ...state, record }, { kind: 'resolve' }, resolved) as Proposal
  ).record;
}

describe('a staged record', () => {
  test('equals the record that a commit through intents leaves, for random records, checks and writes', () => {
    const stream = createStream(/* seed */ 1, 'staged records');
    const values = [NO_BYTES, KEY, Buffer.from('other')];
    const expiries = [undefined, NOW_MS - 1, NOW_MS, NOW_MS + 1];
    // Only the order of these times matters. From the oldest: the floor of the deduplication table,
    // the version that users see (`changed`), a record below the horizon, the horizon, a record
    // above it, the transaction id, and a record that is newer than the id.
    const [changed, horizon] = [at(-90_000), at(-70_000)];
    const earlierRequest = { id: changed, result: 1, version: changed };
    const table = encodeDedupTable(/* floor */ at(-95_000), [earlierRequest]);
    const cases = 3_000;
    let passedChecks = 0;
    for (let i = 0; i < cases; i++) {
      const version = stream.pick([at(-80_000), at(-60_000), at(-5)]);
      const stored = recordOf({
        version,
        ...(stream.chance(0.3)
          ? { tombstone: true, value: NO_BYTES }
          : { value: stream.pick(values), expiresAtMs: stream.pick(expiries) }),
        ...stream.pick([
          {},
          { dedupTable: table },
          // Only the old records get a ballot lease, which has long ended.
          { dedupTable: table, changed, leased: version.wallMs < ID.wallMs },
        ]),
      });
      const state = {
        ...STATE,
        record: stream.chance(0.2) ? undefined : stored,
        horizon: stream.pick([ZERO_VERSION, horizon]),
      };
      const item = {
        key: KEY,
        expect: stream.pick([
          NO_BYTES,
          encodeExpectation({ kind: 'absent' }),
          encodeExpectation({ kind: 'value', value: stream.pick(values) }),
          encodeExpectation({ kind: 'version', version: stream.pick([version, changed, horizon]) }),
        ]),
        write: stream.pick<ItemWrite | undefined>([
          undefined,
          { kind: 'delete' },
          { kind: 'put', value: stream.pick(values), expiresAtMs: stream.pick(expiries) },
          // The id is 10 ms old, so these expire just before, at, or just after now.
          { kind: 'put', value: stream.pick(values), ttlMs: 9 + stream.below(3) },
        ]),
      };
      const staged = buildStagedRecord(item, ID, state);
      expect(staged, `case ${i}`).toEqual(placeAndResolve(item, state));
      if (staged !== undefined) passedChecks++;
    }
    // Both passing and failing checks must be common.
    expect(Math.min(passedChecks, cases - passedChecks)).toBeGreaterThan(cases / 3);
  });

  // The fields of a record that a Paxos round has just written.
  const recent = { version: at(-1), dedupTable: encodeDedupTable(ZERO_VERSION, []) };
  const intent = {
    decisionKey: DECISION_KEY,
    attempt: attemptOf(ID),
    startedWallMs: 0,
    write: undefined,
  };
  // The item has no check, so undefined means that the key cannot be staged.
  test.each([
    ['an intent', { record: recordOf({ ...recent, intent: encodeIntent(intent, ID) }) }],
    ['a ballot lease', { record: recordOf({ ...recent, leased: true }) }],
    ['a version from the future', { ballot: at(MAX_DRIFT_MS + 1) }],
    ['a horizon from the future', { horizon: at(3_600_000) }],
  ])('is not built for a key with %s', (_, state) => {
    const item = { key: KEY, expect: NO_BYTES, write: undefined };
    expect(buildStagedRecord(item, ID, { ...STATE, ...state })).toBeUndefined();
  });
});

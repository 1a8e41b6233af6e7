// Runs the randomized checks of laws.ts and model.ts. Some tests plant a defect by rewriting the
// SDK's calls, to show that the checks can fail.
//
// Each check runs clients against a simulated cluster with faults, and returns the violations.
// `checkTrimmedAppends` checks `positions-unique`: no position is acknowledged twice.
// `checkConsumers` checks `applied-once`: each event is applied once and in order. `checkModel` adds
// deletions, snapshots and reads, and their laws. The option `send` intercepts each call of the
// clients.

import { expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { decodeRecord, encodeRecord, versionOf } from '../../../src/core/records/record.js';
import {
  decodeTransaction,
  encodeTransaction,
  type TransactionItem,
} from '../../../src/core/transactions/transaction.js';
import { callLike } from '../../sim/defects/wrap.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { upTo } from '../../support/shared-store.js';
import { checkConsumers, checkTrimmedAppends, type StreamRun } from './laws.js';
import { writesKey } from './helpers.js';
import { checkModel, type ModelRun } from './model.js';

/** One seed for every ten of the main simulation. */
const SEEDS = upTo(Math.ceil(Number(process.env['SIM_SEEDS'] ?? 100) / 10)).map((n) => n + 1);

test.each(SEEDS)(
  'despite faults and trims, no position is acknowledged twice (seed %i)',
  async (seed) => {
    expect(await checkTrimmedAppends({ seed })).toEqual([]);
  },
);

test.each(SEEDS)(
  'despite faults, each event is applied once and in order (seed %i)',
  async (seed) => {
    expect(await checkConsumers({ seed })).toEqual([]);
  },
);

test.each(SEEDS)(
  'despite faults, all calls on one stream obey its laws (seed %i)',
  async (seed) => {
    expect(await checkModel({ seed })).toEqual([]);
  },
);

/**
 * A trim replaces a stream commit with an expiring placeholder, which keeps a delayed append from
 * taking its position. This sends a delete instead.
 */
const deleteInsteadOfPlaceholder: StreamRun['send'] = (call, link) => {
  const fields = call.kind === 'put' ? decodeRecord(call.record) : undefined;
  if (fields?.expiresAtMs === undefined) return link.send(call);
  const tombstone = { version: fields.version, tombstone: true, value: NO_BYTES };
  link.send(callLike(call, { record: encodeRecord(call.key, tombstone) }));
};

test('with the planted defect that a trim leaves no placeholders, the check positions-unique fails', async () => {
  letDefectPassAssertions();
  expect(await checkTrimmedAppends({ seed: 1, send: deleteInsteadOfPlaceholder })).not.toEqual([]);
});

/** Changes the items whose key contains `text`, in each transaction for which `isChosen` holds. */
function changeItems(
  text: string,
  change: Partial<TransactionItem>,
  isChosen: (sent: string) => boolean = () => true,
): NonNullable<StreamRun['send']> {
  return (call, link) => {
    const body = call.kind === 'commit' ? decodeTransaction(call.key, call.record) : undefined;
    if (body === undefined || !isChosen(Buffer.from(call.record).toString()))
      return link.send(call);
    const items = body.items.map((item) =>
      Buffer.from(item.key).includes(text) ? { ...item, ...change } : item,
    );
    const record = encodeTransaction(versionOf(call.record), { ...body, items });
    link.send(callLike(call, { record }));
  };
}

const UNCHECKED = { expect: NO_BYTES };
const skipCheckpointCheck = changeItems('#consumer/', UNCHECKED);

test('with the planted defect that commits ignore the checkpoint, the check applied-once fails', async () => {
  letDefectPassAssertions();
  expect(await checkConsumers({ seed: 1, send: skipCheckpointCheck })).not.toEqual([]);
});

/** Gives all stream commits the same life id, so that a recreated stream looks like the old one. */
const reuseLife: StreamRun['send'] = (call, link) => {
  const fields = call.kind === 'put' && writesKey(call, '#at/') && decodeRecord(call.record);
  if (!fields) return link.send(call);
  const text = Buffer.from(fields.value).toString();
  const value = Buffer.from(text.replace(/"life":"\w+"/, '"life":"same"'));
  link.send(callLike(call, { record: encodeRecord(call.key, { ...fields, value }) }));
};

test('with the planted defect that a new stream reuses the old life id, the check applied-once fails', async () => {
  letDefectPassAssertions();
  expect(await checkConsumers({ seed: 1, send: reuseLife })).not.toEqual([]);
});

const isDeletion = (sent: string) => sent.includes('"deleted":true');

const dropAppends = changeItems('stream/s/#at/', { write: undefined }, (sent) => !isDeletion(sent));

/** Stores each checkpoint without its count of marks. */
const forgetMarks: StreamRun['send'] = (call, link) => {
  const fields = call.kind === 'put' && writesKey(call, '#consumer/') && decodeRecord(call.record);
  if (!fields) return link.send(call);
  const value = Buffer.from(Buffer.from(fields.value).toString().replace('"deletions"', '"other"'));
  link.send(callLike(call, { record: encodeRecord(call.key, { ...fields, value }) }));
};

test.each<[string, string, Omit<ModelRun, 'seed'>]>([
  [
    'a deletion takes no position',
    'positions-unique',
    { remove: (kv) => kv.deletePrefix('stream/s/#') },
  ],
  [
    'a mark overwrites an append',
    'positions-unique',
    { send: changeItems('#at/', UNCHECKED, isDeletion) },
  ],
  [
    'a deletion keeps the snapshot',
    'deletions-final',
    { send: changeItems('#snapshot/', { write: undefined }, isDeletion) },
  ],
  [
    'a snapshot ignores the trim point',
    'deletions-final',
    { save: (kv, snapshot) => kv.put('stream/s/#snapshot/last', JSON.stringify(snapshot)) },
  ],
  ['a transaction omits its events', 'appends-kept', { send: dropAppends }],
  ['a checkpoint forgets its marks', 'applied-once', { send: forgetMarks }],
])('with the planted defect that %s, the check %s of the model fails', async (_, law, defect) => {
  letDefectPassAssertions();
  const violations = await checkModel({ seed: 1, ...defect });
  expect(violations.map((violation) => violation.law)).toContain(law);
});

// Runs the randomized checks of laws.ts. Three tests plant a defect by rewriting the SDK's calls,
// to show that the checks can fail.
//
// Each check runs clients against a simulated cluster with faults, and returns the violations.
// `checkTrimmedAppends` checks `positions-unique`: no position is acknowledged twice.
// `checkConsumers` checks `applied-once`: each event is applied once and in order. The option
// `send` intercepts each call of the clients.

import { expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { decodeRecord, encodeRecord, versionOf } from '../../../src/core/records/record.js';
import {
  decodeTransaction,
  encodeTransaction,
} from '../../../src/core/transactions/transaction.js';
import { callLike } from '../../sim/defects/wrap.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { upTo } from '../../support/shared-store.js';
import { checkConsumers, checkTrimmedAppends, type StreamRun } from './laws.js';
import { writesKey } from './helpers.js';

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

/** Removes the check of the consumer's checkpoint from each transaction. */
const skipCheckpointCheck: StreamRun['send'] = (call, link) => {
  const body = call.kind === 'commit' ? decodeTransaction(call.key, call.record) : undefined;
  if (body === undefined) return link.send(call);
  const items = body.items.map((item) =>
    Buffer.from(item.key).includes('#consumer/') ? { ...item, expect: NO_BYTES } : item,
  );
  const record = encodeTransaction(versionOf(call.record), { ...body, items });
  link.send(callLike(call, { record }));
};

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

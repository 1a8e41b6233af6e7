// The routes that change or read several keys at one moment.

import { Readable } from 'node:stream';
import * as v from 'valibot';
import { connectionOf } from '../../../../src/client/connect-through.js';
import { perConnection } from '../../../../src/client/connection/connection.js';
import { viewOf } from '../../../../src/client/keys/view.js';
import { invalidArgument, messageOf } from '../../../../src/core/errors.js';
import { Window, type WindowTicket } from '../../../../src/core/load/window.js';
import {
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
} from '../../../../src/core/transactions/transaction.js';
import type { Kv } from '../../../../src/index.js';
import { UnreadableInputError } from '../../../input/unreadable-input-error.js';
import { entryView } from '../../../output/entry-view.js';
import { CommandFailure } from '../../../output/failure.js';
import {
  committedView,
  JsonTransaction,
  readTransactionLines,
} from '../../coordination/transaction-json.js';
import { findMarker, type FailedCommit } from '../idempotency.js';
import { HttpError } from '../problem.js';
import { defineRoute, validate, type HttpRoute } from '../route.js';
import {
  ADDED_JOB,
  APPENDED,
  BYTES,
  ENTRY,
  IDEMPOTENCY_KEY,
  JSON_INTEGER,
  OPERATION,
} from '../schemas.js';
import { conditionError, wrongLengthError } from './shared.js';

/** Leaves room for base64 and JSON escapes. */
const MAX_BODY_BYTES = 4 * MAX_TRANSACTION_BYTES;
/** Bounds the keys that snapshots are reading, because the sizes of their values are not known yet. */
const getSnapshotWindow = perConnection(
  () => new Window({ calls: Infinity, bytes: 2 * MAX_TRANSACTION_KEYS }),
);
const OPERATIONS = v.array(OPERATION);

export const TRANSACTION_ROUTES: readonly HttpRoute[] = [
  defineRoute({
    id: 'commitTransaction',
    method: 'POST',
    path: '/v1/transactions',
    summary:
      'Check and change up to 32 keys atomically. A check takes one of value, version and absent. An add takes queue and data, and an append stream and events.',
    parameters: { 'idempotency-key': IDEMPOTENCY_KEY },
    body: OPERATIONS,
    response: v.object({
      committed: v.boolean(),
      version: v.string(),
      requestId: v.string(),
      written: JSON_INTEGER,
      deleted: JSON_INTEGER,
      jobs: v.optional(v.array(ADDED_JOB)),
      appends: v.optional(v.array(APPENDED)),
    }),
    statuses: { 409: 'LOST: a check failed, or a stream has another length than expected.' },
    async handle(kv, parameters, exchange) {
      const body = await exchange.readBody(MAX_BODY_BYTES);
      const parsed = await parseTransaction(kv, body);
      const { transaction, valueBytes } = parsed;
      if (valueBytes > MAX_TRANSACTION_BYTES)
        throw new HttpError(
          'TOO_LARGE',
          `body: has ${valueBytes} bytes of values, the limit is ${MAX_TRANSACTION_BYTES}`,
        );
      const toError = (failure: FailedCommit): HttpError => {
        const conflict = parsed.findWrongLength();
        return conflict
          ? wrongLengthError(conflict.stream, conflict.length)
          : conditionError(409, failure.key, failure);
      };
      const marker = findMarker(kv, parameters, exchange, body);
      if (marker !== undefined) {
        const { result, version } = await marker.commit(transaction, () => parsed.effects, toError);
        return committedView({ version, requestId: marker.id }, result);
      }
      const outcome = await transaction.commit();
      if (!outcome.committed) throw toError(outcome);
      return committedView(outcome, parsed.effects);
    },
  }),
  defineRoute({
    id: 'readSnapshot',
    method: 'GET',
    path: '/v1/snapshot',
    summary:
      'Read up to 32 keys as they were at one moment. The entries are in the order of the keys, without the absent ones.',
    parameters: { key: v.array(BYTES) },
    response: v.object({ entries: v.array(ENTRY) }),
    statuses: { 413: 'TOO_LARGE: the values have more than 4 MiB.' },
    async handle(kv, { key: keys }, exchange) {
      const found = await takeTurn(exchange.client.kv, keys.length, () => kv.snapshot(keys));
      const entries = found.filter((entry) => entry !== undefined);
      const bytes = entries.reduce((sum, { value }) => sum + value.length, 0);
      if (bytes > MAX_BODY_BYTES)
        throw new HttpError(
          'TOO_LARGE',
          `the values have ${bytes} bytes, the limit is ${MAX_BODY_BYTES}`,
          {
            advice: 'Read fewer keys at once.',
          },
        );
      exchange.reserve(bytes);
      return { entries: entries.map(entryView) };
    },
  }),
];

/** Runs `read` when the identity's other snapshots leave room for its keys. */
async function takeTurn<T>(
  kv: Kv<Uint8Array>,
  keyCount: number,
  read: () => Promise<T>,
): Promise<T> {
  const connection = connectionOf(kv);
  const window = getSnapshotWindow(connection);
  const arrivedMs = connection.nowMs();
  let onDecided!: () => void;
  const decided = new Promise<void>((resolve) => (onDecided = resolve));
  const ticket: WindowTicket = {
    state: 'outside',
    bytes: keyCount,
    arrivedMs,
    deadlineMs: arrivedMs + viewOf(kv).profile.read.timeoutMs,
    start: onDecided,
    refuse: onDecided,
  };
  window.enter(ticket, arrivedMs);
  try {
    await decided;
    if (ticket.state === 'running') return await read();
    throw new HttpError('OVERLOADED', 'too many snapshots of this identity are waiting');
  } finally {
    window.leave(ticket, connection.nowMs());
  }
}

/** Parses the body as `kvctl transact` parses its input. */
async function parseTransaction(kv: Kv<Uint8Array>, body: Buffer): Promise<JsonTransaction> {
  try {
    const lines = await readTransactionLines({ chunks: Readable.from(splitIntoChunks(body)) });
    validate(
      OPERATIONS,
      lines.map((line) => 'value' in line && line.value),
      'body.',
    );
    return new JsonTransaction(kv, lines);
  } catch (error) {
    const isInputError = error instanceof CommandFailure || error instanceof UnreadableInputError;
    throw isInputError ? invalidArgument('body', messageOf(error)) : error;
  }
}

/** The parser handles a whole chunk at once. Small chunks let it reject a bad body early. */
function* splitIntoChunks(body: Buffer): Generator<Buffer> {
  const size = 16 * 1024;
  for (let start = 0; start < body.length; start += size) yield body.subarray(start, start + size);
}

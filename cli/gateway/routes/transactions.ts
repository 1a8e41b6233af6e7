// The route that commits a transaction.

import { Readable } from 'node:stream';
import * as v from 'valibot';
import { invalidArgument, messageOf } from '../../../src/core/errors.js';
import { MAX_TRANSACTION_BYTES } from '../../../src/core/transactions/transaction.js';
import type { Kv } from '../../../src/index.js';
import { UnreadableInputError } from '../../input/unreadable-input-error.js';
import { CommandFailure } from '../../output/failure.js';
import {
  committedView,
  JsonTransaction,
  readTransactionLines,
} from '../../operations/transaction-json.js';
import { markerOf, type FailedCommit } from '../idempotency.js';
import { HttpError } from '../problem.js';
import { defineRoute, validate, type HttpRoute } from '../route.js';
import { ADDED_JOB, APPENDED, IDEMPOTENCY_KEY, JSON_INTEGER, OPERATION } from '../schemas.js';
import { conditionError, wrongLengthError } from './shared.js';

/** Leaves room for base64 and JSON escapes. */
const MAX_BODY_BYTES = 4 * MAX_TRANSACTION_BYTES;
const OPERATIONS = v.array(OPERATION);

export const TRANSACTION_ROUTE: HttpRoute = defineRoute({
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
  async handle(kv, parameters, call) {
    const body = await call.readBody(MAX_BODY_BYTES);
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
    // With an Idempotency-Key, the transaction also writes a marker key, which stores the result
    // for any repeat of the request.
    const marker = markerOf(kv, parameters, call, body);
    if (marker !== undefined) {
      const { result, version } = await marker.commit(transaction, () => parsed.effects, toError);
      return committedView({ version, requestId: marker.id }, result);
    }
    const outcome = await transaction.commit();
    if (!outcome.committed) throw toError(outcome);
    return committedView(outcome, parsed.effects);
  },
});

/** Parses the body as `kvctl transact` parses its input. */
async function parseTransaction(kv: Kv<Uint8Array>, body: Buffer): Promise<JsonTransaction> {
  try {
    const lines = await readTransactionLines({ chunks: Readable.from(splitIntoChunks(body)) });
    // The lines must also match the schema that the OpenAPI description publishes.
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

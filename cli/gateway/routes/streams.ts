// The routes that append to an event stream and read it.

import * as v from 'valibot';
import { viewOf } from '../../../src/client/internal.js';
import { invalidArgument } from '../../../src/core/errors.js';
import { MAX_PAGE_BYTES } from '../../../src/core/limits.js';
import { StreamReplacedError, StreamTrimmedError, type StreamEvent } from '../../../src/index.js';
import { inNamespace } from '../../options/connection.js';
import { appendEvents } from '../../operations/transaction-json.js';
import { markerOf } from '../idempotency.js';
import { HttpError } from '../problem.js';
import { defineRoute, type HttpRoute } from '../route.js';
import {
  APPENDED,
  FLAG,
  IDEMPOTENCY_KEY,
  JSON_INTEGER,
  NAME_PARAMETERS,
  PAGE_LIMIT,
  POSITION,
  TEXT,
} from '../schemas.js';
import { parseJsonBody, wrongLengthError } from './shared.js';

export const STREAM_ROUTES: readonly HttpRoute[] = [
  defineRoute({
    id: 'appendToStream',
    method: 'POST',
    path: '/v1/streams/{name}',
    summary: "Append an array of events atomically, and return the stream's new length.",
    parameters: {
      ...NAME_PARAMETERS,
      expected: v.optional(POSITION),
      'idempotency-key': IDEMPOTENCY_KEY,
    },
    body: v.array(v.unknown()),
    response: APPENDED,
    statuses: { 409: 'LOST: the stream has another length than expected. It is in length.' },
    async handle(kv, parameters, call) {
      const { name, namespace, expected } = parameters;
      const body = await call.readBody(viewOf(kv).connection.limits.maxValueBytes);
      const events = parseJsonBody(body);
      if (!Array.isArray(events)) throw invalidArgument('body', 'must be a JSON array of events');
      const stream = inNamespace(kv, namespace).stream(name);
      // With an Idempotency-Key, the append commits together with a marker key, which stores the
      // result for any repeat of the request.
      const marker = markerOf(kv, parameters, call, body);
      if (marker === undefined) {
        const { appended, length } = await stream.append(events, { expected });
        if (appended) return { length };
        throw wrongLengthError(name, length);
      }
      const transaction = kv.transaction();
      const getAppended = appendEvents(transaction, stream, events, expected);
      // The callbacks give the result of a commit, and the error for a failed condition.
      const { result } = await marker.commit(
        transaction,
        () => ({ length: getAppended().length }),
        () => wrongLengthError(name, getAppended().length),
      );
      return result;
    },
  }),
  defineRoute({
    id: 'readStream',
    method: 'GET',
    path: '/v1/streams/{name}',
    summary: 'Read a page of events. If next is set, there are more: pass cursor to get them.',
    parameters: {
      ...NAME_PARAMETERS,
      from: v.optional(POSITION),
      cursor: v.optional(TEXT),
      limit: PAGE_LIMIT,
      reverse: v.optional(FLAG, 'false'),
    },
    response: v.object({
      events: v.array(v.object({ position: JSON_INTEGER, event: v.unknown() })),
      next: v.optional(JSON_INTEGER),
      cursor: v.optional(v.string()),
    }),
    statuses: {
      410: 'TRIMMED: the event at from was trimmed. The first position is in oldest. REPLACED: the stream was deleted since the cursor or position.',
    },
    async handle(kv, { name, namespace, from, cursor, limit, reverse }, call) {
      const stream = inNamespace(kv, namespace).stream(name);
      const events: StreamEvent<unknown>[] = [];
      let bytes = 0;
      // An empty page returns the request's own cursor, or a polling client would start over.
      let last = cursor;
      try {
        // One extra event shows whether there is another page.
        for await (const next of stream.read({ from, cursor, reverse, limit: limit + 1 })) {
          bytes += Buffer.byteLength(JSON.stringify(next.event));
          if (events.length === limit || (events.length > 0 && bytes > MAX_PAGE_BYTES))
            return { events, next: next.position, cursor: last };
          // Throws if the gateway is buffering too many bytes.
          call.reserve(bytes);
          events.push({ position: next.position, event: next.event });
          last = next.cursor;
        }
      } catch (error) {
        if (error instanceof StreamReplacedError && (cursor ?? from) !== undefined)
          throw new HttpError('REPLACED', error.message);
        if (!(error instanceof StreamTrimmedError)) throw error;
        throw new HttpError('TRIMMED', error.message, { oldest: error.oldest });
      }
      return { events, cursor: last };
    },
  }),
];

// The routes for counters, locks and jobs. They use the same keys as SDK clients do.

import * as v from 'valibot';
import { isTransient } from '../../../src/client/api/failures.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import { viewOf } from '../../../src/client/keys/view.js';
import { LeaseHeldError } from '../../../src/client/patterns/locks/acquire-lease.js';
import { MAX_LEASE_MS, MIN_LEASE_MS, Leases } from '../../../src/client/patterns/locks/lock.js';
import { BOOKKEEPING_BYTES } from '../../../src/client/patterns/queues/job-record.js';
import { invalidArgument, KvError, messageOf } from '../../../src/core/errors.js';
import { MAX_TIMEOUT_MS, MAX_TTL_MS } from '../../../src/core/limits.js';
import { parseVersion } from '../../../src/core/records/version.js';
import type { Kv } from '../../../src/index.js';
import { HttpError } from './problem.js';
import { defineRoute, type HttpRoute } from './route.js';
import { BYTES, duration, integer, JSON_INTEGER, LOCK, parameter, TEXT, TTL } from './schemas.js';

const { MIN_SAFE_INTEGER, MAX_SAFE_INTEGER } = Number;
const NAME_PARAMETERS = { name: TEXT, namespace: v.optional(TEXT) };
const HOLDER_PARAMETERS = {
  ...NAME_PARAMETERS,
  token: parameter("the lock's fencing token", (text) => parseVersion(text) && text),
};

export const COORDINATION_ROUTES: readonly HttpRoute[] = [
  defineRoute({
    id: 'addToCounter',
    method: 'POST',
    path: '/v1/counters/{key}',
    summary:
      'Add to a counter, and return its new value. The ttl applies only if the counter has no expiry yet.',
    parameters: {
      key: BYTES,
      delta: v.optional(integer(MIN_SAFE_INTEGER, MAX_SAFE_INTEGER), '1'),
      ttl: v.optional(TTL),
    },
    response: v.object({ value: JSON_INTEGER }),
    handle: async (kv, { key, delta, ttl }) => ({
      value: await kv.counter(key).add(delta, { ttlMs: ttl }),
    }),
  }),
  defineRoute({
    id: 'acquireLock',
    method: 'POST',
    path: '/v1/locks/{name}',
    summary:
      'Acquire a lock, or fail with 409. You hold it for validForMs, counted from when you sent the request. After a wait, renew it at once.',
    parameters: {
      ...NAME_PARAMETERS,
      ttl: v.optional(duration(MIN_LEASE_MS, MAX_LEASE_MS), '10s'),
      wait: v.optional(duration(0, MAX_TIMEOUT_MS), '0s'),
      as: v.optional(TEXT),
    },
    response: LOCK,
    async handle(kv, { name, namespace, ttl: ttlMs, wait: waitMs, as }, exchange) {
      const signal = waitMs > 0 ? exchange.admitAsLong() : undefined;
      try {
        return await getLeases(kv, namespace).acquireRemote(name, { ttlMs, waitMs, as, signal });
      } catch (error) {
        throw toAcquireError(error);
      }
    },
  }),
  defineRoute({
    id: 'renewLock',
    method: 'PUT',
    path: '/v1/locks/{name}',
    summary: 'Renew a lock for its original ttl. Fails with 409 if the token no longer holds it.',
    parameters: HOLDER_PARAMETERS,
    response: LOCK,
    async handle(kv, { name, namespace, token }) {
      const lock = await getLeases(kv, namespace).renewRemote(name, token);
      if (lock !== undefined) return lock;
      const advice =
        'Stop the work that it protects. It was released, or it expired and was taken over.';
      throw new HttpError('LOST', `this token does not hold the lock ${name}`, { advice });
    },
  }),
  defineRoute({
    id: 'releaseLock',
    method: 'DELETE',
    path: '/v1/locks/{name}',
    summary: 'Release a lock. Has no effect if the token no longer holds it.',
    parameters: HOLDER_PARAMETERS,
    response: v.object({ released: v.boolean() }),
    handle: async (kv, { name, namespace, token }) => ({
      released: await getLeases(kv, namespace).releaseRemote(name, token),
    }),
  }),
  defineRoute({
    id: 'addJob',
    method: 'POST',
    path: '/v1/queues/{name}',
    summary:
      'Add a job whose data is the body. Has no effect while a job or dead letter has the same id.',
    parameters: {
      ...NAME_PARAMETERS,
      id: v.optional(TEXT),
      delay: v.optional(duration(0, MAX_TTL_MS), '0s'),
    },
    body: v.unknown(),
    response: v.object({
      id: v.string(),
      added: v.boolean(),
      state: v.picklist(['waiting', 'delayed', 'running', 'dead']),
    }),
    async handle(kv, { name, namespace, id, delay }, exchange) {
      const body = await exchange.readBody(
        connectionOf(kv).limits.maxValueBytes - BOOKKEEPING_BYTES,
      );
      return inNamespace(kv, namespace)
        .queue(name)
        .tryAdd(parseJobData(body), { id, delayMs: delay });
    },
  }),
];

function inNamespace(kv: Kv<Uint8Array>, namespace: string | undefined): Kv<Uint8Array> {
  return namespace ? kv.namespace(namespace) : kv;
}

function getLeases(kv: Kv<Uint8Array>, namespace: string | undefined): Leases {
  return new Leases(viewOf(inNamespace(kv, namespace)));
}

function toAcquireError(error: unknown): unknown {
  if (error instanceof LeaseHeldError) return new HttpError('HELD', error.message);
  if (!isTransient(error)) return error;
  // A wait is also canceled if its client disconnects, but then nobody reads the error.
  const { code, message, advice } =
    error.code === 'CANCELLED'
      ? new KvError('UNAVAILABLE', 'The gateway is shutting down.', { advice: 'Retry.' })
      : error;
  // An attempt may have taken the lock. The SDK tries to release it, but that can fail too.
  const detail = `${message} (Repeating this request is safe. If it took the lock, that expires after its ttl.)`;
  return new KvError(code, detail, { outcome: 'unknown', advice });
}

function parseJobData(body: Buffer): unknown {
  try {
    return JSON.parse(new TextDecoder('utf-8', { fatal: true }).decode(body), rejectLargeNumber);
  } catch (error) {
    throw error instanceof KvError
      ? error
      : invalidArgument('body', `must be JSON: ${messageOf(error)}`);
  }
}

/** Workers run in JavaScript, which would silently round a 64-bit id from another language. */
function rejectLargeNumber(name: string, value: unknown): unknown {
  if (typeof value !== 'number' || Math.abs(value) <= MAX_SAFE_INTEGER) return value;
  throw invalidArgument(
    'body',
    `the number at "${name}" is beyond ±${MAX_SAFE_INTEGER}, so workers could round it; send it as a string`,
  );
}

// The routes for locks. They use the same keys as SDK clients do. `as` is the name under which a
// holder appears to others, and `token` is the lock's fencing token. The HTTP client must renew its
// lock itself.
//
// `validForMs` must be true for whichever copy of a request gets the response. So a repeated
// acquisition or renewal never replays it, but renews the lock, or fails if that is lost.

import * as v from 'valibot';
import {
  isTransient,
  LeaseHeldError,
  Leases,
  MAX_LEASE_MS,
  MIN_LEASE_MS,
  viewOf,
} from '../../../src/client/internal.js';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../src/core/limits.js';
import { parseVersion } from '../../../src/core/records/version.js';
import type { Kv } from '../../../src/index.js';
import { formatIsoTime, writtenAt } from '../../output/entry-view.js';
import { inNamespace } from '../../options/connection.js';
import { markerOf } from '../idempotency.js';
import { HttpError } from '../problem.js';
import { defineRoute, type HttpRoute } from '../route.js';
import { duration, IDEMPOTENCY_KEY, LOCK, NAME_PARAMETERS, parameter, TEXT } from '../schemas.js';
import { eitherSignal } from './shared.js';

/** nginx's status for a request whose client has disconnected. Only the metrics see it. */
const CLIENT_CLOSED_REQUEST = 499;
const HOLDER_PARAMETERS = {
  ...NAME_PARAMETERS,
  token: parameter("the lock's fencing token", (text) => parseVersion(text) && text),
  'idempotency-key': IDEMPOTENCY_KEY,
};

export const LOCK_ROUTES: readonly HttpRoute[] = [
  defineRoute({
    id: 'getLock',
    method: 'GET',
    path: '/v1/locks/{name}',
    summary: 'See who holds a lock. That may change at any time, so it grants nothing.',
    parameters: NAME_PARAMETERS,
    response: v.object({
      held: v.boolean(),
      as: v.optional(v.string()),
      token: v.optional(v.string()),
      acquiredAt: v.optional(v.string()),
      expiresAt: v.optional(v.string()),
    }),
    async handle(kv, { name, namespace }) {
      const holder = await getLeases(kv, namespace).findHolder(name);
      if (holder === undefined) return { held: false };
      const { as, token, expiresAtMs } = holder;
      const version = parseVersion(token);
      // The token is the version of the write that acquired the lock, so it includes that time.
      const acquiredAt = version && writtenAt(version);
      return { held: true, as, token, acquiredAt, expiresAt: formatIsoTime(expiresAtMs) };
    },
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
      'idempotency-key': IDEMPOTENCY_KEY,
    },
    response: LOCK,
    statuses: {
      409: 'HELD: another client holds the lock. LOST: this is a repeat, and the lock that it took has ended.',
    },
    async handle(kv, parameters, call) {
      const { name, namespace, ttl: ttlMs, wait: waitMs, as } = parameters;
      const leases = getLeases(kv, namespace);
      // A wait has its own limit on requests in flight. The signal fires if the client disconnects,
      // the gateway shuts down, or the client loses its rights (with an HttpError as the reason).
      const signal = waitMs > 0 ? call.admitAsLong() : undefined;
      const take = (superseded?: AbortSignal) =>
        leases
          .acquireRemote(name, {
            ttlMs,
            waitMs,
            as,
            signal: signal && eitherSignal(signal, superseded),
          })
          .catch((error: unknown) => {
            if (signal?.aborted && call.outgoing.closed) {
              call.status = CLIENT_CLOSED_REQUEST;
              return undefined;
            }
            throw signal?.reason instanceof HttpError ? signal.reason : toAcquireError(error);
          });
      const marker = markerOf(kv, parameters, call);
      if (marker === undefined) return take();
      return marker.acquire({
        mayWait: waitMs > 0,
        take,
        handleOf: ({ token }) => token,
        giveBack: ({ token }) => leases.releaseRemote(name, token),
        resume: (token) => renew(leases, name, token),
      });
    },
  }),
  defineRoute({
    id: 'renewLock',
    keepsLease: true,
    method: 'PUT',
    path: '/v1/locks/{name}',
    summary: 'Renew a lock for its original ttl. Fails with 409 if the token no longer holds it.',
    parameters: HOLDER_PARAMETERS,
    response: LOCK,
    statuses: { 409: 'LOST: the token no longer holds the lock.' },
    async handle(kv, parameters, call) {
      const { name, namespace, token } = parameters;
      const leases = getLeases(kv, namespace);
      await markerOf(kv, parameters, call)?.settle(token);
      return renew(leases, name, token);
    },
  }),
  defineRoute({
    id: 'releaseLock',
    keepsLease: true,
    method: 'DELETE',
    path: '/v1/locks/{name}',
    summary: 'Release a lock. Has no effect if the token no longer holds it.',
    parameters: HOLDER_PARAMETERS,
    response: v.object({ released: v.boolean() }),
    async handle(kv, parameters, call) {
      const { name, namespace, token } = parameters;
      const leases = getLeases(kv, namespace);
      // The result is stored first, because a repeat cannot tell who has released the lock.
      const held = await markerOf(kv, parameters, call)?.settle(
        await leases.holdsRemote(name, token),
      );
      const released = await leases.releaseRemote(name, token);
      return { released: held ?? released };
    },
  }),
];

function getLeases(kv: Kv<Uint8Array>, namespace: string | undefined): Leases {
  return new Leases(viewOf(inNamespace(kv, namespace)));
}

async function renew(leases: Leases, name: string, token: string) {
  const lock = await leases.renewRemote(name, token);
  if (lock !== undefined) return lock;
  const advice =
    'Stop the work that it protects. It was released, or it expired and was taken over. To acquire it again with an Idempotency-Key, use a new one.';
  throw new HttpError('LOST', `this token does not hold the lock ${name}`, { advice });
}

function toAcquireError(error: unknown): unknown {
  if (error instanceof LeaseHeldError) return new HttpError('HELD', error.message);
  if (!isTransient(error)) return error;
  const { code, message, advice } =
    error.code === 'CANCELLED'
      ? new KvError('UNAVAILABLE', 'The gateway is shutting down.', { advice: 'Retry.' })
      : error;
  // An attempt may have taken the lock. The SDK tries to release it, but that can fail too.
  const detail = `${message} (Repeating this request is safe. If it took the lock, that expires after its ttl.)`;
  return new KvError(code, detail, { outcome: 'unknown', advice });
}

// The routes with which a worker runs jobs. It shares its queue with the SDK's workers.
//
// A worker claims a job for the time of a lease, and gets a *receipt*, which it passes back to
// extend or finish the job. A request with an Idempotency-Key commits together with a *marker*: a
// key that stores the result for any repeat of the request.

import * as v from 'valibot';
import {
  claimJob,
  decodeText,
  DEFAULT_BACKOFF_MS,
  DEFAULT_JOB_LEASE_MS,
  DEFAULT_RETRIES,
  formatReceipt,
  getQueueAdmin,
  MAX_BACKOFF_MS,
  MAX_JOB_LEASE_MS,
  MAX_WORKER_NAME_BYTES,
  MIN_JOB_LEASE_MS,
  parseReceipt,
  RemoteJob,
} from '../../../src/client/internal.js';
import { invalidArgument } from '../../../src/core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../src/core/limits.js';
import { errorView } from '../../output/failure.js';
import type { GatewayContext } from '../context.js';
import type { HttpCall } from '../http-call.js';
import { markerOf } from '../idempotency.js';
import { HttpError } from '../problem.js';
import { defineRoute, type HttpRoute } from '../route.js';
import {
  DELAY,
  duration,
  FLAG,
  IDEMPOTENCY_KEY,
  integer,
  JOB,
  JSON_INTEGER,
  NAME_PARAMETERS,
  parameter,
  TEXT,
} from '../schemas.js';
import { eitherSignal, getQueue } from './shared.js';

const LEASE = duration(MIN_JOB_LEASE_MS, MAX_JOB_LEASE_MS);
const WORKER = parameter(`UTF-8 text of 1 to ${MAX_WORKER_NAME_BYTES} bytes`, (input) =>
  input !== '' && input.length <= MAX_WORKER_NAME_BYTES
    ? decodeText(Buffer.from(input, 'latin1'))
    : undefined,
);
const RECEIPT_PARAMETERS = {
  ...NAME_PARAMETERS,
  receipt: parameter('the receipt of a claim', parseReceipt),
};
const STALE_RECEIPT_STATUS = { 409: 'LOST: the job has ended, or another worker has claimed it.' };

export const JOB_ROUTES: readonly HttpRoute[] = [
  defineRoute({
    id: 'claimJob',
    method: 'POST',
    path: '/v1/jobs/{name}',
    summary:
      'Claim a job for the time of the lease. It is retried after a backoff that doubles, and then becomes a dead letter. The running job shows the name in worker, by default the identity and address of the caller.',
    parameters: {
      ...NAME_PARAMETERS,
      lease: v.optional(LEASE, `${DEFAULT_JOB_LEASE_MS / 1_000}s`),
      wait: v.optional(duration(0, MAX_TIMEOUT_MS), '0s'),
      retries: v.optional(integer(0, 1_000_000), String(DEFAULT_RETRIES)),
      backoff: v.optional(duration(0, MAX_BACKOFF_MS), `${DEFAULT_BACKOFF_MS / 1_000}s`),
      worker: v.optional(WORKER),
      'idempotency-key': IDEMPOTENCY_KEY,
    },
    response: JOB,
    statuses: {
      204: 'No job became due within the wait.',
      409: 'LOST: this is a repeat, and the claim that it made has ended.',
    },
    async handle(kv, parameters, call) {
      const { lease: leaseMs, wait: waitMs, retries, backoff: backoffMs } = parameters;
      const worker = parameters.worker ?? describeCaller(call);
      // Counts the request among those that may wait. The signal ends the wait early.
      const signal = call.admitAsLong();
      // Concurrent claims share their reads of the queue. They use the client without this
      // request's trace, because a shared read must not appear in the trace of one claim.
      const keys = getQueueKeys(call.client.kv, parameters);
      const take = (superseded?: AbortSignal) =>
        claimJob(keys, {
          leaseMs,
          waitMs,
          retries,
          backoffMs,
          worker,
          signal: eitherSignal(signal, superseded),
          // Reserves memory for the response first, so that an overloaded gateway claims no job.
          reserve: (data) => call.reserve(Buffer.byteLength(JSON.stringify({ data }))),
          release: () => call.releaseBytes(),
          onError: createErrorLogger(call.context, keys.prefix),
        });
      const marker = markerOf(kv, parameters, call);
      const job = await (marker?.acquire({
        mayWait: waitMs > 0,
        take,
        handleOf: ({ receipt }) => formatReceipt(receipt),
        giveBack: ({ receipt }) => new RemoteJob(keys, receipt).finish({ delayMs: 0 }),
        async resume(text) {
          const receipt = parseReceipt(text);
          const claimed = receipt && (await new RemoteJob(keys, receipt).resume(leaseMs));
          if (claimed === undefined) throw staleReceiptError(parameters.name);
          return claimed;
        },
      }) ?? take());
      if (job === undefined) {
        // The wait has ended because the token lost its rights.
        if (signal.reason instanceof HttpError) throw signal.reason;
        call.status = 204;
        return undefined;
      }
      const { id, data, receipt } = job;
      return { id, data, attempt: receipt.attempt, receipt: formatReceipt(receipt) };
    },
  }),
  defineRoute({
    id: 'extendJob',
    keepsLease: true,
    method: 'PUT',
    path: '/v1/jobs/{name}',
    summary: 'Restart the lease of a job, by default with the duration that the claim had.',
    parameters: {
      ...RECEIPT_PARAMETERS,
      lease: v.optional(LEASE),
      'idempotency-key': IDEMPOTENCY_KEY,
    },
    response: v.object({ leaseMs: JSON_INTEGER }),
    statuses: STALE_RECEIPT_STATUS,
    async handle(kv, parameters, call) {
      const { receipt, lease: leaseMs = receipt.leaseMs } = parameters;
      const job = new RemoteJob(getQueueKeys(kv, parameters), receipt);
      const marker = markerOf(kv, parameters, call);
      const state = await (marker?.transact((tx) => job.renew(leaseMs, tx)) ?? job.renew(leaseMs));
      // `leaseMs` must be true for a repeat too.
      const isHeld = marker?.isReplayed ? await job.resume(leaseMs) : state;
      if (isHeld !== undefined) return { leaseMs };
      throw staleReceiptError(parameters.name);
    },
  }),
  defineRoute({
    id: 'finishJob',
    keepsLease: true,
    method: 'DELETE',
    path: '/v1/jobs/{name}',
    summary:
      'Complete a job. With error, the attempt fails: the job is retried after its backoff or the delay, or becomes a dead letter if it has no retries left or is unrecoverable. With only a delay, the job is postponed without using an attempt.',
    parameters: {
      ...RECEIPT_PARAMETERS,
      error: v.optional(TEXT),
      delay: v.optional(DELAY),
      unrecoverable: v.optional(FLAG),
      'idempotency-key': IDEMPOTENCY_KEY,
    },
    response: v.object({ state: v.picklist(['done', 'delayed', 'dead']) }),
    statuses: STALE_RECEIPT_STATUS,
    async handle(kv, parameters, call) {
      const { receipt, error, delay: delayMs, unrecoverable: isUnrecoverable } = parameters;
      if (isUnrecoverable !== undefined && error === undefined)
        throw invalidArgument('unrecoverable', 'requires error');
      if (isUnrecoverable && delayMs !== undefined)
        throw invalidArgument('unrecoverable', 'cannot be combined with delay');
      const report = { error, delayMs, isUnrecoverable };
      const job = new RemoteJob(getQueueKeys(kv, parameters), receipt);
      const marker = markerOf(kv, parameters, call);
      const state = await (marker?.transact((tx) => job.finish(report, tx)) ?? job.finish(report));
      if (state !== undefined) return { state };
      throw staleReceiptError(parameters.name);
    },
  }),
];

/** Returns the SDK's internal access to the keys in which a queue stores its jobs. */
function getQueueKeys(...queue: Parameters<typeof getQueue>) {
  return getQueueAdmin(getQueue(...queue)).keys;
}

/** The default name of a worker. Behind a proxy, only its identity tells it from others. */
function describeCaller({ client, incoming }: HttpCall): string {
  return `${client.name}@${incoming.socket.remoteAddress}`.slice(0, MAX_WORKER_NAME_BYTES);
}

function staleReceiptError(queue: string): HttpError {
  return new HttpError('LOST', `this receipt holds no job of the queue ${queue}`, {
    advice:
      'Stop working on the job. It has ended, or its lease expired and another worker has claimed it.',
  });
}

/** The queue's dispatcher keeps the logger after the request, so the logger holds no `HttpCall`. */
function createErrorLogger({ log }: GatewayContext, prefix: string): (error: unknown) => void {
  return (error) => {
    const { code, message } = errorView(error);
    log.writeCombined('warn', 'gateway.queue-error', `${prefix}: ${message}`, { code });
  };
}

// The routes that add, inspect, cancel and retry jobs. Those of workers are in `jobs.ts`.
//
// One job has a path of its own, `/v1/job/`. So a worker's DELETE can never cancel a job, whichever
// parameters it lacks.

import * as v from 'valibot';
import {
  BOOKKEEPING_BYTES,
  FULL_PAGE_BYTES,
  getQueueAdmin,
  JOB_STATES,
  viewOf,
  withErrorPath,
} from '../../../src/client/internal.js';
import { invalidArgument, KvError } from '../../../src/core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../src/core/limits.js';
import type { Queue, TransactionContext } from '../../../src/index.js';
import { jobView } from '../../operations/queues.js';
import { addJob, parseJob } from '../../operations/transaction-json.js';
import type { HttpCall } from '../http-call.js';
import { markerOf, type FailedCommit } from '../idempotency.js';
import { HttpError } from '../problem.js';
import { defineRoute, validate, type HttpRoute } from '../route.js';
import {
  ADDED_JOB,
  DELAY,
  duration,
  FLAG,
  IDEMPOTENCY_KEY,
  JOB_INFO,
  JSON_INTEGER,
  NAME_PARAMETERS,
  NEW_JOB,
  PAGE_LIMIT,
  TEXT,
  TIME,
  TTL,
} from '../schemas.js';
import { conditionError, getQueue, parseJsonBody } from './shared.js';

const MAX_BATCH_JOBS = 1_000;
const MAX_BATCH_BYTES = 4 * 1024 * 1024;

const BATCH = v.strictObject(
  {
    jobs: v.pipe(
      v.array(NEW_JOB, 'must be an array'),
      v.maxLength(MAX_BATCH_JOBS, `must have at most ${MAX_BATCH_JOBS} jobs`),
    ),
  },
  'must be an object',
);
const JOB_PARAMETERS = { ...NAME_PARAMETERS, id: TEXT };

export const QUEUE_ROUTES: readonly HttpRoute[] = [
  defineRoute({
    id: 'addJob',
    method: 'POST',
    path: '/v1/queues/{name}',
    summary:
      'Add a job whose data is the body. Without replace, this has no effect while a waiting, delayed or running job has the same id, and for keepId after that job has succeeded. A dead letter with the id is replaced. With cron, the job repeats, and replaces a job with the id that differs.',
    parameters: {
      ...NAME_PARAMETERS,
      id: v.optional(TEXT),
      delay: v.optional(DELAY, '0s'),
      keepId: v.optional(TTL),
      runAt: v.optional(TIME),
      replace: v.optional(FLAG),
      cron: v.optional(TEXT),
      timeZone: v.optional(TEXT),
      'idempotency-key': IDEMPOTENCY_KEY,
    },
    body: v.unknown(),
    response: ADDED_JOB,
    async handle(kv, parameters, call) {
      const { id, delay: delayMs, keepId: keepIdMs, runAt, replace, cron, timeZone } = parameters;
      if (keepIdMs !== undefined && id === undefined)
        throw invalidArgument('keepId', 'requires id');
      // The job's other fields take up to `BOOKKEEPING_BYTES` of the stored value.
      const body = await call.readBody(
        viewOf(kv).connection.limits.maxValueBytes - BOOKKEEPING_BYTES,
      );
      const queue = getQueue(kv, parameters);
      const data = parseJsonBody(body);
      const options = { id, delayMs, keepIdMs, runAt, replace, cron, timeZone };
      const marker = markerOf(kv, parameters, call, body);
      try {
        if (marker === undefined) return await queue.tryAdd(data, options);
        const transaction = kv.transaction();
        const getResult = addJob(transaction, queue, data, options);
        return (await marker.commit(transaction, getResult, toConflictError)).result;
      } catch (error) {
        if (!isInvalid('data', error)) throw error;
        throw new KvError(error.code, error.message.replace('data', 'body'));
      }
    },
  }),
  defineRoute({
    id: 'addJobs',
    method: 'POST',
    path: '/v1/job-batches/{name}',
    summary:
      'Add up to 1,000 jobs, and count those that were added. A malformed job adds nothing, but any other failure can leave some added. With an Idempotency-Key, the jobs are added atomically, and must fit into a transaction.',
    parameters: { ...NAME_PARAMETERS, 'idempotency-key': IDEMPOTENCY_KEY },
    body: BATCH,
    response: v.object({ added: JSON_INTEGER }),
    async handle(kv, parameters, call) {
      const body = await call.readBody(MAX_BATCH_BYTES);
      const jobs = mapJobs(validate(BATCH, parseJsonBody(body), 'body.').jobs, parseJob);
      const queue = getQueue(kv, parameters);
      const marker = markerOf(kv, parameters, call, body);
      if (marker === undefined) return { added: await queue.addMany(jobs) };
      const transaction = kv.transaction();
      const results = mapJobs(jobs, ({ data, ...options }) =>
        addJob(transaction, queue, data, options),
      );
      // The marker is also encoded before the first attempt, when the jobs have no results yet.
      const count = () => ({ added: results.filter((getResult) => getResult()?.added).length });
      return (await marker.commit(transaction, count, toConflictError)).result;
    },
  }),
  defineRoute({
    id: 'countJobs',
    method: 'GET',
    path: '/v1/queues/{name}',
    summary:
      'Count the jobs in each state. With wait, first wait until no job is waiting or running, and report in idle whether that happened.',
    parameters: { ...NAME_PARAMETERS, wait: v.optional(duration(0, MAX_TIMEOUT_MS)) },
    response: v.object({
      waiting: JSON_INTEGER,
      delayed: JSON_INTEGER,
      running: JSON_INTEGER,
      dead: JSON_INTEGER,
      oldestAgeMs: JSON_INTEGER,
      oldestId: v.optional(v.string()),
      longestRunning: v.optional(
        v.object({ id: v.string(), worker: v.string(), runningMs: JSON_INTEGER }),
      ),
      idle: v.optional(v.boolean()),
    }),
    async handle(kv, parameters, call) {
      const { wait: waitMs } = parameters;
      const queue = getQueue(kv, parameters);
      const idle =
        waitMs === undefined ? undefined : await becomesIdle(queue, waitMs, call.admitAsLong());
      return untilHangUp(call, async (signal) => {
        const { stats, ...notableJobs } = await getQueueAdmin(queue).inspect(signal);
        return { ...stats, ...notableJobs, idle };
      });
    },
  }),
  defineRoute({
    id: 'listJobs',
    method: 'GET',
    path: '/v1/jobs/{name}',
    summary:
      'List a page of jobs, roughly by their due time and with dead letters last. The last page has no cursor.',
    parameters: {
      ...NAME_PARAMETERS,
      state: v.optional(v.picklist(JOB_STATES, `must be one of ${JOB_STATES.join(', ')}`)),
      limit: PAGE_LIMIT,
      cursor: v.optional(TEXT),
    },
    response: v.object({ jobs: v.array(JOB_INFO), cursor: v.optional(v.string()) }),
    async handle(kv, parameters, call) {
      const { state, limit, cursor } = parameters;
      const { maxValueBytes } = viewOf(kv).connection.limits;
      // The size of the page is unknown until it has been read, so this reserves the most.
      call.reserve(Math.min(limit * maxValueBytes, FULL_PAGE_BYTES + maxValueBytes));
      try {
        return await untilHangUp(call, async (signal) => {
          const options = { state, limit, after: cursor || undefined, signal };
          const { jobs, next } = await getQueue(kv, parameters).list(options);
          return { jobs: jobs.map(jobView), cursor: next };
        });
      } catch (error) {
        if (!isInvalid('after', error)) throw error;
        throw invalidArgument('cursor', 'must be the cursor of the previous page');
      } finally {
        call.releaseBytes();
      }
    },
  }),
  defineRoute({
    id: 'getJob',
    method: 'GET',
    path: '/v1/job/{name}',
    summary: 'Read a job or dead letter.',
    parameters: JOB_PARAMETERS,
    response: JOB_INFO,
    statuses: { 404: 'NOT_FOUND: the job was never added, has succeeded or was cancelled.' },
    async handle(kv, parameters) {
      const job = await getQueue(kv, parameters).get(parameters.id);
      if (job !== undefined) return jobView(job);
      throw notFoundError('job', parameters, 'It was never added, has succeeded or was cancelled.');
    },
  }),
  defineRoute({
    id: 'cancelJob',
    method: 'DELETE',
    path: '/v1/job/{name}',
    summary:
      'Cancel a job in any state, or remove a dead letter. This frees the id, even during keepId.',
    parameters: { ...JOB_PARAMETERS, 'idempotency-key': IDEMPOTENCY_KEY },
    response: v.object({ removed: v.boolean() }),
    async handle(kv, parameters, call) {
      const remove = (tx?: TransactionContext<Uint8Array>) =>
        getQueueAdmin(getQueue(kv, parameters)).remove(parameters.id, 'anything', tx);
      return { removed: await (markerOf(kv, parameters, call)?.transact(remove) ?? remove()) };
    },
  }),
  defineRoute({
    id: 'retryJob',
    method: 'POST',
    path: '/v1/job-retries/{name}',
    summary: 'Make a dead letter a waiting job again, with the same id and all its attempts.',
    parameters: { ...JOB_PARAMETERS, 'idempotency-key': IDEMPOTENCY_KEY },
    response: v.object({ id: v.string() }),
    statuses: { 404: 'NOT_FOUND: no dead letter that can be retried has this id.' },
    async handle(kv, parameters, call) {
      const retry = (tx?: TransactionContext<Uint8Array>) =>
        getQueueAdmin(getQueue(kv, parameters)).retry(parameters.id, tx);
      const id = await (markerOf(kv, parameters, call)?.transact(retry) ?? retry());
      if (id !== undefined) return { id };
      const advice = 'Only a dead letter with data can be retried. List them with state=dead.';
      throw notFoundError('dead letter', parameters, advice);
    },
  }),
];

/** Converts the jobs of a batch. An error names the job, as those of `queue.addMany` do. */
function mapJobs<T, R>(jobs: readonly T[], convert: (job: T) => R): R[] {
  return jobs.map((job, index) => withErrorPath(`jobs[${index}]`, () => convert(job)));
}

/** Counts and lists may read the whole queue, which is wasted on a client that has hung up. */
async function untilHangUp<R>(
  { outgoing }: HttpCall,
  read: (signal: AbortSignal) => Promise<R>,
): Promise<R | undefined> {
  if (outgoing.closed) return undefined;
  const hangUp = new AbortController();
  outgoing.once('close', () => hangUp.abort());
  return read(hangUp.signal).catch((error: unknown) => {
    if (!hangUp.signal.aborted) throw error;
    return undefined;
  });
}

async function becomesIdle(
  queue: Queue<unknown>,
  waitMs: number,
  signal: AbortSignal,
): Promise<boolean> {
  const untilMs = performance.now() + waitMs;
  try {
    await queue.waitUntilIdle({ timeoutMs: Math.max(waitMs, 1), signal });
    return true;
  } catch (error) {
    // The wait has ended because the token lost its rights.
    if (signal.reason instanceof HttpError) throw signal.reason;
    const isTimeout = error instanceof KvError && error.code === 'TIMED_OUT';
    if (signal.aborted || (isTimeout && performance.now() >= untilMs)) return false;
    throw error;
  }
}

/** Whether the SDK has refused this argument. */
function isInvalid(field: string, error: unknown): error is KvError {
  return error instanceof KvError && error.field === field;
}

function toConflictError(failure: FailedCommit): HttpError {
  return conditionError(409, failure.key, failure);
}

function notFoundError(
  kind: string,
  { name, id }: { name: string; id: string },
  advice: string,
): HttpError {
  const message = `the queue ${name} has no ${kind} with the id ${JSON.stringify(id)}`;
  return new HttpError('NOT_FOUND', message, { advice });
}

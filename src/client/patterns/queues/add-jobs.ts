// Stores the jobs of `queue.add` and `queue.addMany`. A job without an id is one put. Jobs with ids
// need a transaction, which those of one event loop turn share.

import { findGroup } from '../../../core/cluster/key-groups.js';
import { invalidArgument, KvError } from '../../../core/errors.js';
import {
  MAX_TRANSACTION_BYTES,
  MAX_TRANSACTION_KEYS,
} from '../../../core/transactions/transaction.js';
import { nextTurn } from '../../../io/ports/timers.js';
import { checkIterable, checkObject, withErrorPath } from '../../api/checks.js';
import type { AddOptions, NewJob } from '../../api/types/queues.js';
import { checkNames } from '../../api/unknown-options.js';
import { perConnection } from '../../connection/connection.js';
import { viewOf, type View } from '../../keys/view.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { commitConditionally } from '../../transactions/conditional-commit.js';
import type { PatternContext } from '../pattern-context.js';
import type { JobInsert } from './job-insert.js';
import { ADD_OPTIONS, type CheckedJob } from './job-options.js';
import type { QueueKeys } from './job-record.js';
import { putDueJob } from './job-runner.js';

/** How much `addMany` has in flight: enough to fill messages and group commits. */
const MAX_JOBS_IN_FLIGHT = 1_024;
const MAX_BYTES_IN_FLIGHT = 8 * 2 ** 20;

interface SharedCommit {
  readonly inserts: JobInsert<unknown>[];
  keyCount: number;
  bytes: number;
  readonly committed: Promise<unknown>;
}

/** The commits that further jobs may still join, by the id of their queue's context. */
const getOpenCommits = perConnection(() => new Map<string, SharedCommit>());

/** Stores the job, after which `insert.result` is final. */
export async function addJob<T>(
  context: PatternContext,
  keys: QueueKeys<T>,
  insert: JobInsert<T>,
): Promise<void> {
  const { connection, timeoutMs } = context;
  // Due times use the cluster's clock, which is known only after the first handshake with a node.
  if (!connection.hasConnected) await connection.waitUntilConnected(timeoutMs);
  if (insert.job.id !== undefined) return void (await joinCommit(context, keys, insert));
  const { key, record } = insert.createRecord();
  await (insert.result.state === 'waiting'
    ? putDueJob(keys, key, record)
    : keys.jobs.put(key, record));
}

function joinCommit<T>(
  { connection, id }: PatternContext,
  { jobs }: QueueKeys<T>,
  insert: JobInsert<T>,
): Promise<unknown> {
  const openCommits = getOpenCommits(connection);
  const keyCount = canShareCommit(viewOf(jobs), insert.job)
    ? insert.keyCount
    : MAX_TRANSACTION_KEYS;
  let commit = openCommits.get(id);
  if (
    commit === undefined ||
    commit.keyCount + keyCount > MAX_TRANSACTION_KEYS ||
    commit.bytes + insert.job.bytes > MAX_TRANSACTION_BYTES
  ) {
    const inserts: JobInsert<unknown>[] = [];
    const committed = nextTurn(connection.timers).then(() => {
      if (openCommits.get(id)?.inserts === inserts) openCommits.delete(id);
      return runLinearizable(viewOf(jobs), /* options */ {}, (retry) =>
        commitConditionally(retry, /* items */ [], inserts),
      );
    });
    commit = { inserts, keyCount: 0, bytes: 0, committed };
    openCommits.set(id, commit);
  }
  commit.inserts.push(insert);
  commit.keyCount += keyCount;
  commit.bytes += insert.job.bytes;
  return commit.committed;
}

/**
 * Jobs that share a commit fail together, so none may have a reason of its own to fail: a job that
 * it must not replace, or replicas that the others do not need.
 */
function canShareCommit<V>({ connection, prefix }: View<V>, job: CheckedJob<unknown>): boolean {
  const { placement, keyGroups } = connection.map;
  if (job.replace || job.repeat) return false;
  return placement?.members.length === placement?.replicas || (keyGroups && !!findGroup(prefix));
}

/** Implements `queue.addMany`. `add` stores one job. */
export async function addManyJobs<T>(
  jobs: Iterable<NewJob<T>> | AsyncIterable<NewJob<T>>,
  createInsert: (data: T, options: AddOptions) => JobInsert<T>,
  add: (insert: JobInsert<T>) => Promise<void>,
): Promise<number> {
  const toInsert = (job: NewJob<T>, index: number): JobInsert<T> => {
    checkObject(`jobs[${index}]`, job);
    if ('name' in job)
      throw invalidArgument(`jobs[${index}]`, 'a job has no name. Put it into data');
    if (!('data' in job)) throw invalidArgument(`jobs[${index}]`, 'must have the form { data }');
    const { data, ...options } = job;
    checkNames(`jobs[${index}]`, ADD_OPTIONS, options);
    return withErrorPath(`jobs[${index}]`, () => createInsert(data, options));
  };
  if (!(Symbol.asyncIterator in Object(jobs))) checkIterable('jobs', jobs as Iterable<unknown>);
  if (Array.isArray(jobs)) for (const [index, job] of jobs.entries()) toInsert(job, index);

  const inFlight: Promise<unknown>[] = [];
  let [startedCount, addedCount, bytes, mayHaveWritten] = [0, 0, 0, false];
  /** The failure with the lowest index. All jobs before it are stored. */
  let failure: { index: number; error: unknown } | undefined;
  const fail = (index: number, error: unknown): void => {
    mayHaveWritten ||= error instanceof KvError && error.outcome === 'unknown';
    if (index < (failure?.index ?? Infinity)) failure = { index, error };
  };
  try {
    for await (const job of jobs) {
      const insert = toInsert(job, startedCount);
      const index = startedCount++;
      const onStored = (): void => {
        mayHaveWritten = true;
        if (insert.result.added) addedCount++;
      };
      inFlight.push(add(insert).then(onStored, (error: unknown) => fail(index, error)));
      bytes += insert.job.bytes;
      if (inFlight.length >= MAX_JOBS_IN_FLIGHT || bytes >= MAX_BYTES_IN_FLIGHT) {
        await Promise.all(inFlight.splice(0));
        bytes = 0;
      }
      if (failure) break;
    }
  } catch (error) {
    fail(startedCount, error);
  }
  await Promise.all(inFlight);
  if (failure === undefined) return addedCount;
  const { index, error } = failure;
  if (!mayHaveWritten || !(error instanceof KvError)) throw error;
  const uncertain = startedCount > index ? `, and up to ${startedCount - index} more may be` : '';
  throw new KvError(
    error.code,
    `${error.message} (the first ${index} jobs are stored${uncertain})`,
    {
      outcome: 'unknown',
      advice: `Continue with jobs[${index}]. A job that you send again may run twice. An id with keepIdMs prevents that, unless the job has replace or has become a dead letter.`,
      cause: error,
    },
  );
}

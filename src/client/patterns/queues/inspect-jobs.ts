// Reads a queue without changing it: one job, pages of jobs, counts, and whether it is idle.

import { invalidArgument, KvError } from '../../../core/errors.js';
import { compareVersions, higherVersion, ZERO_VERSION } from '../../../core/records/version.js';
import { keyAfter } from '../../../core/scans/key-range.js';
import { throwIfCancelled } from '../../../core/signals.js';
import { checkInteger, checkSignal, checkTimeout } from '../../api/checks.js';
import { bytesCodec, parseJsonFields } from '../../api/codecs/codec.js';
import type { Kv } from '../../api/types/kv.js';
import type { Entry } from '../../api/types/options.js';
import type {
  DeadLetter,
  JobInfo,
  JobPage,
  JobState,
  ListJobsOptions,
  QueueStats,
  WaitUntilIdleOptions,
} from '../../api/types/queues.js';
import { checkOptions, DEADLINE, listOptions } from '../../api/unknown-options.js';
import {
  jobKeyToText,
  parseJobId,
  parseOriginalDueAtMs,
  stateOf,
  UnreadableJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import { JobTransaction } from './job-transaction.js';

export const JOB_STATES = ['waiting', 'delayed', 'running', 'dead'] as const satisfies JobState[];
const MAX_LISTED_JOBS = 1_000;
const DEFAULT_LISTED_JOBS = 100;
/** A page ends with the job that reaches this size. */
export const FULL_PAGE_BYTES = 4 * 2 ** 20;
const LIST_OPTIONS = listOptions<ListJobsOptions>()(['state', 'limit', 'after', 'signal']);
const WAIT_OPTIONS = listOptions<WaitUntilIdleOptions>()([...DEADLINE]);
const IDLE_POLL_BACKOFF = { baseMs: 5, maxMs: 250 };
/** The oldest key usually shows that a queue is busy, so a poll reads small pages. */
const IDLE_PAGE_JOBS = 32;

export interface QueueStatus {
  readonly stats: QueueStats;
  /** The job that has been waiting longest. */
  readonly oldestId: string | undefined;
  /** The job that has been running longest, among those whose start is known. */
  readonly longestRunning: { id: string; worker: string; runningMs: number } | undefined;
}

/** A job in a listing. Its position is the first letter of its namespace, followed by its key. */
interface ListedJob<T> {
  readonly job: JobInfo<T>;
  readonly bytes: number;
  readonly namespace: 'j' | 'd';
  readonly key: Uint8Array;
}

/** Reads in a transaction, because the job may be moving to another key. */
export function getJob<T>(keys: QueueKeys<T>, id: string): Promise<JobInfo<T> | undefined> {
  return JobTransaction.run(keys, async (tx) => {
    const key = await tx.findKey(id);
    const job = await tx.getJob(key);
    if (job !== undefined) return describeJob(keys, key, job);
    const letter = await tx.dead.get(key);
    return letter && { ...parseDeadLetter(keys, key, letter, 0), id, state: 'dead' };
  });
}

export async function listJobs<T>(
  keys: QueueKeys<T>,
  options: ListJobsOptions,
): Promise<JobPage<T>> {
  checkOptions('queue.list', LIST_OPTIONS, options);
  const { state, after, limit = DEFAULT_LISTED_JOBS } = options;
  checkInteger('limit', limit, 1, MAX_LISTED_JOBS);
  if (state !== undefined && !JOB_STATES.includes(state))
    throw invalidArgument('state', `must be one of ${JOB_STATES.join(', ')}. A failed job is dead`);
  if (after !== undefined && !/^[jd][\w-]+$/.test(after))
    throw invalidArgument('after', 'must be the `next` of an earlier page');
  const jobs: JobInfo<T>[] = [];
  let bytes = 0;
  let last: ListedJob<T> | undefined;
  for await (const listed of scanJobs(keys, options)) {
    if (last && (jobs.length === limit || bytes >= FULL_PAGE_BYTES))
      return { jobs, next: last.namespace + Buffer.from(last.key).toString('base64url') };
    jobs.push(listed.job);
    bytes += listed.bytes;
    last = listed;
  }
  return { jobs, next: undefined };
}

export async function* listDeadLetters<T>(keys: QueueKeys<T>): AsyncGenerator<DeadLetter<T>> {
  for await (const entry of scanExisting(keys.dead.withCodec(bytesCodec)))
    yield await readDeadLetter(keys, entry);
}

export async function inspectQueue<T>(
  keys: QueueKeys<T>,
  signal?: AbortSignal,
): Promise<QueueStatus> {
  const { jobs, dead, connection } = keys;
  const stats = { waiting: 0, delayed: 0, running: 0, oldestAgeMs: 0, dead: 0 };
  let oldest: JobInfo<T> | undefined;
  let longest: JobInfo<T> | undefined;
  for await (const { key, value } of jobs.scan({ signal })) {
    const job = describeJob(keys, jobKeyToText(key), value);
    const { state, runAtMs = Infinity, startedAtMs = Infinity } = job;
    stats[state] += 1;
    if (state === 'waiting' && runAtMs < (oldest?.runAtMs ?? Infinity)) oldest = job;
    if (startedAtMs < (longest?.startedAtMs ?? Infinity)) longest = job;
  }
  const sinceMs = (atMs = Infinity) => Math.max(connection.stamp().wallMs - atMs, 0);
  stats.oldestAgeMs = sinceMs(oldest?.runAtMs);
  const longestRunning = longest && {
    id: longest.id,
    worker: longest.worker ?? '',
    runningMs: sinceMs(longest.startedAtMs),
  };
  stats.dead += await dead.count(/* prefix */ '', { signal });
  return { stats, oldestId: oldest?.id, longestRunning };
}

export async function waitUntilIdle<T>(
  keys: QueueKeys<T>,
  options: WaitUntilIdleOptions,
): Promise<void> {
  checkOptions('queue.waitUntilIdle', WAIT_OPTIONS, options);
  const { connection } = keys;
  const { timeoutMs, signal } = options;
  if (signal !== undefined) checkSignal(signal);
  const untilMs =
    timeoutMs === undefined ? Infinity : connection.nowMs() + checkTimeout('timeoutMs', timeoutMs);
  const findBusyJob = async (): Promise<JobInfo<T> | undefined> => {
    for await (const { key, value } of keys.jobs.scan({ pageSize: IDLE_PAGE_JOBS, signal })) {
      const name = jobKeyToText(key);
      if (isBeforeItsKeyTime(keys, name)) break;
      const job = describeJob(keys, name, value);
      if (job.state === 'waiting' || job.state === 'running') return job;
    }
    return undefined;
  };
  for (let polls = 0; ; polls++) {
    // A scan is no snapshot. It can miss both a job that ends, and the job that this one has added.
    const busy = (await findBusyJob()) ?? (await findBusyJob());
    if (busy === undefined) return;
    const remainingMs = untilMs - connection.nowMs();
    if (remainingMs <= 0) {
      const message = `The job ${JSON.stringify(busy.id)} is still ${busy.state} after ${timeoutMs} ms.`;
      const advice = 'Check that a worker runs and its handlers end, or wait longer.';
      throw new KvError('TIMED_OUT', message, { advice });
    }
    const pauseMs = Math.min(connection.backoffMs(polls, IDLE_POLL_BACKOFF), remainingMs);
    await connection.pause(pauseMs, signal, connection.closingSignal);
    throwIfCancelled(signal);
  }
}

/** Yields the jobs that follow the position `after`, and then the dead letters. */
async function* scanJobs<T>(
  keys: QueueKeys<T>,
  { state, after, signal }: ListJobsOptions,
): AsyncGenerator<ListedJob<T>> {
  const rangeIn = (namespace: string) => ({
    after: after?.startsWith(namespace) ? Buffer.from(after.slice(1), 'base64url') : undefined,
    signal,
  });
  if (state !== 'dead' && !after?.startsWith('d')) {
    const isDueState = state === 'waiting' || state === 'running';
    for await (const { key, value } of keys.jobs.scan(rangeIn('j'))) {
      const name = jobKeyToText(key);
      if (isDueState && isBeforeItsKeyTime(keys, name)) break;
      const job = describeJob(keys, name, value);
      const bytes = value instanceof UnreadableJob ? 0 : (value.bytes ?? 0);
      if (job.state === (state ?? job.state)) yield { job, bytes, namespace: 'j', key };
    }
  }
  if (state !== 'dead' && state !== undefined) return;
  for await (const entry of keys.dead.withCodec(bytesCodec).scan(rangeIn('d'))) {
    const job = { ...(await readDeadLetter(keys, entry)), state: 'dead' } as const;
    yield { job, bytes: entry.value.length, namespace: 'd', key: entry.key };
  }
}

/** If so, this job and all that follow it are delayed. */
function isBeforeItsKeyTime<T>({ connection }: QueueKeys<T>, key: string): boolean {
  return connection.stamp().wallMs < parseOriginalDueAtMs(key);
}

function describeJob<T>(
  { prefix, connection }: QueueKeys<T>,
  key: string,
  job: JobRecord<T> | UnreadableJob,
): JobInfo<T> {
  const [id, state] = [parseJobId(key), stateOf(job, connection.stamp().wallMs)];
  if (job instanceof UnreadableJob) {
    const error = `The key ${prefix}job/${key} does not hold a job.`;
    return { id, state, data: undefined as T, attempts: 0, error };
  }
  const { data, attempts, dueAtMs, startedAtMs, worker, error, repeat } = job;
  if (state !== 'running')
    return { id, state, data, attempts, runAtMs: dueAtMs, ...(error && { error }), ...repeat };
  return { id, state, data, attempts, ...(startedAtMs && worker && { startedAtMs, worker }) };
}

async function readDeadLetter<T>(
  keys: QueueKeys<T>,
  entry: Entry<Uint8Array>,
): Promise<DeadLetter<T>> {
  const key = jobKeyToText(entry.key);
  const letter = parseDeadLetter(keys, key, entry.value, entry.version.wallMs);
  // If the id no longer names the dead letter, its key serves as its id.
  const isNamedById = letter.id === key || (letter.id && (await keys.ids.get(letter.id)) === key);
  return isNamedById ? letter : { ...letter, id: key };
}

function parseDeadLetter<T>(
  { prefix }: QueueKeys<T>,
  key: string,
  bytes: Uint8Array,
  writtenAtMs: number,
): DeadLetter<T> {
  const {
    data,
    attempts = 0,
    error = `The key ${prefix}dead/${key} does not hold a dead letter.`,
    failedAtMs = writtenAtMs,
  } = parseJsonFields<DeadLetter<T>>(bytes);
  return { id: parseJobId(key), data: data as T, attempts, error, failedAtMs };
}

/**
 * Scans only the entries that exist at the start. A caller may retry each dead letter as it
 * iterates, and a job that fails again would make the scan endless. So a first pass finds the
 * highest version. A new dead letter has a higher version still, and the second pass skips it.
 */
async function* scanExisting(kv: Kv<Uint8Array>): AsyncGenerator<Entry<Uint8Array>> {
  let newest = ZERO_VERSION;
  let lastKey: Uint8Array | undefined;
  for await (const { key, version } of kv.scan({ keysOnly: true })) {
    newest = higherVersion(newest, version);
    lastKey = key;
  }
  if (lastKey === undefined) return;
  for await (const entry of kv.scan({ lt: keyAfter(lastKey) }))
    if (compareVersions(entry.version, newest) <= 0) yield entry;
}

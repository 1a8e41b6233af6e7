import { KvError } from '../../core/errors.js';
import type { Version } from '../../core/records/version.js';
import { jsonCodec, objectIn, type Codec } from '../codec.js';
import type { Kv } from '../kv.js';
import type { Connection } from '../connection.js';
import { isTransient, sortable } from '../pattern-context.js';
import type { JobState } from './queue-types.js';

/** What a queue stores. Workers of all releases share it, and drop fields that they do not know. */
export interface QueueKeys<T> {
  /** The stored prefix of the queue, for messages. */
  readonly prefix: string;
  /** `job/DUE-VERSION`, followed by `#ID` if the caller gave an id. No key is used twice. */
  readonly jobs: Kv<JobRecord<T> | Unreadable>;
  /** `dead/KEY`: a DeadLetter without its id, as JSON. */
  readonly dead: Kv<unknown>;
  /** `id/ID`: the key of the job that the caller gave this id. Earlier releases may leave it behind. */
  readonly ids: Kv<string>;
  /** `unreadable/KEY`: what was found in place of a job. */
  readonly unreadable: Kv<Uint8Array>;
  readonly connection: Connection;
}

export interface JobRecord<T> {
  readonly data: T;
  /** From when any worker may claim it: the end of its delay, its backoff or its lease. */
  readonly dueAtMs: number;
  /** How often the job was claimed. */
  readonly attempts: number;
  /** Names the attempt that holds the lease, and its worker (job-sharding.ts). */
  readonly claim?: string | undefined;
  /** The size of the record, once it was read. Not stored. */
  readonly bytes?: number;
}

/** A value among the jobs that is no job. */
export class Unreadable {
  constructor(readonly value: Uint8Array) {}
}

/** A key of the queue as it was read. */
export interface FoundJob<Value> {
  readonly key: Uint8Array;
  readonly value: Value;
  readonly version: Version;
}

/** Room in a value beside the data. JSON takes up to 6 bytes for a character of an error. */
export const BOOKKEEPING_BYTES = 2_048;
export const MAX_ERROR_LENGTH = 300;
/** Keys of jobs begin with a time, which sorts between these. */
export const FIRST_KEY = '\0';
export const AFTER_LAST_KEY = sortable(2 ** 48);

/** Never throws while decoding: one bad value would end every scan of the queue. */
export function jobCodec<T>(): Codec<JobRecord<T> | Unreadable> {
  return {
    name: 'job',
    encode: (job) =>
      job instanceof Unreadable ? job.value : jsonCodec.encode({ ...job, bytes: undefined }),
    decode(bytes) {
      const { data, dueAtMs = NaN, attempts = NaN, claim } = objectIn<JobRecord<T>>(bytes);
      const isJob =
        data !== undefined &&
        Number.isFinite(dueAtMs) &&
        Number.isSafeInteger(attempts) &&
        (claim === undefined || typeof claim === 'string');
      if (!isJob) return new Unreadable(new Uint8Array(bytes));
      return { data, dueAtMs, attempts, claim, bytes: bytes.length };
    },
  };
}

/** `nowMs` is wall time. A job whose lease has run out is waiting again. */
export function stateOf(job: JobRecord<unknown> | Unreadable, nowMs: number): JobState {
  if (job instanceof Unreadable) return 'dead';
  if (job.dueAtMs <= nowMs) return 'waiting';
  return job.claim === undefined ? 'delayed' : 'running';
}

/** Unlike `keyText`, it takes bytes that are not UTF-8. */
export function textOf(key: Uint8Array): string {
  return Buffer.from(key).toString();
}

/** The id that the caller gave to the job with this key. */
export function givenIdIn(key: string): string | undefined {
  const at = key.indexOf('#');
  return at < 0 ? undefined : key.slice(at + 1);
}

/**
 * Moves the value out of the way of the workers, and leaves a dead letter without data. Resolves with
 * what to report. Rejects if the cluster has failed, so that another try may succeed.
 */
export async function setAside(
  { prefix, jobs, dead, unreadable, connection }: QueueKeys<unknown>,
  { key, value, version }: FoundJob<Unreadable>,
): Promise<KvError> {
  const name = textOf(key);
  const problem = `The key ${prefix}job/${name} does not hold a job`;
  const error = `${problem}. Its value was moved to ${prefix}unreadable/${name}.`;
  try {
    await unreadable.put(key, value.value);
    await dead.put(key, { attempts: 0, error, failedAtMs: connection.stamp().wallMs });
    await jobs.cas(key, { expect: { version } }, undefined);
  } catch (cause) {
    if (isTransient(cause)) throw cause;
    return new KvError('INVALID_ARGUMENT', `${problem}, and could not be set aside.`, { cause });
  }
  return new KvError('INVALID_ARGUMENT', error, {
    advice: 'Add the job again if it is needed, and remove the dead letter.',
  });
}

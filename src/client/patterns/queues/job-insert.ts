// Validates a new job of a queue, and builds the writes that add it.
//
// A job with a caller-supplied id also gets an *index entry* in `ids`, which maps the id to the
// job's key. The id is in use while that job exists, or its *dead letter* (what remains of a job
// that has run out of attempts). After the job has succeeded (the state `done`), the id stays in
// use for `keepIdMs`.

import { NO_BYTES } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import { MAX_TTL_MS } from '../../../core/limits.js';
import { formatVersion } from '../../../core/records/version.js';
import { checkInteger } from '../../api/checks.js';
import { bytesCodec, encodeText, jsonCodec, textCodec } from '../../api/codecs/codec.js';
import { encodeOutput, type StandardSchema } from '../../api/codecs/json.js';
import { encodeJson } from '../../api/entry.js';
import type { Entry } from '../../api/types/options.js';
import type { AddOptions, AddResult, JobState } from '../../api/types/queues.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { checkOptions, listOptions } from '../../api/unknown-options.js';
import type { Connection } from '../../connection/connection.js';
import { viewOf } from '../../keys/view.js';
import { expectVersion } from '../../requests/expect.js';
import type { Expansion, PatternInsert } from '../../transactions/inserts.js';
import { formatSortable } from '../pattern-context.js';
import { BOOKKEEPING_BYTES, stateOf, type JobRecord, type QueueKeys } from './job-record.js';

const ADD_OPTIONS = listOptions<AddOptions>()(['delayMs', 'id', 'keepIdMs']);
const MAX_ID_BYTES = 256;

interface NewJob<T> {
  /** A copy, because the caller may modify its object before the job is sent. */
  readonly data: T;
  readonly id: string | undefined;
  readonly delayMs: number;
  readonly keepIdMs: number | undefined;
}

/** Validates the arguments of `queue.add`. */
export function checkJob<T>(
  connection: Connection,
  data: T,
  options: AddOptions,
  schema: StandardSchema<T> | undefined,
): NewJob<T> {
  checkOptions('queue.add', ADD_OPTIONS, options);
  const { id } = options;
  if (id !== undefined && typeof id !== 'string')
    throw invalidArgument('id', 'must be a string. The data comes first: a job has no name.');
  if (id !== undefined) {
    const idBytes = encodeText('id', id).length;
    if (idBytes < 1 || idBytes > MAX_ID_BYTES)
      throw invalidArgument('id', `has ${idBytes} bytes, must have 1 to ${MAX_ID_BYTES}`);
  }
  const delayMs = checkInteger('delayMs', options.delayMs ?? 0, 0, MAX_TTL_MS);
  // 0 means the same as no `keepIdMs`.
  const keepIdMs = checkInteger('keepIdMs', options.keepIdMs ?? 0, 0, MAX_TTL_MS) || undefined;
  if (keepIdMs && id === undefined) throw invalidArgument('keepIdMs', 'requires id');
  const json = schema ? encodeOutput(schema, 'data', encodeJson(data)) : encodeJson(data);
  // Leave room for the job's other fields.
  const limit = connection.limits.maxValueBytes - BOOKKEEPING_BYTES;
  if (json.length > limit)
    throw invalidArgument('data', `has ${json.length} bytes, the limit is ${limit}`);
  return { data: jsonCodec.decode(json) as T, id, delayMs, keepIdMs };
}

/**
 * The addition of one job as part of a transaction's commit. Nothing is added if the job's id is in
 * use. If a commit has several jobs with the same id, only the first is added.
 */
export class JobInsert<T> implements PatternInsert {
  readonly connection: Connection;
  /** Equal for jobs with the same id in the same queue, so that their commits take turns. */
  readonly conflictsOn: string | undefined;
  /** The job's key. Each attempt at the commit generates a new key. */
  key = '';
  /** The state of the job that had this id in the latest attempt. Undefined if the id was free. */
  #existingState: JobState | 'done' | undefined;

  constructor(
    private readonly keys: QueueKeys<T>,
    readonly job: NewJob<T>,
    /** The key of a dead letter that is being requeued, which does not count as using the id. */
    private readonly requeuedKey?: string,
  ) {
    this.connection = keys.connection;
    this.conflictsOn = job.id && `${keys.prefix}id ${job.id}`;
  }

  /** What `queue.tryAdd` returns if the latest attempt takes effect. */
  get result(): AddResult<JobState | 'done'> {
    const { id = this.key, delayMs } = this.job;
    const state = this.#existingState ?? (delayMs > 0 ? 'delayed' : 'waiting');
    return { id, added: this.#existingState === undefined, state };
  }

  /** Generates a new `key`, and returns it with the record to store. */
  createRecord(): { key: string; record: JobRecord<T> } {
    const { data, id, delayMs, keepIdMs } = this.job;
    const stamp = this.connection.stamp();
    const dueAtMs = stamp.wallMs + delayMs;
    const key = `${formatSortable(dueAtMs)}-${formatVersion(stamp)}`;
    this.key = id === undefined ? key : `${key}#${id}`;
    return { key: this.key, record: { data, dueAtMs, attempts: 0, keepIdMs } };
  }

  /**
   * Returns the conditions and writes that add the job. `inserts` are the commit's jobs with this
   * id, starting with this job.
   */
  async expand(inserts: readonly this[], request: TransactionOptions): Promise<Expansion> {
    const { jobs, ids, connection } = this.keys;
    const { id } = this.job;
    // Due times use the cluster's clock, which is known only after the first handshake with a node.
    if (!connection.hasConnected)
      await connection.waitUntilConnected(request.timeoutMs, request.signal);
    const { key, record } = this.createRecord();
    const write = { kind: 'put', value: jsonCodec.encode(record) } as const;
    // An empty `expect` means no condition. The job's key is new, so it needs none.
    const put = { key: viewOf(jobs).storedKey(key), expect: NO_BYTES, write };
    if (id === undefined) return { items: [put] };
    const idEntry = await ids.getEntry(id, { ...request, consistency: 'LINEARIZABLE' });
    this.#existingState = idEntry && (await this.#readState(idEntry, request));
    // The commit's other jobs with this id find the id in use.
    for (const later of inserts.slice(1)) later.#existingState = this.result.state;
    const idItem = { key: viewOf(ids).storedKey(id), expect: expectVersion(idEntry?.version) };
    // If the id is in use, write nothing, and only check that its index entry is unchanged.
    if (this.#existingState !== undefined) return { items: [{ ...idItem, write: undefined }] };
    return { items: [put, { ...idItem, write: { kind: 'put', value: textCodec.encode(key) } }] };
  }

  /** Returns the state of the job that an index entry names, or undefined if the entry is stale. */
  async #readState(
    { value: key, expiresAtMs }: Entry<string>,
    request: TransactionOptions,
  ): Promise<JobState | 'done' | undefined> {
    const { jobs, dead, connection } = this.keys;
    // An empty entry names no job.
    if (key === '' || key === this.requeuedKey) return undefined;
    const options = { ...request, consistency: 'LINEARIZABLE' } as const;
    // Read the job first, because a dead letter is written before its job is deleted.
    const job = await jobs.get(key, options);
    if (job !== undefined) return stateOf(job, connection.stamp().wallMs);
    if (await dead.withCodec(bytesCodec).getEntry(key, options)) return 'dead';
    // The job is gone. Its entry has an expiry only if the job succeeded and had `keepIdMs`.
    return expiresAtMs === undefined ? undefined : 'done';
  }
}

import { NO_BYTES } from '../../../core/bytes.js';
import { invalidArgument } from '../../../core/errors.js';
import { MAX_TTL_MS } from '../../../core/limits.js';
import { formatVersion } from '../../../core/records/version.js';
import type { TransactionItem } from '../../../core/transactions/transaction.js';
import { checkInteger } from '../../api/checks.js';
import {
  bytesCodec,
  encodeText,
  jsonCodec,
  parseJsonFields,
  textCodec,
} from '../../api/codecs/codec.js';
import { encodeJson } from '../../api/entry.js';
import { toPartialFailure } from '../../api/failures.js';
import { viewOf } from '../../keys/view.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { queueCommit } from '../../transactions/queued-commit.js';
import type { PatternInsert } from '../../transactions/commit.js';
import { INSERT, findItem } from '../../transactions/inserts.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import {
  BOOKKEEPING_BYTES,
  parseCustomId,
  createJobCodec,
  stateOf,
  jobKeyToText,
  UnreadableJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import {
  allowContextWhileClosing,
  createJsonNamespace,
  formatSortable,
  type PatternContext,
} from '../pattern-context.js';
import type {
  AddOptions,
  AddResult,
  DeadLetter,
  JobState,
  Queue,
  QueueStats,
} from '../../api/types/queues.js';
import { startWorker } from './worker.js';
import { checkOptions, reportExtra, listOptions } from '../../api/unknown-options.js';
import { expectVersion } from '../../requests/expect.js';

const QUEUE_ADD_OPTIONS = listOptions<AddOptions>()(['delayMs', 'id']);

const MAX_ID_BYTES = 256;
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const ADMIN = Symbol('queue admin');

/** What `kvctl queue` needs beyond the public API. */
export interface QueueAdmin {
  /** Like `stats`, but also returns the id of the job that has been waiting longest. */
  inspect(): Promise<{ stats: QueueStats; oldestId: string | undefined }>;
  /** Like `remove`, but does nothing and returns false unless `id` is a dead letter. */
  removeDeadLetter(id: string): Promise<boolean>;
}

export function getQueueAdmin(queue: Queue<unknown>): QueueAdmin {
  return (queue as Queue<unknown> & { [ADMIN]: QueueAdmin })[ADMIN];
}

/**
 * Implements `kv.queue`. Each job is one key that holds all of its state, so every state change is
 * one compare-and-set and a crash leaves nothing half done. The key starts with the time at which
 * the job is first due. A scan therefore finds the oldest jobs first, and can stop before the
 * delayed ones.
 *
 * A job with a caller-supplied id also has an index entry, `id/ID`, which is written in the same
 * transaction. A job that runs out of attempts moves to `dead/` as a dead letter. A value that
 * is not a valid job is set aside under `unreadable/`. The workers (`startWorker`) do both moves.
 */
export function createJobQueue<T>(context: PatternContext): Queue<T> {
  const { connection } = context;
  // A Kv for each of these prefixes. They keep working while the connection closes, so that calls
  // in flight can finish.
  const keys = createQueueKeys<T>(allowContextWhileClosing(context));
  const { jobs, dead, ids, unreadable } = keys;
  const rawDeadLetters = dead.withCodec(bytesCodec);
  const commit = (items: readonly TransactionItem[], insert: PatternInsert) =>
    runLinearizable(viewOf(jobs), {}, (retry) => queueCommit(retry, items, [insert]));
  const add = async (data: T, options: AddOptions): Promise<AddResult> => {
    const { id, delayMs, json } = checkJob(keys, data, options);
    if (!connection.hasConnected) {
      // Due times use the cluster's clock, which is known only after the first handshake with a
      // node.
      await connection.waitUntilConnected(context.timeoutMs);
      // Retry with the data as it was encoded, because the caller may have modified it meanwhile.
      return add(jsonCodec.decode(json) as T, { id, delayMs });
    }
    const state = delayMs > 0 ? 'delayed' : 'waiting';
    if (id === undefined) {
      const { key, record } = newJob(keys, data, delayMs);
      await jobs.put(key, record);
      return { id: key, added: true, state };
    }
    const insert = buildJobInsert(keys, data, options);
    await commit([], insert);
    return { id, added: insert.existing === undefined, state: insert.existing ?? state };
  };
  // A caller-supplied id is looked up in the index. A generated id is the job's key itself.
  const findKey = async (id: string): Promise<string> => (await ids.get(id)) ?? id;
  const retryDeadLetter = async (id: string): Promise<string | undefined> => {
    const key = await findKey(id);
    const { data } = parseJsonFields<DeadLetter<T>>(await rawDeadLetters.get(key));
    if (data === undefined) return undefined;
    const customId = parseCustomId(key);
    if (customId !== undefined) {
      const deletion: TransactionItem = {
        key: viewOf(dead).storedKey(key),
        // An empty expectation makes the item unconditional.
        expect: NO_BYTES,
        write: { kind: 'delete' },
      };
      await commit([deletion], buildJobInsert(keys, data, { id: customId }, key));
      return customId;
    }
    const { id: newId } = await add(data, {});
    await dead.delete(key).catch((error: unknown) => {
      throw toPartialFailure(error, `The job was added as ${newId}. Remove the dead letter.`);
    });
    return newId;
  };
  const remove = async (id: string, key: string): Promise<void> => {
    // Delete an unreadable value first, because its dead letter is the only pointer to it.
    await unreadable.delete(key);
    const hasIndexEntry = key !== id;
    try {
      if (hasIndexEntry) {
        // Use a transaction, because a crash between separate deletes would leave the id behind
        // forever.
        const withId = ids.transaction().check(id, { value: key }).delete(id);
        const { committed } = await withId.in(jobs).delete(key).in(dead).delete(key).commit();
        if (committed) return;
        // The index entry has changed in the meantime, so delete only the job.
      }
      await jobs.delete(key, LINEARIZABLE);
      await dead.delete(key, LINEARIZABLE);
    } catch (error) {
      throw toPartialFailure(error, 'Make the same call again.');
    }
  };
  const admin: QueueAdmin = {
    inspect: () => connection.call(() => inspectQueue(keys)),
    removeDeadLetter: (id) =>
      connection.call(async () => {
        // A retried job gets a new key, so this key cannot become a live job in the meantime.
        const key = await findKey(id);
        if ((await rawDeadLetters.get(key)) === undefined) return false;
        await remove(id, key);
        return true;
      }),
  };
  const queue: Queue<T> = {
    async add(data, options = {}, extra?: unknown) {
      reportExtra(connection, 'queue.add', extra);
      return (await connection.call(() => add(data, options))).id;
    },
    async tryAdd(data, options, extra?: unknown) {
      reportExtra(connection, 'queue.tryAdd', extra);
      return connection.call(() => add(data, options ?? {}));
    },
    work: (handler, options = {}) => startWorker(keys, handler, options),
    async stats(extra?: unknown) {
      reportExtra(connection, 'queue.stats', extra);
      return (await admin.inspect()).stats;
    },
    async *deadLetters(extra?: unknown) {
      reportExtra(connection, 'queue.deadLetters', extra);
      // Unlike `rawDeadLetters`, this Kv stops working as soon as the connection starts to close.
      for await (const entry of createQueueKeys(context).dead.withCodec(bytesCodec).scan()) {
        const key = jobKeyToText(entry.key);
        const {
          data,
          attempts = 0,
          error = `The key ${keys.prefix}dead/${key} does not hold a dead letter.`,
          failedAtMs = entry.version.wallMs,
        } = parseJsonFields<DeadLetter<T>>(entry.value);
        // A dead letter has no id entry if its job was removed while it was failing. Its key then
        // serves as its id.
        const customId = parseCustomId(key);
        const id = customId && (await ids.get(customId)) === key ? customId : key;
        yield { id, data: data as T, attempts, error, failedAtMs };
      }
    },
    async retry(id, extra?: unknown) {
      reportExtra(connection, 'queue.retry', extra);
      return connection.call(() => retryDeadLetter(id));
    },
    async remove(id, extra?: unknown) {
      reportExtra(connection, 'queue.remove', extra);
      return connection.call(async () => remove(id, await findKey(id)));
    },
  };
  return Object.assign(queue, {
    [ADMIN]: admin,
    // This internal method lets transactions and sagas add a job as part of their commit.
    [INSERT]: (data: T, options: AddOptions) => buildJobInsert(keys, data, options),
  });
}

function createQueueKeys<T>(context: PatternContext): QueueKeys<T> {
  const { kv, connection } = context;
  return {
    prefix: jobKeyToText(viewOf(kv).prefix),
    jobs: createJsonNamespace(context, 'job/').withCodec(createJobCodec<T>()),
    dead: createJsonNamespace(context, 'dead/'),
    ids: createJsonNamespace(context, 'id/').withCodec({ ...textCodec, decode: jobKeyToText }),
    unreadable: createJsonNamespace(context, 'unreadable/').withCodec(bytesCodec),
    connection,
  };
}

function checkJob<T>({ connection }: QueueKeys<T>, data: T, options: AddOptions) {
  checkOptions(connection, 'queue.add', QUEUE_ADD_OPTIONS, options);
  const { id } = options;
  if (id !== undefined && typeof id !== 'string')
    throw invalidArgument('id', 'must be a string. The data comes first: a job has no name.');
  if (id !== undefined) {
    const idBytes = encodeText('id', id).length;
    if (idBytes < 1 || idBytes > MAX_ID_BYTES)
      throw invalidArgument('id', `has ${idBytes} bytes, must have 1 to ${MAX_ID_BYTES}`);
  }
  const delayMs = checkInteger('delayMs', options.delayMs ?? 0, 0, MAX_TTL_MS);
  const json = encodeJson(data, connection.strict);
  const limit = connection.limits.maxValueBytes - BOOKKEEPING_BYTES;
  if (json.length > limit)
    throw invalidArgument('data', `has ${json.length} bytes, the limit is ${limit}`);
  return { id, delayMs, json };
}

function newJob<T>({ connection }: QueueKeys<T>, data: T, delayMs: number) {
  const stamp = connection.stamp();
  const record: JobRecord<T> = { data, dueAtMs: stamp.wallMs + delayMs, attempts: 0 };
  return { key: `${formatSortable(record.dueAtMs)}-${formatVersion(stamp)}`, record };
}

interface JobInsert extends PatternInsert {
  /**
   * The state of the job that already had this id at the last commit attempt, or undefined if the
   * id was free.
   */
  existing: JobState | undefined;
}

/**
 * Builds the transaction items that add a job unless its id is in use. `requeuedDeadKey` is the key
 * of a dead letter that is being requeued, which does not count as using the id.
 */
function buildJobInsert<T>(
  keys: QueueKeys<T>,
  input: T,
  options: AddOptions,
  requeuedDeadKey?: string,
): JobInsert {
  const { jobs, dead, ids, connection } = keys;
  const { id, delayMs, json } = checkJob(keys, input, options);
  // Copy the data, because the caller may modify its object before the commit.
  const data = jsonCodec.decode(json) as T;
  const readJobState = async (key: string, request: TransactionOptions) => {
    const readOptions = { ...request, ...LINEARIZABLE };
    // Read the job first, because a dead letter is written before its job is deleted.
    const job = await jobs.get(key, readOptions);
    if (job !== undefined) return stateOf(job, connection.stamp().wallMs);
    const deadLetter = await dead.withCodec(bytesCodec).getEntry(key, readOptions);
    return deadLetter === undefined ? undefined : 'dead';
  };
  const insert: JobInsert = {
    existing: undefined,
    connection,
    conflictsOn: id && `${keys.prefix}id ${id}`,
    isConditional: false,
    async items(earlier, request) {
      if (!connection.hasConnected)
        await connection.waitUntilConnected(request.timeoutMs, request.signal);
      const job = newJob(keys, data, delayMs);
      const key = id === undefined ? job.key : `${job.key}#${id}`;
      const write = { kind: 'put', value: jsonCodec.encode(job.record) } as const;
      const put = { key: viewOf(jobs).storedKey(key), expect: NO_BYTES, write };
      if (id === undefined) return [put];
      const idKey = viewOf(ids).storedKey(id);
      // An earlier item of the same transaction already uses this id.
      if (findItem(idKey, earlier)) return [];
      const idEntry = await ids.getEntry(id, { ...request, ...LINEARIZABLE });
      const expect = expectVersion(idEntry?.version);
      // The index entry may be stale, so the id is in use only if the job that it names exists.
      const mayExist = idEntry?.value && idEntry.value !== requeuedDeadKey;
      insert.existing = mayExist ? await readJobState(idEntry.value, request) : undefined;
      // If the id is in use, write nothing, and only check that its index entry is unchanged.
      if (insert.existing !== undefined) return [{ key: idKey, expect, write: undefined }];
      return [put, { key: idKey, expect, write: { kind: 'put', value: textCodec.encode(key) } }];
    },
  };
  return insert;
}

async function inspectQueue<T>({
  jobs,
  dead,
  connection,
}: QueueKeys<T>): ReturnType<QueueAdmin['inspect']> {
  const stats = { waiting: 0, delayed: 0, running: 0, oldestAgeMs: 0, dead: 0 };
  let oldest: { key: string; dueAtMs: number } | undefined;
  for await (const { key, value } of jobs.scan()) {
    const nowMs = connection.stamp().wallMs;
    const state = stateOf(value, nowMs);
    stats[state] += 1;
    if (value instanceof UnreadableJob || state !== 'waiting') continue;
    stats.oldestAgeMs = Math.max(stats.oldestAgeMs, nowMs - value.dueAtMs);
    if (value.dueAtMs < (oldest?.dueAtMs ?? Infinity))
      oldest = { key: jobKeyToText(key), dueAtMs: value.dueAtMs };
  }
  stats.dead += await dead.count('');
  return { stats, oldestId: oldest && (parseCustomId(oldest.key) ?? oldest.key) };
}

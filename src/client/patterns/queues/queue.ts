import { NO_BYTES } from '../../../core/bytes.js';
import { compareVersions, higherVersion, ZERO_VERSION } from '../../../core/records/version.js';
import { keyAfter } from '../../../core/scans/key-range.js';
import type { TransactionItem } from '../../../core/transactions/transaction.js';
import { bytesCodec, parseJsonFields, textCodec } from '../../api/codecs/codec.js';
import { parseWith } from '../../api/codecs/json.js';
import { cloneJson } from '../../api/entry.js';
import { checkFunction } from '../../api/checks.js';
import { toPartialFailure } from '../../api/failures.js';
import { viewOf } from '../../keys/view.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { commitConditionally } from '../../transactions/conditional-commit.js';
import { INSERT } from '../../transactions/inserts.js';
import {
  parseCustomId,
  createJobCodec,
  stateOf,
  jobKeyToText,
  UnreadableJob,
  type QueueKeys,
} from './job-record.js';
import {
  allowContextWhileClosing,
  createJsonNamespace,
  parseSchemaOption,
  type PatternContext,
} from '../pattern-context.js';
import type { Kv } from '../../api/types/kv.js';
import type { Entry } from '../../api/types/options.js';
import type { SchemaOptions } from '../../api/types/patterns.js';
import type {
  AddOptions,
  AddResult,
  DeadLetter,
  JobHandler,
  JobState,
  Queue,
  QueueStats,
} from '../../api/types/queues.js';
import { forLease } from '../renewals.js';
import { checkJob, JobInsert } from './job-insert.js';
import { startWorker } from './worker.js';
import { checkNoExtra, checkNothingAfter } from '../../api/unknown-options.js';
import { expectVersion } from '../../requests/expect.js';
import { checkOutsideCallback } from '../../api/running-callback.js';

const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const ADMIN = Symbol('queue admin');

/** What `kvctl queue` and the HTTP gateway need beyond the public API. */
export interface QueueAdmin {
  readonly keys: QueueKeys<unknown>;
  /** Like `stats`, but also returns the id of the job that has been waiting longest. */
  inspect(): Promise<{ stats: QueueStats; oldestId: string | undefined }>;
  /** Like `remove`, but does nothing and returns false unless `id` is a dead letter. */
  removeDeadLetter(id: string): Promise<boolean>;
}

export function getQueueAdmin(queue: Queue<unknown>): QueueAdmin {
  return (queue as Queue<unknown> & { [ADMIN]: QueueAdmin })[ADMIN];
}

/**
 * Implements `kv.queue`. Each job is one key that holds all of its state, so a worker claims,
 * renews or requeues it with one compare-and-set. The key starts with the time at which the job is
 * first due. A scan therefore finds the oldest jobs first, and can stop before the delayed ones.
 *
 * A job with a caller-supplied id also has an index entry, `id/ID`, which is written in the same
 * transaction. A job that runs out of attempts moves to `dead/` as a dead letter. A value that
 * is not a valid job is set aside under `unreadable/`. The workers (`startWorker`) do both moves.
 */
export function createJobQueue<T>(
  context: PatternContext,
  queueOptions: SchemaOptions<T> | undefined,
): Queue<T> {
  const { connection } = context;
  const schema = parseSchemaOption('queue', queueOptions);
  // These namespaces keep working while the connection closes, so that calls in flight can finish.
  const keys = createQueueKeys<T>(allowContextWhileClosing(context));
  const { jobs, dead, ids, unreadable } = keys;
  const rawDeadLetters = dead.withCodec(bytesCodec);
  const createInsert = (data: T, options: AddOptions) =>
    new JobInsert(keys, checkJob(connection, data, options, schema));
  // Commits a transaction that adds the job, together with any other checks and writes in `items`.
  const commit = (items: readonly TransactionItem[], insert: JobInsert<T>) =>
    runLinearizable(viewOf(jobs), /* options */ {}, (retry) =>
      commitConditionally(retry, items, [insert]),
    );
  // The state `done` means that a job with this id has succeeded, and its id is still kept.
  const add = async (insert: JobInsert<T>): Promise<AddResult<JobState | 'done'>> => {
    // Due times use the cluster's clock, which is known only after the first handshake with a node.
    if (!connection.hasConnected) await connection.waitUntilConnected(context.timeoutMs);
    if (insert.job.id === undefined) {
      const { key, record } = insert.createRecord();
      await jobs.put(key, record);
    } else await commit([], insert);
    return insert.result;
  };
  // A caller-supplied id is looked up in the index. A generated id is the job's key itself.
  const findKey = async (id: string): Promise<string> => (await ids.get(id)) ?? id;
  // Replaces a dead letter with a new job. Returns the job's id, or undefined if nothing was added.
  const retryDeadLetter = async (id: string): Promise<string | undefined> => {
    const key = await findKey(id);
    const letter = await rawDeadLetters.getEntry(key);
    const { data, keepIdMs } = parseJsonFields<DeadLetter<T> & AddOptions>(letter?.value);
    if (data === undefined) return undefined;
    const customId = parseCustomId(key);
    const insert = new JobInsert(
      keys,
      { data, id: customId, delayMs: 0, keepIdMs },
      /* requeuedKey */ key,
    );
    const write = { kind: 'delete' } as const;
    const deletions = [
      { key: viewOf(dead).storedKey(key), expect: expectVersion(letter?.version), write },
      // A worker may have crashed between writing the dead letter and deleting the job. The next
      // worker would then write the dead letter again, so delete the old job too. An empty `expect`
      // means no condition.
      { key: viewOf(jobs).storedKey(key), expect: NO_BYTES, write },
    ];
    const { kind } = await commit(deletions, insert);
    return kind === 'committed' ? (customId ?? insert.key) : undefined;
  };
  // Deletes a job or dead letter, and everything that belongs to it. `key` is `findKey(id)`.
  const remove = async (id: string, key: string): Promise<void> => {
    // If the job was set aside under `unreadable/`, delete that value first, because its dead
    // letter is the only pointer to it.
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
    keys,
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
  // `extra` catches a surplus argument, such as misplaced options, so that it is refused.
  const queue: Queue<T> = {
    async add(data, options = {}, extra?: unknown) {
      checkNoExtra('queue.add', extra);
      checkOutsideCallback('queue.add');
      return (await connection.call(() => add(createInsert(data, options)))).id;
    },
    async tryAdd(data: T, options: AddOptions, extra?: unknown) {
      checkNoExtra('queue.tryAdd', extra);
      checkOutsideCallback('queue.tryAdd');
      return connection.call(() => add(createInsert(data, options ?? {}))) as Promise<AddResult>;
    },
    work(handler, options = {}, extra?: unknown) {
      checkNothingAfter('queue.work', extra);
      checkFunction('handler', handler);
      if (schema === undefined) return startWorker(keys, handler, options);
      // The schema gets a copy, so that it cannot change the data that a requeue writes back.
      const parseAndHandle: JobHandler<T> = (data, job) =>
        handler(parseWith(schema, 'data', cloneJson(data)), job);
      return startWorker(keys, parseAndHandle, options);
    },
    async stats(extra?: unknown) {
      checkNoExtra('queue.stats', extra);
      return (await admin.inspect()).stats;
    },
    async *deadLetters(extra?: unknown) {
      checkNoExtra('queue.deadLetters', extra);
      // Unlike `rawDeadLetters`, this Kv stops working as soon as the connection starts to close.
      for await (const entry of scanExisting(createQueueKeys(context).dead.withCodec(bytesCodec))) {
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
      checkNoExtra('queue.retry', extra);
      checkOutsideCallback('queue.retry');
      return connection.call(() => retryDeadLetter(id));
    },
    async remove(id, extra?: unknown) {
      checkNoExtra('queue.remove', extra);
      checkOutsideCallback('queue.remove');
      return connection.call(async () => remove(id, await findKey(id)));
    },
  };
  return Object.assign(queue, {
    [ADMIN]: admin,
    // This internal method lets transactions and sagas add a job as part of their commit.
    [INSERT]: createInsert,
  });
}

function createQueueKeys<T>(context: PatternContext): QueueKeys<T> {
  const { kv, connection } = context;
  const jobs = createJsonNamespace(context, 'job/').withCodec(createJobCodec<T>());
  const dead = createJsonNamespace(context, 'dead/');
  const ids = createJsonNamespace(context, 'id/').withCodec({ ...textCodec, decode: jobKeyToText });
  return {
    prefix: jobKeyToText(viewOf(kv).prefix),
    jobs,
    dead,
    ids,
    leased: { jobs: forLease(jobs), dead: forLease(dead), ids: forLease(ids) },
    unreadable: createJsonNamespace(context, 'unreadable/').withCodec(bytesCodec),
    connection,
  };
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
  stats.dead += await dead.count(/* prefix */ '');
  return { stats, oldestId: oldest && (parseCustomId(oldest.key) ?? oldest.key) };
}

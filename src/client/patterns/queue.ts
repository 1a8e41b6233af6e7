import { invalidArgument } from '../../core/errors.js';
import { MAX_TTL_MS } from '../../core/limits.js';
import { formatVersion } from '../../core/records/version.js';
import { jsonCodec } from '../codec.js';
import { encodeValue } from '../requests/entry.js';
import { checkInteger, checkObject } from '../requests/request-options.js';
import { partlyDone, partOf, sortable, type PatternContext } from './pattern-context.js';
import { BOOKKEEPING_BYTES, type QueueKeys } from './job.js';
import type { Queue, QueueStats } from './queue-types.js';
import { startWorker } from './worker.js';

/**
 * A queue with one key for each job, which holds all of its state. So every step of a job is one
 * compare-and-set, and a crash leaves nothing half done. The id begins with the time at which the
 * job is first due: a scan finds old jobs first, and can end before the delayed ones.
 */
export function queueOn<T>(context: PatternContext): Queue<T> {
  const { session } = context;
  const keys: QueueKeys<T> = {
    jobs: partOf(context, 'job/'),
    dead: partOf(context, 'dead/'),
    session,
  };
  const { jobs, dead } = keys;
  const add: Queue<T>['add'] = async (data, options = {}) => {
    checkObject('options', options);
    const delayMs = checkInteger('delayMs', options.delayMs ?? 0, 0, MAX_TTL_MS);
    const bytes = encodeValue(jsonCodec, data).length;
    const limit = session.limits.maxValueBytes - BOOKKEEPING_BYTES;
    if (bytes > limit) throw invalidArgument('data', `has ${bytes} bytes, the limit is ${limit}`);
    const stamp = session.stamp();
    const dueAtMs = stamp.wallMs + delayMs;
    const id = `${sortable(dueAtMs)}-${formatVersion(stamp)}`;
    await jobs.put(id, { data, dueAtMs, attempts: 0 });
    return id;
  };
  return {
    add,
    work: (handler, options = {}) => startWorker(keys, handler, options),
    stats: () => statsOf(keys),
    async *deadLetters() {
      for await (const { keyText, value } of dead.scan()) yield { id: keyText, ...value };
    },
    async retry(id) {
      const letter = await dead.get(id);
      if (letter === undefined) return undefined;
      const newId = await add(letter.data);
      await dead.delete(id).catch((error: unknown) => {
        throw partlyDone(error, `The job was added as ${newId}. Remove the dead letter.`);
      });
      return newId;
    },
    async remove(id) {
      await jobs.delete(id, { consistency: 'LINEARIZABLE' });
      await dead.delete(id, { consistency: 'LINEARIZABLE' }).catch((error: unknown) => {
        throw partlyDone(error, 'Make the same call again.');
      });
    },
  };
}

async function statsOf<T>({ jobs, dead, session }: QueueKeys<T>): Promise<QueueStats> {
  const stats = { waiting: 0, delayed: 0, running: 0, oldestAgeMs: 0 };
  for await (const { value } of jobs.scan()) {
    const ageMs = session.stamp().wallMs - value.dueAtMs;
    stats[ageMs >= 0 ? 'waiting' : value.claim === undefined ? 'delayed' : 'running'] += 1;
    stats.oldestAgeMs = Math.max(stats.oldestAgeMs, ageMs);
  }
  return { ...stats, dead: await dead.count('') };
}

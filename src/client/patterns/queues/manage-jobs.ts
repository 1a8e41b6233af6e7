// Retries and removes jobs by their ids.

import { parseJsonFields } from '../../api/codecs/codec.js';
import { parseJobId, UnreadableJob, type JobRecord } from './job-record.js';
import type { JobTransaction } from './job-transaction.js';

/** What a removal may delete. Only 'anything' also frees an id that is kept after a success. */
export type Removable = 'anything' | 'job' | 'dead letter';

/**
 * Replaces a dead letter with a job of the same id. Returns the id, or undefined if there is none.
 */
export async function retryDeadLetter<T>(
  tx: JobTransaction<T>,
  id: string,
): Promise<string | undefined> {
  const key = await tx.findKey(id);
  const { data, keepIdMs } = parseJsonFields<JobRecord<T>>(await tx.dead.get(key));
  if (data === undefined) return undefined;
  // A dead letter that is known by its key must not take its id back from a newer job.
  const jobId = parseJobId(key);
  if (((await tx.ids.get(jobId)) || key) !== key) return undefined;
  tx.dead.delete(key);
  // A worker may have crashed between writing the dead letter and deleting the job. The next worker
  // would then write the dead letter again.
  tx.jobs.delete(key);
  tx.putJob(jobId, { data, dueAtMs: tx.nowMs(), attempts: 0, keepIdMs });
  return jobId;
}

/** Deletes a job or dead letter with all that belongs to it. Returns whether there was one. */
export async function removeJob<T>(
  tx: JobTransaction<T>,
  id: string,
  removable: Removable,
): Promise<boolean> {
  const key = await tx.findKey(id);
  const [job, letter] = await Promise.all([tx.getJob(key), tx.dead.get(key)]);
  const target = { anything: job ?? letter, job, 'dead letter': letter }[removable];
  if (target === undefined && removable !== 'anything') return false;
  const jobId = key === id ? parseJobId(key) : id;
  if ((await tx.ids.get(jobId)) === key) tx.ids.delete(jobId);
  if (target === undefined) return false;
  for (const namespace of [tx.jobs, tx.dead, tx.unreadable]) namespace.delete(key);
  // The job that this one has replaced may still be running.
  if (!(job instanceof UnreadableJob) && job?.follows) tx.jobs.delete(job.follows);
  return true;
}

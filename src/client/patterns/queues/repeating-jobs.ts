// A repeating job is a stored job that never runs itself. When it is due, a worker replaces it with
// an ordinary job for this *tick*, and a copy of itself that is due at the next tick. That is one
// transaction, so each tick gets exactly one job.

import { Cron, CronPattern } from 'croner';
import { invalidArgument } from '../../../core/errors.js';
import { typeOf } from '../../api/codecs/codec.js';
import { parseJobId, UnreadableJob, type QueueKeys, type Repeat } from './job-record.js';
import { JobTransaction } from './job-transaction.js';

const MAX_CRON_LENGTH = 200;
const CRON_EXAMPLE = 'such as "30 2 * * *" for 02:30 each day';

/** Validates the options `cron` and `timeZone`. */
export function checkRepeat(cron: string, timeZone: string, nowMs: number): Repeat {
  if (typeof cron !== 'string' || cron.length > MAX_CRON_LENGTH) {
    const rule = `must be a cron expression of up to ${MAX_CRON_LENGTH} characters`;
    throw invalidArgument('cron', `${rule}, ${CRON_EXAMPLE}`);
  }
  try {
    // `Cron` alone would also accept a date.
    void new CronPattern(cron);
  } catch (error) {
    const reason = (error as Error).message.replace('CronPattern: ', '');
    throw invalidArgument('cron', `must be a cron expression, ${CRON_EXAMPLE}: ${reason}`);
  }
  try {
    void new Intl.DateTimeFormat('en', { timeZone });
  } catch {
    const given = typeof timeZone === 'string' ? JSON.stringify(timeZone) : typeOf(timeZone);
    throw invalidArgument('timeZone', `must be an IANA name such as "Europe/Berlin", got ${given}`);
  }
  if (findTickAfter({ cron, timeZone }, nowMs) === undefined)
    throw invalidArgument('cron', `${JSON.stringify(cron)} matches no time in the future`);
  return { cron, timeZone };
}

export function findTickAfter({ cron, timeZone }: Repeat, afterMs: number): number | undefined {
  return new Cron(cron, { timezone: timeZone }).nextRun(new Date(afterMs))?.getTime();
}

/**
 * Adds the job for the tick of the repeating job with this key, unless another worker has done so.
 * Later ticks that have passed already are skipped.
 */
export function addTick<T>(keys: QueueKeys<T>, key: string): Promise<void> {
  return JobTransaction.run(keys, async (tx) => {
    const job = await tx.getJob(key);
    if (job instanceof UnreadableJob || job?.repeat === undefined) return;
    const { data, dueAtMs, repeat } = job;
    const id = parseJobId(key);
    tx.jobs.delete(key);
    tx.putJob(`${id}@${new Date(dueAtMs).toISOString()}`, { data, dueAtMs, attempts: 0 });
    const nextAtMs = findTickAfter(repeat, Math.max(dueAtMs, tx.nowMs()));
    if (nextAtMs === undefined) tx.ids.delete(id);
    else tx.putJob(id, { data, dueAtMs: nextAtMs, attempts: 0, repeat });
  });
}

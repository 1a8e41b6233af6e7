// Runs a job once per night, however many instances of the service there are.

import type { Kv } from 'quorate';

export async function nightlyDigest(
  kv: Kv<string>,
  send: (idempotencyKey: string) => Promise<void>,
  cron = '30 2 * * *',
) {
  const digests = kv.queue('digest');
  await digests.add(null, { id: 'nightly', cron, timeZone: 'Europe/Berlin' });
  return digests.work((_, job) => send(job.id));
}

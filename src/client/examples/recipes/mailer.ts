// A job queue for mail. A job can run more than once, so its id is passed to the mail service,
// which can then discard duplicates.

import type { Kv } from 'quorate';

export function mailer(kv: Kv<string>) {
  const mails = kv.queue<{ to: string }>('mail');
  return {
    remindTomorrow: (to: string) => mails.add({ to }, { delayMs: 24 * 3_600_000 }),
    start: (send: (to: string, idempotencyKey: string) => Promise<void>) =>
      mails.work((mail, job) => send(mail.to, job.id), { retries: 3, concurrency: 4 }),
  };
}

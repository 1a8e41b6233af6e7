// Runs a job once per day, however many instances of the service there are.

import type { Kv } from 'quorate';

const DAY_MS = 86_400_000;

export function nightlyDigest(kv: Kv<string>, send: (day: string) => Promise<void>) {
  const digests = kv.queue<string>('digest');
  async function addYesterday(): Promise<void> {
    const day = new Date(Date.now() - DAY_MS).toISOString().slice(0, 10);
    await digests.add(day, { id: `digest/${day}`, keepIdMs: 2 * DAY_MS });
  }
  const tick = () => void addYesterday().catch(console.error);
  const timer = setInterval(tick, 600_000);
  tick();
  const worker = digests.work(send);
  return {
    async stop() {
      clearInterval(timer);
      await worker.stop();
    },
  };
}

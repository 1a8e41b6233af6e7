import assert from 'node:assert/strict';
import type { Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { Deliveries } from './deliveries.js';
import { valueOf } from './ledger.js';
import type { Workload } from './workload.js';

/** Transactions that commit a key and a job, and a worker that deletes each job's key. */
export function jobs(kv: Kv<string>): Workload<'job'> {
  const queue = kv.queue<number>('orders');
  const deliveries = new Deliveries();
  let withoutKey = 0;
  const commit = (id: number) =>
    kv.transaction((tx) => {
      tx.put(`order/${id}`, valueOf(id));
      tx.add(queue, id);
    });
  const worker = queue.work(
    async (id) => {
      const value = await kv.get(`order/${id}`);
      // A job may run twice, and only its first run must find the key.
      if (deliveries.receive(id) && value !== valueOf(id)) withoutKey++;
      await kv.delete(`order/${id}`);
    },
    { concurrency: 16 },
  );
  return {
    operations: { job: () => deliveries.send(commit) },
    async check() {
      await eventually('the queue is empty', async () => {
        const { waiting, delayed, running, dead } = await queue.stats();
        assert(dead === 0, `${dead} jobs are dead letters`);
        return waiting + delayed + running === 0;
      });
      await worker.stop();
      deliveries.check();
      assert(withoutKey === 0, `${withoutKey} jobs did not find their key`);
      for await (const { keyText } of kv.scan({ prefix: 'order/' }))
        assert.fail(`no job has deleted ${keyText}`);
    },
  };
}

import type { Client, JobData } from './client.js';
import { loadPeer } from './peers.js';

export interface BullMqTarget {
  readonly library: 'bullmq';
  readonly peers: string;
  readonly connection: { readonly host: string; readonly port: number };
}

interface Connected {
  waitUntilReady(): Promise<unknown>;
  close(): Promise<void>;
}

interface BullMq {
  Queue: new (
    name: string,
    options: object,
  ) => Connected & {
    add(name: string, data: JobData, options?: { jobId: string }): Promise<unknown>;
    addBulk(jobs: { name: string; data: JobData }[]): Promise<unknown>;
  };
  Worker: new (
    name: string,
    handler: (job: { data: JobData }) => Promise<void>,
    options: object,
  ) => Connected;
}

export async function connectBullMq({ peers, connection }: BullMqTarget): Promise<Client> {
  const { Queue, Worker } = await loadPeer<BullMq>(peers, 'bullmq');
  return {
    async open(name) {
      const queue = new Queue(name, { connection, defaultJobOptions: { removeOnComplete: true } });
      await queue.waitUntilReady();
      return {
        add: (data, jobId) => queue.add('job', data, jobId === undefined ? undefined : { jobId }),
        addBulk: (jobs) => queue.addBulk(jobs.map((data) => ({ name: 'job', data }))),
        async work(handler, { concurrency }) {
          const worker = new Worker(name, ({ data }) => handler(data), { connection, concurrency });
          await worker.waitUntilReady();
          return { [Symbol.asyncDispose]: () => worker.close() };
        },
        [Symbol.asyncDispose]: () => queue.close(),
      };
    },
    async [Symbol.asyncDispose]() {},
  };
}

import type * as Sdk from '../../../src/index.js';
import { loadModule } from '../../released/releases.js';
import type { Client, JobData } from './client.js';

export interface QuorateTarget {
  readonly library: 'quorate';
  readonly checkout: string;
  readonly endpoints: readonly string[];
}

/** The SDK of 0.11.0 has no `addMany`. */
type AnyQueue = Pick<Sdk.Queue<JobData>, 'add' | 'work'> & {
  addMany?(jobs: readonly { data: JobData }[]): Promise<unknown>;
};

export async function connectQuorate({ checkout, endpoints }: QuorateTarget): Promise<Client> {
  const { connect } = await loadModule<typeof Sdk>(checkout, 'src/index.js');
  const kv = await connect({ endpoints, timeoutMs: 30_000 });
  return {
    async open(name) {
      const queue: AnyQueue = kv.queue<JobData>(name);
      return {
        add: (data, id) => (id === undefined ? queue.add(data) : queue.add(data, { id })),
        addBulk: (jobs) =>
          queue.addMany?.(jobs.map((data) => ({ data }))) ??
          Promise.all(jobs.map((data) => queue.add(data))),
        work: async (handler, { concurrency, backoffMs }) =>
          queue.work(handler, {
            concurrency,
            ...(backoffMs !== undefined && { backoffMs, onError: () => {} }),
          }),
        async [Symbol.asyncDispose]() {},
      };
    },
    [Symbol.asyncDispose]: () => kv.close(),
  };
}

import { eventually } from '../../support/eventually.js';
import { tell } from '../speed/turns.js';
import type { Client, JobData } from './client.js';
import { loadPeer } from './peers.js';

export interface GraphileTarget {
  readonly library: 'graphile';
  readonly peers: string;
  readonly connectionString: string;
  readonly isBatched: boolean;
}

interface Graphile {
  Logger: new (factory: () => (level: string, message: string) => void) => object;
  makeWorkerUtils(options: object): Promise<{
    addJob(task: string, payload: JobData, spec?: { jobKey: string }): Promise<unknown>;
    addJobs(jobs: { identifier: string; payload: JobData }[]): Promise<unknown>;
    release(): Promise<void>;
  }>;
  run(options: object): Promise<{ stop(): Promise<void> }>;
}

interface Pg {
  Pool: new (options: object) => {
    on(event: string, listener: (client: NodeJS.EventEmitter) => void): void;
    query(text: string): Promise<{ rowCount: number }>;
    end(): Promise<void>;
  };
}

/** For 64 callers, 64 running jobs, and the listener for new jobs. */
const POOL_SIZE = 129;
/** The settings of Graphile Worker's own performance figures. */
const BATCHING = { localQueue: { size: 500 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 };

export async function connectGraphile(target: GraphileTarget): Promise<Client> {
  const { peers, connectionString, isBatched } = target;
  const graphile = await loadPeer<Graphile>(peers, 'graphile-worker');
  const { Pool } = await loadPeer<Pg>(peers, 'pg');
  // Connections stay open between runs, because each costs the server a new process.
  const pgPool = new Pool({ connectionString, max: POOL_SIZE, idleTimeoutMillis: 0 });
  // Graphile Worker requires these listeners. A lost connection also fails its query.
  pgPool.on('error', () => {});
  pgPool.on('connect', (client) => client.on('error', () => {}));
  const logger = new graphile.Logger(() => (level, message) => {
    if (level === 'error' || level === 'warning') tell(`Graphile Worker: ${message}`);
  });
  const isEmpty = async (rows: string) =>
    (await pgPool.query(`select from ${rows} limit 1`)).rowCount === 0;
  return {
    // A named queue would run its jobs one at a time, so each queue is a schema.
    async open(schema) {
      const shared = { pgPool, schema, logger };
      const utils = await graphile.makeWorkerUtils(shared);
      return {
        add: (data, jobKey) =>
          utils.addJob('job', data, jobKey === undefined ? undefined : { jobKey }),
        addBulk: (jobs) => utils.addJobs(jobs.map((payload) => ({ identifier: 'job', payload }))),
        async work(job, { concurrency, isUntimed }) {
          const runner = await graphile.run({
            ...shared,
            concurrency,
            taskList: { job },
            parsedCronItems: [],
            noHandleSignals: true,
            preset: { worker: isBatched || isUntimed ? BATCHING : {} },
          });
          return { [Symbol.asyncDispose]: () => runner.stop() };
        },
        async [Symbol.asyncDispose]() {
          await utils.release();
          // A producer in another process may have closed the queue already.
          if (await isEmpty(`pg_namespace where nspname = '${schema}'`)) return;
          // A stopped runner may still be deleting a batch of completed jobs.
          await eventually('all jobs are deleted', () => isEmpty(`${schema}._private_jobs`));
          // Otherwise, autovacuum would clean the table during another contender's turn.
          await pgPool.query(`drop schema ${schema} cascade`);
        },
      };
    },
    [Symbol.asyncDispose]: () => pgPool.end(),
  };
}

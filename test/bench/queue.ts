// Jobs per second through a queue with 8 workers, and the time from adding a job to its start.
//
//     npm run bench -- queue [--jobs 2000] [--bullmq FOLDER] [--redis PROGRAM]
//
// With FOLDER, in which `npm install bullmq ioredis` was run, it also measures BullMQ on one
// redis-server with `appendfsync always`. Each worker has its own connection; all are in this
// process.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import { resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { connect } from '../../src/index.js';
import { eventually } from '../support/eventually.js';
import { freePorts } from '../support/ports.js';
import { ProcessCluster } from '../support/process-cluster.js';
import { removeTempFolder, tempFolder } from '../support/temp-folder.js';

interface Contender {
  add(): Promise<unknown>;
  /** Starts a worker, and resolves with what stops it. */
  work(handler: () => Promise<void>, concurrency: number): Promise<() => Promise<void>>;
}

const WORKERS = 8;
const LONE_JOBS = 30;
const MAIL = { to: 'ada@example.org', text: 'x'.repeat(200) };

const { values } = parseArgs({
  options: {
    jobs: { type: 'string', default: '2000' },
    bullmq: { type: 'string' },
    redis: { type: 'string', default: 'redis-server' },
  },
});
const jobs = Number(values.jobs);

console.log('| queue | jobs at a time in each worker | added/s | done/s | add to start, median |');
await quorate();
if (values.bullmq !== undefined) await bullmq(values.bullmq);

async function measure(name: string, queue: Contender): Promise<void> {
  // The first round is not reported: code that is not compiled yet costs several times as much.
  for (const [round, concurrency] of [16, 1, 16].entries()) {
    const addMs = await timed(() => Promise.all(Array.from({ length: jobs }, () => queue.add())));
    let left = 0;
    let finish: () => void;
    const started = (count: number) =>
      new Promise<void>((done) => {
        [left, finish] = [count, done];
      });
    const handler = async () => {
      if (--left === 0) finish();
    };
    const working = timed(() => started(jobs));
    const stops = await Promise.all(
      Array.from({ length: WORKERS }, () => queue.work(handler, concurrency)),
    );
    const workMs = await working;
    const waits: number[] = [];
    while (waits.length < (round === 0 ? 0 : LONE_JOBS)) {
      await sleep(50);
      const [waitMs] = await Promise.all([timed(() => started(1)), queue.add()]);
      waits.push(waitMs);
    }
    await Promise.all(stops.map((stop) => stop()));
    if (round === 0) continue;
    const median = waits.toSorted((a, b) => a - b)[LONE_JOBS / 2] as number;
    const rates = [addMs, workMs].map((ms) => Math.round((jobs / ms) * 1_000)).join(' | ');
    console.log(`| ${name} | ${concurrency} | ${rates} | ${median.toFixed(1)} ms |`);
  }
}

async function timed(action: () => Promise<unknown>): Promise<number> {
  const beganMs = performance.now();
  await action();
  return performance.now() - beganMs;
}

async function quorate(): Promise<void> {
  await using cluster = await ProcessCluster.start(3);
  const options = { endpoints: cluster.endpoints, timeoutMs: 30_000 };
  await using kv = await connect(options);
  const queue = kv.queue('mail');
  await measure('Quorate, 3 nodes', {
    add: () => queue.add(MAIL),
    async work(handler, concurrency) {
      const own = await connect(options);
      const worker = own.queue('mail').work(handler, { concurrency });
      return () => worker.stop().then(() => own.close());
    },
  });
}

async function bullmq(installedIn: string): Promise<void> {
  type Part = new (...args: unknown[]) => {
    add(...args: unknown[]): Promise<unknown>;
    close(): Promise<void>;
  };
  const load = createRequire(resolve(installedIn, 'package.json'));
  const { Queue, Worker } = load('bullmq') as { Queue: Part; Worker: Part };
  const connection = { host: '127.0.0.1', port: (await freePorts(1))[0] };
  const cwd = tempFolder();
  const durable = ['--appendonly', 'yes', '--appendfsync', 'always', '--save', ''];
  const redis = spawn(
    values.redis,
    ['--bind', connection.host, '--port', `${connection.port}`, ...durable],
    { cwd },
  );
  const ended = once(redis, 'exit');
  process.once('exit', () => redis.kill());
  try {
    let log = '';
    redis.stdout.setEncoding('utf8').on('data', (text: string) => (log += text));
    await eventually('Redis is ready', () => log.includes('Ready to accept'));
    const queue = new Queue('mail', { connection });
    await measure('BullMQ, 1 Redis', {
      add: () => queue.add('mail', MAIL, { removeOnComplete: true }),
      async work(handler, concurrency) {
        const worker = new Worker('mail', handler, { connection, concurrency });
        return () => worker.close();
      },
    });
    await queue.close();
  } finally {
    redis.kill();
    await ended;
    removeTempFolder(cwd);
  }
}

// One timed run of a row.

import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { JobData, JobQueue } from './client.js';
import { connectTo } from './connect.js';
import type { Contender } from './contenders.js';
import { nowMs, produce } from './producer.js';
import type { Row } from './rows.js';
import { Tally } from './tally.js';

/** How long a new worker gets to find its queue empty and to wait for jobs. */
const IDLE_MS = 150;

interface Run {
  /** Resolves with the time at which the first add began. */
  add(from: number, jobs: number): Promise<number>;
  startWorkers(): Promise<void>;
  readonly tally: Tally;
}

/** Adds and runs this many jobs in a new queue. Returns the milliseconds of the timed part. */
export async function timeRun(row: Row, contender: Contender, jobs: number): Promise<number> {
  const name = `jobs_${randomBytes(6).toString('hex')}`;
  const tally = new Tally();
  const handler = handlerOf(row, tally);
  // Everything is ended in reverse order, so the workers stop first.
  const opened: AsyncDisposable[] = [];
  const keep = async <T extends AsyncDisposable>(opening: Promise<T>): Promise<T> => {
    const resource = await opening;
    opened.unshift(resource);
    return resource;
  };
  const queue = await keep(contender.client.open(name));
  const apart = row.isApart ? await keep(contender.producer.open(name)) : undefined;
  const connect = async () => keep((await keep(connectTo(contender.target))).open(name));
  const queues: JobQueue[] =
    row.workers === undefined
      ? [queue]
      : await Promise.all(Array.from({ length: row.workers }, connect));
  const ms = await TIMINGS[row.timing](row, jobs, {
    tally,
    add(from, count) {
      const order = { way: row.way, from, jobs: count };
      return apart?.add(order) ?? produce(queue, order);
    },
    async startWorkers() {
      await Promise.all(queues.map((each) => keep(each.work(handler, row))));
    },
  });
  for (const resource of opened) await resource[Symbol.asyncDispose]();
  return ms;
}

function handlerOf({ handlerMs, backoffMs }: Row, tally: Tally): (data: JobData) => Promise<void> {
  return async (data) => {
    if (handlerMs !== undefined) await sleep(handlerMs);
    tally.record(data);
    if (backoffMs !== undefined) throw new Error('the job has failed');
  };
}

const TIMINGS: Record<Row['timing'], (row: Row, jobs: number, run: Run) => Promise<number>> = {
  async add(_, jobs, run) {
    const beganMs = await run.add(0, jobs);
    const ms = nowMs() - beganMs;
    await run.startWorkers();
    await run.tally.until(jobs);
    return ms;
  },
  async drain(_, jobs, run) {
    await run.add(0, jobs);
    const beganMs = nowMs();
    await run.startWorkers();
    return (await run.tally.until(jobs)) - beganMs;
  },
  through: (row, jobs, run) => timeSteps({ ...row, stepJobs: jobs }, jobs, run),
  step: timeSteps,
};

async function timeSteps({ stepJobs = 1, pauseMs }: Row, jobs: number, run: Run): Promise<number> {
  await run.startWorkers();
  await sleep(IDLE_MS);
  let ms = 0;
  for (let from = 0; from < jobs; from += stepJobs) {
    const beganMs = await run.add(from, stepJobs);
    ms += (await run.tally.until(from + stepJobs)) - beganMs;
    if (pauseMs !== undefined) await sleep(pauseMs);
  }
  return ms;
}

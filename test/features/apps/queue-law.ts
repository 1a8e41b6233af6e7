// A randomized check of the job queue on a simulated cluster. queue-law.virtual.test.ts runs it.

import { claimJob } from '../../../src/client/patterns/queues/job-dispatcher.js';
import { getQueueAdmin } from '../../../src/client/patterns/queues/queue.js';
import { RemoteJob } from '../../../src/client/patterns/queues/remote-job.js';
import type { Link, NodeCall } from '../../../src/io/messages/link.js';
import type { Violation } from '../../sim/check/evidence.js';
import { createStream } from '../../sim/world/seed.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient, injectRandomFault, type Client, REMOTE_WORKER } from './sim-client.js';

export interface QueueRun {
  readonly seed: number;
  /** How many faults to inject. */
  readonly faults: number;
  /** Whether every second worker claims its jobs as the HTTP gateway does for its clients. */
  readonly hasRemoteWorkers?: boolean;
  /** Plants a defect: all calls of the workers go through this function. */
  readonly send?: (call: NodeCall, link: Link) => void;
}

/** What has become of one job. */
interface JobHistory {
  isAdded: boolean;
  runs: number;
  isHandled: boolean;
  /** The ids with which it was added and run. */
  ids: Set<string>;
}

const BACKLOG_JOBS = 300;
const LATER_JOBS = 30;
const WORKERS = 4;
const RETRIES = 2;
/** One job in this many always fails. */
const FAILING_JOB_INTERVAL = 97;
/** The first retry of a failing job is late enough for the job to move to another key. */
const backoffMs = (attempt: number) => (attempt === 1 ? 10_100 : 20);
/** How long the workers have to empty the queue after the last fault. */
const DRAIN_SECONDS = 30;

async function workRemotely(
  { kv, process }: Client,
  handler: (n: number, job: { id: string }) => Promise<void>,
  { retries, leaseMs }: { retries: number; leaseMs: number },
): Promise<void> {
  const { keys } = getQueueAdmin(kv.queue('q'));
  const { signal } = new AbortController();
  const terms = { retries, leaseMs, backoffMs: 0 };
  const step = async (): Promise<void> => {
    const claimed = await claimJob(keys, { ...terms, ...REMOTE_WORKER, waitMs: 20_000, signal });
    if (claimed === undefined) return;
    const job = new RemoteJob(keys, claimed.receipt);
    await handler(claimed.data as number, claimed).then(
      () => job.finish(),
      () => job.finish({ error: 'always', delayMs: backoffMs(claimed.receipt.attempt) }),
    );
  };
  const pause = () => new Promise<void>((resolve) => void process.timers.after(100, resolve));
  while (!keys.connection.closingSignal.aborted) await step().catch(pause);
}

/**
 * Checks the law `jobs-handled`: each added job succeeds or becomes a dead letter, within its
 * attempts and under one id. Without faults, a job that does not fail runs exactly once.
 *
 * Workers of different speeds process a backlog while more jobs are added. Meanwhile, nodes and
 * workers crash, pause and are cut off.
 */
export function checkQueue({
  seed,
  faults,
  hasRemoteWorkers,
  send,
}: QueueRun): Promise<Violation[]> {
  return withSimCluster(3, {}, async (sim) => {
    const random = createStream(seed, 'queue');
    const queue = (await sim.connect()).queue<number>('q');
    const histories = upTo(BACKLOG_JOBS + LATER_JOBS).map((): JobHistory => ({
      isAdded: false,
      runs: 0,
      isHandled: false,
      ids: new Set(),
    }));
    // Every tenth job has an id and a delay.
    const add = async (n: number, target = queue): Promise<void> => {
      const history = histories[n] as JobHistory;
      const id = await target
        .add(n, n % 10 === 0 ? { id: `${n}`, delayMs: n } : {})
        .catch(() => {});
      history.isAdded = id !== undefined;
      if (id !== undefined) history.ids.add(id);
    };
    const workers: Client[] = [];
    const startWorker = async (): Promise<void> => {
      const client = await startClient(sim, `w${seed}-${workers.length}`, send);
      const [concurrency, takesMs] = [random.pick([1, 4, 16]), random.pick([0, 2, 40])];
      const handler = async (n: number, { id }: { id: string }): Promise<void> => {
        const history = histories[n] as JobHistory;
        history.ids.add(id);
        history.runs += 1;
        await new Promise<void>((resolve) => void client.process.timers.after(takesMs, resolve));
        if (n % FAILING_JOB_INTERVAL === 0) throw new Error('always');
        history.isHandled = true;
      };
      const options = { concurrency, retries: RETRIES, backoffMs, leaseMs: 500 };
      if (hasRemoteWorkers && workers.length % 2 === 0)
        for (const _ of upTo(concurrency)) void workRemotely(client, handler, options);
      else client.kv.queue<number>('q').work(handler, { ...options, onError() {} });
      workers.push(client);
    };

    await Promise.all(upTo(BACKLOG_JOBS).map((n) => add(n)));
    for (const _ of upTo(WORKERS)) await startWorker();
    // A worker adds every second job, which it may claim in the put. It may also die before that
    // ends.
    const later = upTo(LATER_JOBS).map(async (n) => {
      await sim.sleep(20 * n);
      if (n % 2 === 0) await add(BACKLOG_JOBS + n);
      else void add(BACKLOG_JOBS + n, random.pick(workers).kv.queue('q'));
    });
    for (const _ of upTo(faults)) {
      await sim.sleep(random.below(30));
      const heal = injectRandomFault(sim, random, random.pick(workers), startWorker);
      await sim.sleep(random.pick([10, 100, 700]));
      await heal();
    }
    await Promise.all(later);
    for (const _ of upTo(2 * DRAIN_SECONDS)) {
      const { waiting, delayed, running } = await queue.stats();
      if (waiting + delayed + running === 0) break;
      await sim.sleep(500);
    }

    const dead = new Set((await all(queue.deadLetters())).map(({ data }) => data));
    return histories.flatMap(({ isAdded, runs, isHandled, ids }, n) => {
      const toViolations = (problem: string): Violation[] => [
        { law: 'jobs-handled', key: `job ${n}`, problem, entries: [] },
      ];
      if (isAdded && !isHandled && !dead.has(n)) return toViolations('is neither handled nor dead');
      if (ids.size > 1) return toViolations(`has had ${ids.size} ids`);
      const expected = n % FAILING_JOB_INTERVAL === 0 ? RETRIES + 1 : 1;
      const isRight = faults === 0 ? runs === expected : runs <= RETRIES + 1;
      return isRight ? [] : toViolations(`has run ${runs} times`);
    });
  });
}

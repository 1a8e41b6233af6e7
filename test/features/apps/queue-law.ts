import { claimJob } from '../../../src/client/patterns/queues/job-dispatcher.js';
import { getQueueAdmin } from '../../../src/client/patterns/queues/queue.js';
import { RemoteJob } from '../../../src/client/patterns/queues/remote-job.js';
import type { Link, NodeCall } from '../../../src/io/messages/link.js';
import type { Violation } from '../../sim/check/evidence.js';
import { createStream } from '../../sim/world/seed.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient, injectRandomFault, type Client } from './sim-client.js';

export interface QueueRun {
  readonly seed: number;
  readonly faults: number;
  /** Whether every second worker claims its jobs as the HTTP gateway does for its clients. */
  readonly hasRemoteWorkers?: boolean;
  /** A deliberate defect: the calls of the workers go through it. */
  readonly send?: (call: NodeCall, link: Link) => void;
}

/** What has become of one job. */
interface Fate {
  isAdded: boolean;
  runs: number;
  isHandled: boolean;
}

const BACKLOG = 300;
const LATER_JOBS = 30;
const WORKERS = 4;
const RETRIES = 2;
/** One job in this many always fails. */
const FAILING = 97;
/** The seconds after healing within which the queue must be empty. */
const SETTLE_S = 30;

async function workRemotely(
  { kv, process }: Client,
  handler: (n: number) => Promise<void>,
  terms: { retries: number; backoffMs: number; leaseMs: number },
): Promise<void> {
  const { keys } = getQueueAdmin(kv.queue('q'));
  const { signal } = new AbortController();
  const step = async (): Promise<void> => {
    const claimed = await claimJob(keys, { ...terms, waitMs: 20_000, signal });
    if (claimed === undefined) return;
    const job = new RemoteJob(keys, claimed.receipt);
    await handler(claimed.data as number).then(
      () => job.finish(),
      () => job.finish('always'),
    );
  };
  const pause = () => new Promise<void>((resolve) => void process.timers.after(100, resolve));
  while (!keys.connection.closingSignal.aborted) await step().catch(pause);
}

/**
 * Law `jobs-handled`. Workers of different speeds do a backlog, and jobs that come meanwhile. Nodes
 * and workers crash, stand still and are cut off.
 */
export function checkQueue({
  seed,
  faults,
  hasRemoteWorkers,
  send,
}: QueueRun): Promise<Violation[]> {
  return withSimCluster(3, {}, async (sim) => {
    const stream = createStream(seed, 'queue');
    const queue = (await sim.connect()).queue<number>('q');
    const fates = upTo(BACKLOG + LATER_JOBS).map((): Fate => ({
      isAdded: false,
      runs: 0,
      isHandled: false,
    }));
    const add = (n: number) =>
      queue.add(n, n % 10 === 0 ? { id: `${n}`, delayMs: n } : {}).then(
        () => ((fates[n] as Fate).isAdded = true),
        () => false,
      );
    const workers: Client[] = [];
    const hire = async (): Promise<void> => {
      const client = await startClient(sim, `w${seed}-${workers.length}`, send);
      const [concurrency, takesMs] = [stream.pick([1, 4, 16]), stream.pick([0, 2, 40])];
      const handler = async (n: number): Promise<void> => {
        const fate = fates[n] as Fate;
        fate.runs += 1;
        await new Promise<void>((resolve) => void client.process.timers.after(takesMs, resolve));
        if (n % FAILING === 0) throw new Error('always');
        fate.isHandled = true;
      };
      const options = { concurrency, retries: RETRIES, backoffMs: 20, leaseMs: 500 };
      if (hasRemoteWorkers && workers.length % 2 === 0)
        for (const _ of upTo(concurrency)) void workRemotely(client, handler, options);
      else client.kv.queue<number>('q').work(handler, { ...options, onError() {} });
      workers.push(client);
    };

    await Promise.all(upTo(BACKLOG).map(add));
    for (const _ of upTo(WORKERS)) await hire();
    const later = upTo(LATER_JOBS).map((n) => sim.sleep(20 * n).then(() => add(BACKLOG + n)));
    for (const _ of upTo(faults)) {
      await sim.sleep(stream.below(30));
      const heal = injectRandomFault(sim, stream, stream.pick(workers), hire);
      await sim.sleep(stream.pick([10, 100, 700]));
      await heal();
    }
    await Promise.all(later);
    for (const _ of upTo(2 * SETTLE_S)) {
      const { waiting, delayed, running } = await queue.stats();
      if (waiting + delayed + running === 0) break;
      await sim.sleep(500);
    }

    const dead = new Set((await all(queue.deadLetters())).map(({ data }) => data));
    return fates.flatMap(({ isAdded, runs, isHandled }, n) => {
      const broken = (problem: string): Violation[] => [
        { law: 'jobs-handled', key: `job ${n}`, problem, entries: [] },
      ];
      if (isAdded && !isHandled && !dead.has(n)) return broken('is neither handled nor dead');
      const expected = n % FAILING === 0 ? RETRIES + 1 : 1;
      const isRight = faults === 0 ? runs === expected : runs <= RETRIES + 1;
      return isRight ? [] : broken(`has run ${runs} times`);
    });
  });
}

// Adds jobs, in this process or in another.

import { once } from 'node:events';
import { built } from '../../support/paths.js';
import type { Launched, Processes } from '../speed/processes.js';
import type { JobData, JobQueue } from './client.js';
import type { Target } from './connect.js';

const JOB_BYTES = 250;
const CALLERS = 64;
const BULK_JOBS = 1_000;
const TEXT = 'x'.repeat(JOB_BYTES - JSON.stringify({ number: 1_000, text: '' }).length);

export interface Order {
  /** One caller adds bulks, or 64 callers add single jobs, without or with IDs. */
  readonly way: 'bulk' | 'single' | 'ids';
  /** The number of the first job. */
  readonly from: number;
  readonly jobs: number;
}

/** What a {@link ProducerProcess} is asked to do. */
export type Request =
  { readonly open: string } | { readonly add: Order } | { readonly close: true };

/** Unlike `performance.now()`, this is the same in all processes of the machine. */
export function nowMs(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}

/** Resolves when all jobs are stored, with the time at which it began. */
export async function produce(queue: JobQueue, { way, from, jobs }: Order): Promise<number> {
  const [beganMs, end] = [nowMs(), from + jobs];
  let next = from;
  const nextJob = (): JobData => ({ number: next++, text: TEXT });
  const call = async (): Promise<void> => {
    for (let left = end - next; left > 0; left = end - next) {
      if (way === 'bulk') {
        await queue.addBulk(Array.from({ length: Math.min(BULK_JOBS, left) }, nextJob));
      } else {
        const job = nextJob();
        await queue.add(job, way === 'ids' ? `job-${job.number}` : undefined);
      }
    }
  };
  await Promise.all(Array.from({ length: way === 'bulk' ? 1 : Math.min(CALLERS, jobs) }, call));
  return beganMs;
}

export interface Producer extends AsyncDisposable {
  /** See {@link produce}. */
  add(order: Order): Promise<number>;
}

/** Runs producer-process.ts. If a request fails, the process ends, which `processes` reports. */
export class ProducerProcess {
  private constructor(private readonly launched: Launched) {}

  static async start(processes: Processes, target: Target): Promise<ProducerProcess> {
    const script = built('test/bench/queue/producer-process.js');
    const args = [...process.execArgv, script, JSON.stringify(target)];
    const launched = processes.launch('the producer', process.execPath, args, {
      stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
    });
    await once(launched.child, 'message');
    return new ProducerProcess(launched);
  }

  async open(queue: string): Promise<Producer> {
    await this.#ask({ open: queue });
    return {
      add: (order) => this.#ask({ add: order }),
      [Symbol.asyncDispose]: async () => void (await this.#ask({ close: true })),
    };
  }

  async #ask(request: Request): Promise<number> {
    this.launched.child.send(request);
    const [answer] = (await once(this.launched.child, 'message')) as [number];
    return answer;
  }
}

// Turns the options of the command line into runs, and spreads many runs over worker threads.

import { availableParallelism } from 'node:os';
import { Worker } from 'node:worker_threads';
import { built } from '../support/paths.js';
import { DEFECTS } from './defects/defects.js';
import { cellShape, hasCellsByDefault } from './world/cells.js';
import type { FaultName } from './world/faults.js';
import { defaultRegions, regionalShape } from './world/regions.js';
import { TIGHT_LIMITS, type Shape } from './world/shape.js';
import { summarize, type RunSummary } from './report.js';
import { run, type SimRunOptions } from './run.js';
import type { WorkloadName } from './clients/workload.js';

/**
 * Describes one run. It is plain data, because it is sent to a worker thread. A job "narrows" the
 * run if it sets `faults`, `workloads` or `nodes`.
 */
export interface Job {
  readonly seed: number;
  readonly nodes?: number;
  readonly faultsMs?: number;
  readonly faults?: readonly FaultName[];
  readonly workloads?: readonly WorkloadName[];
  /** The name of a planted defect. */
  readonly defect?: string;
  /** Members change. Default: in about a third of the seeds, unless the job narrows the run. */
  readonly changes?: boolean;
  /** All clients make transactions, while backups are made. */
  readonly transactions?: boolean;
  /**
   * Regions of three nodes each. Default: in about every 20th seed, unless the job narrows the run.
   */
  readonly regions?: number;
  /** Cells and key groups. Default: in a third of the seeds, unless the job narrows the run. */
  readonly cells?: boolean;
  /** Reads and writes at ONE, but judges them as QUORUM. The checker must then find violations. */
  readonly oneAsQuorum?: boolean;
}

/** Enough lines for the trace of a whole run. */
const STORY_TRACE_LINES = 200_000;

export function optionsOfJob(job: Job): SimRunOptions {
  const {
    defect: name,
    oneAsQuorum = false,
    changes = false,
    regions,
    cells,
    transactions,
    ...rest
  } = job;
  if (oneAsQuorum) {
    return {
      ...rest,
      workloads: ['ones'],
      countAs: (level) => (level === 'ONE' ? 'QUORUM' : level),
    };
  }
  if (name === undefined) {
    const isDefault = (job.faults ?? job.workloads ?? job.nodes) === undefined;
    const hasChanges = changes || (isDefault && job.seed % 4 === 2 && job.seed % 7 !== 0);
    const hasCells = cells ?? (isDefault && regions === undefined && hasCellsByDefault(job.seed));
    const regionCount = regions ?? (isDefault && !hasCells ? defaultRegions(job.seed) : 1);
    const shape = {
      ...(isDefault && job.seed % 5 === 3 && { channelLimits: TIGHT_LIMITS }),
      ...(regionCount > 1 && regionalShape(regionCount)),
      ...(transactions && transactionalShape(job.seed)),
      ...(hasChanges && { spares: 2, upgrades: false }),
      ...(hasCells && { ...cellShape(job.seed), ...(changes && { spares: 3 }) }),
    };
    return { ...rest, shape };
  }
  const defect = DEFECTS.find((one) => one.name === name);
  if (defect === undefined) throw new Error(`no defect is called ${name}`);
  const { faults, workloads, nodes, shape } = defect;
  return {
    defect,
    passesAssertions: true,
    ...(faults === undefined ? {} : { faults }),
    ...(workloads === undefined ? {} : { workloads }),
    ...(nodes === undefined ? {} : { nodes }),
    ...(shape === undefined ? {} : { shape }),
    ...rest,
  };
}

/** Stages need an odd replication factor. With more clients, most stages would conflict. */
function transactionalShape(seed: number): Partial<Shape> {
  return { favorsTransactions: true, replication: seed % 11 < 8 ? 3 : 5, clients: 4, thinkMs: 30 };
}

/** Does one run. If it fails, repeats it with a trace for the report. */
export async function runAndSummarize(job: Job): Promise<RunSummary> {
  const options = optionsOfJob(job);
  const result = await run(options);
  if (result.violations.length === 0 || job.defect !== undefined) return summarize(result);
  return summarize(await run({ ...options, traceLines: STORY_TRACE_LINES }));
}

/**
 * Runs the jobs on all cores. Calls `onRun` as each one ends, which may be in any order.
 */
export async function runMany(
  jobs: Iterator<Job>,
  onRun: (summary: RunSummary, job: Job) => void,
  threads = availableParallelism(),
): Promise<void> {
  await Promise.all(Array.from({ length: threads }, () => runOnThread(jobs, onRun)));
}

function runOnThread(
  jobs: Iterator<Job>,
  onRun: (summary: RunSummary, job: Job) => void,
): Promise<void> {
  return new Promise((resolve, reject) => {
    const worker = new Worker(built('test/sim/worker.js'));
    let job: Job;
    const feed = () => {
      const next = jobs.next();
      if (next.done === true) {
        worker.terminate().then(() => resolve(), reject);
        return;
      }
      job = next.value;
      // oxlint-disable-next-line unicorn/require-post-message-target-origin -- a thread, not a window
      worker.postMessage(job);
    };
    worker.on('message', (summary: RunSummary) => {
      onRun(summary, job);
      feed();
    });
    worker.on('error', reject);
    feed();
  });
}

/** `count` jobs like `like`, with seeds from `first` on. */
export function* seedsFrom(
  first: number,
  count: number,
  like: Omit<Job, 'seed'> = {},
): Generator<Job> {
  for (let seed = first; seed < first + count; seed++) yield { ...like, seed };
}

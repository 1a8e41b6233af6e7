import type { Order } from './producer.js';
import type { WorkSettings } from './client.js';

export interface Row extends WorkSettings {
  readonly name: string;
  readonly work: string;
  /**
   * What is timed.
   * - `add`: adding the jobs, while no worker runs.
   * - `drain`: running a backlog.
   * - `through`: adding the jobs and running them.
   * - `step`: adding `stepJobs` jobs and running them, before the next are added.
   */
  readonly timing: 'add' | 'drain' | 'through' | 'step';
  readonly way: Order['way'];
  /** Default: 1. With more, the table shows the time of a step rather than a rate. */
  readonly stepJobs?: number;
  /** The pause after a step, in which the workers become idle. */
  readonly pauseMs?: number;
  /** How many workers there are, each with its own connection. Default: one, on the shared one. */
  readonly workers?: number;
  readonly handlerMs?: number;
  /** Whether the producer has its own process. */
  readonly isApart?: boolean;
  /** The share of `--seconds` that is timed, where the rest of a turn takes long. Default: 1. */
  readonly length?: number;
  /** Only for builds of Quorate, and not published. */
  readonly isRegression?: boolean;
}

const ADD = { timing: 'add', concurrency: 64, isUntimed: true, length: 0.5 } as const;
const DRAIN = { timing: 'drain', way: 'bulk' } as const;
const THROUGH = { timing: 'through', concurrency: 64 } as const;
const TWELVE = { workers: 12, isRegression: true };
const BURST = {
  ...TWELVE,
  timing: 'step',
  way: 'bulk',
  stepJobs: 32,
  pauseMs: 50,
  concurrency: 1,
} as const;
const SINGLES = { ...TWELVE, timing: 'drain', way: 'single' } as const;

const ADDED_AND_RUN: readonly Row[] = [
  { ...THROUGH, name: 'through-64', work: '64 callers add, concurrency 64', way: 'single' },
  {
    ...THROUGH,
    name: 'through-64-ids',
    work: '64 callers add with IDs, concurrency 64',
    way: 'ids',
  },
  {
    name: 'lone',
    work: 'one job at a time, until it runs',
    timing: 'step',
    way: 'single',
    concurrency: 1,
  },
];

export const ROWS: readonly Row[] = [
  { ...ADD, name: 'add-64', work: '64 callers add', way: 'single' },
  { ...ADD, name: 'add-64-ids', work: '64 callers add with IDs', way: 'ids', length: 1 },
  { ...ADD, name: 'add-bulk', work: 'one caller adds 1,000 at a time', way: 'bulk' },
  { ...DRAIN, name: 'drain-64', work: 'a backlog, concurrency 64', concurrency: 64 },
  { ...DRAIN, name: 'drain-1', work: 'a backlog, concurrency 1', concurrency: 1 },
  ...ADDED_AND_RUN.flatMap((row) => [
    row,
    {
      ...row,
      name: `${row.name}-apart`,
      work: 'the same, added by another process',
      isApart: true,
    },
  ]),
  { ...BURST, name: 'burst', work: 'a bulk of 32 for 12 idle workers' },
  { ...BURST, name: 'burst-10ms', work: 'the same, with handlers of 10 ms', handlerMs: 10 },
  {
    ...SINGLES,
    name: 'singles-12x1',
    work: 'a backlog of single adds, 12 workers',
    concurrency: 1,
  },
  { ...SINGLES, name: 'singles-12x16', work: 'the same, with concurrency 16', concurrency: 16 },
  {
    ...DRAIN,
    name: 'fail-64',
    work: 'a backlog of failing jobs, concurrency 64',
    concurrency: 64,
    backoffMs: 3_600_000,
    isRegression: true,
  },
];

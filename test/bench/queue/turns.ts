// Measures one row. In each round, each contender has one timed run while the others are idle.

import { untilQuiet } from '../speed/measured.js';
import { inOrderOf, tell, type Pace } from '../speed/turns.js';
import type { Contender } from './contenders.js';
import { figureText, type Result } from './report.js';
import type { Row } from './rows.js';
import { timeRun } from './run.js';

/** A run repeats a step, or fills all workers, at least this often. */
const MIN_FILLS = 4;
const MAX_WARM_UP_RUNS = 6;

export async function byTurns(row: Row, all: readonly Contender[], pace: Pace): Promise<Result> {
  const turnMs = pace.turnMs * (row.length ?? 1);
  const lanes: { contender: Contender; jobs: number; rates: number[] }[] = [];
  for (const contender of all) {
    lanes.push({ contender, jobs: await warmUp(row, contender, turnMs), rates: [] });
    await untilQuiet(contender.pids);
  }
  for (let round = 0; round < pace.rounds; round++) {
    for (const { contender, jobs, rates } of inOrderOf(round, lanes)) {
      rates.push((jobs * 1_000) / (await timeRun(row, contender, jobs)));
      await untilQuiet(contender.pids);
    }
  }
  for (const { contender, jobs, rates } of lanes)
    tell(`${row.name} on ${contender.name}: ${figureText(row, rates)}, in runs of ${jobs} jobs`);
  return { row, rates: new Map(lanes.map(({ contender, rates }) => [contender, rates])) };
}

/** Runs while the rate rises. Returns the number of jobs that take about `turnMs`. */
async function warmUp(row: Row, contender: Contender, turnMs: number): Promise<number> {
  const { stepJobs = 1, workers = 1, concurrency } = row;
  const minJobs = MIN_FILLS * (row.stepJobs ?? workers * concurrency);
  let [jobs, best] = [minJobs, 0];
  for (let run = 0; run < MAX_WARM_UP_RUNS; run++) {
    const ms = await timeRun(row, contender, jobs);
    const perMs = jobs / ms;
    const isSteady = ms > turnMs / 2 && perMs < best * 1.1;
    best = Math.max(best, perMs);
    jobs = Math.max(minJobs, Math.ceil((best * turnMs) / stepJobs) * stepJobs);
    if (isSteady) break;
  }
  return jobs;
}

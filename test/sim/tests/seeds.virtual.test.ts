// The main test of the simulation: ordinary runs, in which the seed draws the cluster and the
// faults.
//
// A law is a guarantee that the simulation checks. A run's `story` describes its violations.

import { expect, test } from 'vitest';
import { replayCommand, Totals } from '../report.js';
import { run } from '../run.js';
import { runMany, seedsFrom, optionsOfJob } from '../simulate.js';

/** `npm run test:long` continues with the seeds after the default. */
const SEEDS = Number(process.env['SIM_SEEDS'] ?? 100);

test('all laws hold in a simulated cluster under random faults', async () => {
  const totals = new Totals();
  const broken: string[] = [];
  await runMany(seedsFrom(1, SEEDS), (summary) => {
    totals.add(summary);
    if (summary.violations > 0)
      broken.push(`${replayCommand({ seed: summary.seed })}\n${summary.story}`);
  });
  expect(broken).toEqual([]);
  expect(totals.runs).toBe(SEEDS);
  // The runs must also prove something: few are void (have too few successful operations), and
  // transactions take each of the main commit paths.
  expect(totals.isVoid).toBeLessThan(SEEDS / 20);
  // On average, a run has over 300 successful operations.
  expect(totals.succeeded).toBeGreaterThan(SEEDS * 300);
  for (const path of [
    'intents',
    'stage-unanimous',
    'stage-majority',
    'stage-refused',
    'recovered-committed',
  ])
    expect([...totals.commits.keys()]).toContain(path);
});

test('the checker finds stale reads if it holds requests at ONE to the guarantees of QUORUM', async () => {
  const laws = new Set<string>();
  // The law `fresh-reads` requires that a read sees the writes that were acknowledged before it.
  for (const job of seedsFrom(1, 4, { oneAsQuorum: true, nodes: 3, faultsMs: 5_000 })) {
    for (const { law } of (await run(optionsOfJob(job))).violations) laws.add(law);
    if (laws.has('fresh-reads')) break;
  }
  expect(laws).toContain('fresh-reads');
});

import { expect, test } from 'vitest';
import { replayCommand, Totals } from '../report.js';
import { run } from '../run.js';
import { runMany, seedsFrom, wishOf } from '../simulate.js';

/** The CI gate runs fewer. `npm run test:long` continues after the default. */
const SEEDS = Number(process.env['SIM_SEEDS'] ?? 100);

test('a simulated cluster keeps every law under every fault', async () => {
  const totals = new Totals();
  const broken: string[] = [];
  await runMany(seedsFrom(1, SEEDS), (summary) => {
    totals.add(summary);
    if (summary.violations > 0)
      broken.push(`${replayCommand({ seed: summary.seed })}\n${summary.story}`);
  });
  expect(broken).toEqual([]);
  expect(totals.runs).toBe(SEEDS);
  expect(totals.isVoid).toBeLessThan(SEEDS / 20);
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

test('reads are found stale where reads and writes at ONE are judged as QUORUM', async () => {
  const laws = new Set<string>();
  for (const job of seedsFrom(1, 4, { oneAsQuorum: true, nodes: 3, faultsMs: 5_000 })) {
    for (const { law } of (await run(wishOf(job))).violations) laws.add(law);
    if (laws.has('fresh-reads')) break;
  }
  expect(laws).toContain('fresh-reads');
});

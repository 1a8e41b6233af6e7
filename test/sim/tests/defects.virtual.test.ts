import { expect, test } from 'vitest';
import { DEFECTS } from '../defects/defects.js';
import { runMany, type Job } from '../simulate.js';

/** A defect that this many seeds do not show is one that the checker does not see. */
const MOST_SEEDS = 200;

test('the checker of the simulation sees every deliberate defect', async ({ task }) => {
  /** For each defect, the assertions that failed before a law caught it. */
  const assertionsByDefect: Record<string, string[]> = {};
  const caughtAt = new Map<string, number>();
  const expected = new Map(DEFECTS.map(({ name, laws }) => [name, laws]));
  await runMany(untilCaught(caughtAt), ({ laws, assertions }, { defect = '', seed }) => {
    if (!caughtAt.has(defect)) (assertionsByDefect[defect] ??= []).push(...assertions);
    const seen = laws.some((law) => expected.get(defect)?.includes(law));
    if (seen && !caughtAt.has(defect)) caughtAt.set(defect, seed);
  });
  Object.assign(task.meta, { assertionsByDefect, caughtAt: Object.fromEntries(caughtAt) });
  expect([...caughtAt.keys()].sort()).toEqual(DEFECTS.map(({ name }) => name).sort());
});

/** Every defect on one seed after another, until it has been caught. */
function* untilCaught(caughtAt: ReadonlyMap<string, number>): Generator<Job> {
  for (let tries = 0; tries < MOST_SEEDS; tries++) {
    for (const { name, shownBy = 1 } of DEFECTS) {
      if (!caughtAt.has(name)) yield { seed: shownBy + tries, defect: name, faultsMs: 6_000 };
    }
  }
}

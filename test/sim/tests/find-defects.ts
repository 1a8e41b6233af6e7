import type { KnownDefect } from '../defects/defects.js';
import { runMany, type Job } from '../simulate.js';

/** A defect counts as undetected if this many seeds do not show it. */
const MOST_SEEDS = 200;

export interface DefectSearch {
  /** The seed on which one of its laws caught each defect. */
  readonly caughtAt: Record<string, number>;
  /** For each defect, the assertions that failed before a law caught it. */
  readonly assertionsByDefect: Record<string, string[]>;
}

/** Plants each defect on one seed after another, until it has been caught. */
export async function findDefects(defects: readonly KnownDefect[]): Promise<DefectSearch> {
  const search: DefectSearch = { caughtAt: {}, assertionsByDefect: {} };
  const { caughtAt, assertionsByDefect } = search;
  const expected = new Map(defects.map(({ name, laws }) => [name, laws]));
  function* untilCaught(): Generator<Job> {
    for (let tries = 0; tries < MOST_SEEDS; tries++) {
      for (const { name, shownBy = 1 } of defects) {
        if (!(name in caughtAt)) yield { seed: shownBy + tries, defect: name, faultsMs: 6_000 };
      }
    }
  }
  await runMany(untilCaught(), ({ laws, assertions }, { defect = '', seed }) => {
    if (defect in caughtAt) return;
    (assertionsByDefect[defect] ??= []).push(...assertions);
    if (laws.some((law) => expected.get(defect)?.includes(law))) caughtAt[defect] = seed;
  });
  return search;
}

// Simulates locks under random faults. `problemsOf` lists the violated invariants of one seed. A
// `Defect` is a bug that a test plants to prove that the simulation notices it.

import { expect, test } from 'vitest';
import type { Defect } from '../../sim/defects/defect.js';
import { run } from '../../sim/run.js';
import { withAlteredApplyResponses } from '../../sim/defects/wrap.js';

const RUN_OPTIONS = {
  nodes: 3,
  faultsMs: 10_000,
  workloads: ['locks', 'locks', 'linear'],
} as const;

async function problemsOf(seed: number, defect?: Defect): Promise<string[]> {
  const { violations } = await run({
    ...RUN_OPTIONS,
    seed,
    ...(defect === undefined ? {} : { defect }),
  });
  return violations.map(({ law, problem }) => `${seed} ${law}: ${problem}`);
}

test('a lock has one holder at a time under every kind of fault', async () => {
  for (const seed of [1, 2, 3, 4]) expect(await problemsOf(seed)).toEqual([]);
});

test('with a planted defect that overstates the age of locks, the simulation finds a second holder', async () => {
  const defect: Defect = {
    name: 'locks look older than they are',
    peer: (peer) =>
      withAlteredApplyResponses(peer, (_call, answer) =>
        // 2 s is the longest time to live that the workload uses, so every lock looks expired.
        answer.kind === 'applied' ? { ...answer, lockAgeMs: 2_000 } : answer,
      ),
  };
  const problems = await Promise.all([1, 2, 3].map((seed) => problemsOf(seed, defect)));
  // The violation says that the earlier holder still "counts on" the lock.
  expect(problems.flat().join('\n')).toContain('counts on');
});

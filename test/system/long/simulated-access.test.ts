// Simulates changes of the access record under faults. A "law" is an invariant that the simulation
// checks, and a `Defect` is a bug that a test plants to prove that a law notices it.

import { expect, test } from 'vitest';
import { SUCCESS_RESPONSE } from '../../../src/io/messages/link.js';
import type { Defect } from '../../sim/defects/defect.js';
import { run } from '../../sim/run.js';

/** Returns one line for each violation of a law, so an empty string means success. */
async function problemsOf(seed: number, defect: Defect): Promise<string> {
  const { violations } = await run({
    seed,
    nodes: 3,
    clients: 1,
    faultsMs: 12_000,
    defect,
    faults: ['crash', 'isolate', 'skew', 'empty-disk'],
    shape: { hasAccess: true, replication: 3, faultGapMs: 400, faultLastsMs: [300, 1_500] },
  });
  return violations.map(({ law, problem }) => `${law}: ${problem}`).join('\n');
}

test('all nodes reach the newest access record under faults, and none returns to an older one', async () => {
  for (const seed of [1, 2]) expect(await problemsOf(seed, { name: 'none' })).toBe('');
});

const DEFECTS: readonly (readonly [
  name: string,
  violationText: string,
  change: NonNullable<Defect['node']>,
])[] = [
  [
    'never finds the record',
    'lacks',
    ({ coordinator }) => {
      // The read succeeds, but has no record.
      coordinator.readInternal = async () => SUCCESS_RESPONSE;
    },
  ],
  [
    'serves before it has read the record',
    'went back',
    ({ access }) => {
      // The node acts as if it had already read a record without roles.
      Object.defineProperty(access, 'roles', { value: new Map() });
    },
  ],
];

test.each(DEFECTS)(
  'with the planted defect that a node %s, the law `access-converges` fails',
  async (name, violationText, node) => {
    let problems = '';
    // Not every seed exposes the defect, so try seeds until one does.
    for (let seed = 1; seed <= 20 && !problems.includes(violationText); seed++) {
      problems = await problemsOf(seed, { name, node });
    }
    expect(problems).toMatch(new RegExp(`^access-converges: .* ${violationText} `, 'm'));
  },
);

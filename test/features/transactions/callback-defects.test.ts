// Checks a history of `kv.transaction(callback)` calls for strict serializability (laws.ts), and
// shows with planted defects that this check can fail.
//
// `RecordedCallbacks.run` runs one transaction that follows a *plan*: it reads `reads`, awaits
// `pause` if there is one, writes `writes`, and may throw. `judge` returns the broken *laws*, which
// are named properties of the history. `around` replaces a method until the test ends.

import { expect, test } from 'vitest';
import { PendingCommit } from '../../../src/client/transactions/callback/pending-commit.js';
import { NO_BYTES, withSimCluster } from '../../sim/world/sim-cluster.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { around } from './interference.js';
import { RecordedCallbacks } from './recorded-callbacks.js';

const RUNS_PER_PLAN = 3;

/** Two connections run readers and writers whose keys overlap. Returns the laws that they break. */
function findBrokenLaws(): Promise<string[]> {
  return withSimCluster(3, {}, async (sim) => {
    const clients = [await sim.connect(), await sim.connect()];
    const log = new RecordedCallbacks();
    const plans = [
      { reads: ['b', 'a'], writes: ['a'], pause: () => sim.sleep(5) },
      { reads: ['a', 'b'], writes: ['b'], pause: () => sim.sleep(5) },
      { reads: ['c', 'd'], writes: ['c', 'd'] },
      { reads: ['c', 'd'], writes: [], pause: () => sim.sleep(60) },
      { reads: ['d', 'c'], writes: ['c'], throws: true },
      { reads: ['d', 'c'], writes: ['d'] },
    ];
    // Each connection writes only one of `a` and `b`, so only its checks prevent write skew.
    await Promise.all(
      [...plans, ...plans].map(async (plan, at) => {
        for (let n = 0; n < RUNS_PER_PLAN; n++) await log.run(clients[at % 2]!, plan);
      }),
    );
    expect(log.steps.filter(({ status }) => status === 'ok')).toHaveLength(
      2 * plans.length * RUNS_PER_PLAN,
    );
    return log.judge().map(({ law }) => law);
  });
}

test('transactions with callbacks are strictly serializable', async () => {
  expect(await findBrokenLaws()).toEqual([]);
});

test.each<[string, () => void]>([
  ['never runs a callback again', () => around(PendingCommit, 'matchesReads', () => true)],
  [
    'does not validate reads without a commit',
    () => around(PendingCommit, 'validateReads', async () => true),
  ],
  [
    'checks only the keys that it writes',
    () =>
      around(PendingCommit, 'buildItems', (parts) =>
        parts().map((part) => (part.write ? part : { ...part, expect: NO_BYTES })),
      ),
  ],
])(
  'with the planted defect that the SDK %s, the law serializable is broken',
  async (_name, plant) => {
    // The check must catch the defect without help from the assertions in the product.
    letDefectPassAssertions();
    plant();
    expect(await findBrokenLaws()).toContain('serializable');
  },
);

// Replicas replace expired values with tombstones in the background. These runs make that frequent.
//
// `run` simulates a cluster under faults, and returns the violations of its laws, the guarantees
// that it checks. The seed draws whatever the options leave open.

import { expect, test, vi } from 'vitest';
import { ExpiredValues } from '../../../src/replica/tombstones/expired-values.js';
import { run, type SimRunOptions } from '../run.js';
import { drawShape } from '../world/shape.js';

const WORKLOADS = ['expiring', 'expiring', 'levels', 'linear', 'mixed'] as const;

function nameKeys(prefix: string, count: number): string[] {
  return Array.from({ length: count }, (_, i) => `${prefix}${String(i).padStart(3, '0')}`);
}

/** A run with long faults, and so many keys that values expire before they are overwritten. */
function optionsFor(seed: number, replication: number): SimRunOptions {
  const upkeep = { ...drawShape({ seed }).upkeep, horizonEveryMs: 300, horizonLagMs: 1_500 };
  const keys = nameKeys('key/', 100);
  // The keys of the LINEARIZABLE workloads.
  const roundKeys = [...nameKeys('lin/', 30), ...nameKeys('mix/', 30)];
  const faults = { faultGapMs: 400, faultsAtOnce: 3, faultLastsMs: [1_000, 8_000] };
  return { seed, nodes: replication, shape: { replication, upkeep, keys, roundKeys, ...faults } };
}

test.each([3, 4, 6, 9])(
  'all laws hold while %i replicas replace expired values under faults',
  async (replication) => {
    using replace = vi.spyOn(ExpiredValues.prototype, 'replace');
    // The seeds are derived from `replication`, so that each test has its own.
    const runs: SimRunOptions[] = [
      {
        ...optionsFor(replication, replication),
        workloads: WORKLOADS,
        faults: ['crash', 'isolate'],
      },
      { ...optionsFor(10 + replication, replication), workloads: WORKLOADS },
      // The ordinary workloads add transactions and watchers, and this seed adds backups.
      optionsFor(4 * replication + 2, replication),
    ];
    for (const options of runs) expect((await run(options)).violations).toEqual([]);
    // The runs prove something only if values were really replaced.
    const replicas = [...new Set(replace.mock.contexts as ExpiredValues[])];
    expect(replicas.reduce((sum, { replaced }) => sum + replaced, 0)).toBeGreaterThan(10);
  },
);

test('the planted defect "values are replaced before they expire" violates the law of expiry', async () => {
  const { violations } = await run({
    ...optionsFor(/* seed */ 1, /* replication */ 3),
    workloads: ['expiring'],
    faults: ['crash'],
    defect: {
      name: 'values are replaced before they expire',
      node({ replica: { horizons } }) {
        const replace = horizons.expired.replace.bind(horizons.expired);
        horizons.expired.replace = (asked) => replace({ ...asked, untilMs: asked.untilMs + 5_000 });
      },
    },
  });
  expect(violations.map(({ problem }) => problem).join()).toContain('before its expiry');
});

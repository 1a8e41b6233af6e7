// Runs the faults of world/copies.ts, in which data folders are copied, old machines return, or
// volumes are mounted late. Ordinary runs do not draw these faults.
//
// A law is a guarantee that the simulation checks. Spare nodes are machines that can join the
// cluster during a run.

import { expect, test } from 'vitest';
import type { FaultName } from '../world/faults.js';
import { run } from '../run.js';

const SEEDS = [1, 2, 3, 4];

test.each<[fault: FaultName, otherFaults: FaultName[], spares: number]>([
  ['copied-cluster', ['crash', 'cut'], 0],
  ['copied-cluster', ['crash'], 2],
  ['copied-node', ['crash', 'cut'], 0],
  ['former-machine', ['empty-disk'], 0],
  ['late-volumes', ['crash', 'cut'], 0],
])(
  'all laws hold under the fault %s, combined with %j and %i spare nodes',
  async (fault, otherFaults, spares) => {
    let injections = 0;
    for (const seed of SEEDS) {
      const { violations, faults } = await run({
        seed,
        nodes: 3,
        faults: [fault, ...otherFaults],
        faultsMs: 15_000,
        shape: { spares, replication: 3, upgrades: false, thinkMs: 400, faultGapMs: 400 },
      });
      expect(violations.map(({ law, problem }) => `seed ${seed}, ${law}: ${problem}`)).toEqual([]);
      injections += faults[fault] ?? 0;
    }
    expect(injections).toBeGreaterThan(0);
  },
);

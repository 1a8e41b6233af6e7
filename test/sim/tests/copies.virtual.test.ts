import { expect, test } from 'vitest';
import type { FaultName } from '../world/faults.js';
import { run } from '../run.js';

const SEEDS = [1, 2, 3, 4];

test.each<[fault: FaultName, beside: FaultName[], spares: number]>([
  ['copied-cluster', ['crash', 'cut'], 0],
  ['copied-cluster', ['crash'], 2],
  ['copied-node', ['crash', 'cut'], 0],
  ['former-machine', ['empty-disk'], 0],
  ['late-volumes', ['crash', 'cut'], 0],
])('every law is kept under %s, beside %j and %i spare nodes', async (fault, beside, spares) => {
  let count = 0;
  for (const seed of SEEDS) {
    const { violations, faults } = await run({
      seed,
      nodes: 3,
      faults: [fault, ...beside],
      faultsMs: 15_000,
      shape: { spares, replication: 3, upgrades: false, thinkMs: 400, faultGapMs: 400 },
    });
    expect(violations.map(({ law, problem }) => `seed ${seed}, ${law}: ${problem}`)).toEqual([]);
    count += faults[fault] ?? 0;
  }
  expect(count).toBeGreaterThan(0);
});

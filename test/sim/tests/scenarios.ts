import type { SimRunOptions } from '../run.js';
import { cellShape } from '../world/cells.js';

/**
 * A regression test for a bug that the simulation found. The run of a seed changes with the code.
 * So a scenario narrows the options and has several seeds, most of which would show the bug again.
 */
export interface Scenario {
  readonly name: string;
  /** What the bug was. */
  readonly story: string;
  readonly seeds: readonly number[];
  readonly options: Omit<SimRunOptions, 'seed'>;
}

export const SCENARIOS: readonly Scenario[] = [
  {
    name: 'a read that misses its level while a replica was not asked',
    story: 'The coordinator looked for the answer of the replica that it had not asked, and threw.',
    seeds: [1, 2, 8, 11],
    options: {
      nodes: 3,
      faultsMs: 6_000,
      faults: ['disk-full', 'isolate', 'drop'],
      workloads: ['levels', 'deletes'],
      shape: { replication: 3, faultGapMs: 200, faultsAtOnce: 3, thinkMs: 30 },
    },
  },
  {
    name: 'a write after a scan is stamped above what the scan read',
    story: 'The SDK observed the versions of gets and not those of scans.',
    seeds: [1, 2, 3],
    options: { nodes: 3, faultsMs: 4_000, faults: ['skew'], workloads: ['scans'] },
  },
  {
    name: 'a rescue after which none of the first members runs',
    story: 'The final reader knew only their addresses, and tried to connect forever.',
    seeds: [5, 38, 58],
    options: {
      faultsMs: 8_000,
      faults: [],
      workloads: ['levels'],
      shape: { ...cellShape(7_001_355), clients: 2, thinkMs: 200 },
    },
  },
];

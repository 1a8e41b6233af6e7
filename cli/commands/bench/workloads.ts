// The operation mixes that `kvctl bench --workload` can run.

import type { BenchRandom } from './bench-random.js';
import type { Distribution } from './key-chooser.js';

export const OPERATIONS = ['read', 'update', 'insert', 'scan', 'modify'] as const;
/** `modify` reads a record and then writes it, and counts as one operation. */
export type OperationKind = (typeof OPERATIONS)[number];

export interface Workload {
  readonly description: string;
  /** Percentage of each kind of operation. */
  readonly shares: Partial<Readonly<Record<OperationKind, number>>>;
  readonly distribution: Distribution;
}

/** The core workloads of YCSB (Cooper et al. 2010), and two that only put or only get. */
export const WORKLOADS = {
  A: {
    description: '50% reads, 50% updates',
    shares: { read: 50, update: 50 },
    distribution: 'zipfian',
  },
  B: {
    description: '95% reads, 5% updates',
    shares: { read: 95, update: 5 },
    distribution: 'zipfian',
  },
  C: { description: 'reads', shares: { read: 100 }, distribution: 'zipfian' },
  D: {
    description: '95% reads of recent records, 5% inserts',
    shares: { read: 95, insert: 5 },
    distribution: 'latest',
  },
  E: {
    description: '95% short scans, 5% inserts',
    shares: { scan: 95, insert: 5 },
    distribution: 'zipfian',
  },
  F: {
    description: '50% reads, 50% read-modify-writes',
    shares: { read: 50, modify: 50 },
    distribution: 'zipfian',
  },
  put: { description: 'puts', shares: { update: 100 }, distribution: 'uniform' },
  get: { description: 'gets', shares: { read: 100 }, distribution: 'uniform' },
} as const satisfies Record<string, Workload>;

export type WorkloadName = keyof typeof WORKLOADS;

/** Returns a function that picks a random kind of operation, weighted by `shares`. */
export function createOperationChooser(
  shares: Workload['shares'],
  random: BenchRandom,
): () => OperationKind {
  const weighted: OperationKind[] = OPERATIONS.flatMap((operation) =>
    Array.from({ length: shares[operation] ?? 0 }, () => operation),
  );
  return () => weighted[random.below(weighted.length)] as OperationKind;
}

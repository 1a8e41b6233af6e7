// The operation mixes that `kvctl bench --workload` can run.

import type { Dice } from './dice.js';
import type { Distribution } from './key-chooser.js';

export const OPERATIONS = ['read', 'update', 'insert', 'scan', 'modify'] as const;
/** `modify` reads a record and then writes it, and counts as one operation. */
export type OperationKind = (typeof OPERATIONS)[number];

export interface Workload {
  readonly about: string;
  /** Percentage of each kind of operation. */
  readonly shares: Partial<Readonly<Record<OperationKind, number>>>;
  readonly distribution: Distribution;
}

/** The core workloads of YCSB (Cooper et al. 2010), and two that only put or only get. */
export const WORKLOADS = {
  A: { about: '50% reads, 50% updates', shares: { read: 50, update: 50 }, distribution: 'zipfian' },
  B: { about: '95% reads, 5% updates', shares: { read: 95, update: 5 }, distribution: 'zipfian' },
  C: { about: 'reads', shares: { read: 100 }, distribution: 'zipfian' },
  D: {
    about: '95% reads of recent records, 5% inserts',
    shares: { read: 95, insert: 5 },
    distribution: 'latest',
  },
  E: {
    about: '95% short scans, 5% inserts',
    shares: { scan: 95, insert: 5 },
    distribution: 'zipfian',
  },
  F: {
    about: '50% reads, 50% read-modify-writes',
    shares: { read: 50, modify: 50 },
    distribution: 'zipfian',
  },
  put: { about: 'puts', shares: { update: 100 }, distribution: 'uniform' },
  get: { about: 'gets', shares: { read: 100 }, distribution: 'uniform' },
} as const satisfies Record<string, Workload>;

export type WorkloadName = keyof typeof WORKLOADS;

/** Returns a function that picks a random kind of operation, weighted by `shares`. */
export function createMix(shares: Workload['shares'], dice: Dice): () => OperationKind {
  const drawn: OperationKind[] = OPERATIONS.flatMap((operation) =>
    Array.from({ length: shares[operation] ?? 0 }, () => operation),
  );
  return () => drawn[dice.below(drawn.length)] as OperationKind;
}

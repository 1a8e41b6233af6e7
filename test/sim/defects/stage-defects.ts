import type { KnownDefect } from './defects.js';

/** The simulation runs in which stages are common: transactions on three replicas. */
const ON_TRANSACTIONS = {
  nodes: 3,
  workloads: ['transfers', 'mixed-transfers'],
  shape: { replication: 3, clients: 4, thinkMs: 20, upgrades: false },
} as const;

/**
 * Defects of staged commits that tests plant in the simulation. `node` plants the defect in a
 * starting node. Under the given `faults`, one of the `laws` must then be broken.
 */
export const STAGE_DEFECTS: readonly KnownDefect[] = [
  {
    ...ON_TRANSACTIONS,
    name: 'reads do not wait for stages',
    laws: ['commits-visible', 'serializable'],
    faults: ['drop'],
    node: ({ replica }) => void (replica.readGate.beforeRead = () => undefined),
  },
  {
    ...ON_TRANSACTIONS,
    name: 'a stage does not lock its keys',
    laws: ['serializable'],
    faults: ['drop'],
    node: ({ replica }) => void (replica.stages.findLock = () => undefined),
  },
  {
    ...ON_TRANSACTIONS,
    name: 'a restart forgets the stages',
    laws: ['no-leftover-intents'],
    faults: ['crash'],
    node: ({ replica }) => replica.stages.reset([]),
  },
];

import type { ByteLimits } from '../../../src/core/byte-budget.js';
import {
  INDEX_BYTES_PER_KEY,
  SMALL_MEMORY,
  type MemoryPlan,
} from '../../../src/core/memory-plan.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import type { MaintenanceTiming } from '../../../src/core/maintenance-timing.js';
import type { DiskLatency } from './disk.js';
import type { NetworkTempo } from './network.js';
import { createStream } from './seed.js';

/** The parameters of a run. The seed determines those that the caller does not set. */
export interface Shape {
  readonly seed: number;
  readonly nodes: number;
  readonly replication: number;
  readonly members: readonly Member[];
  readonly keyGroups: boolean;
  readonly clients: number;
  /** Whether nodes follow the access record, and an admin changes it: law `access-converges`. */
  readonly hasAccess: boolean;
  readonly keys: readonly string[];
  /**
   * The keys of LINEARIZABLE workloads. Their records get the versions of rounds, so the laws for
   * plain writes do not apply.
   */
  readonly roundKeys: readonly string[];
  /** The mean pause of a client between two operations. */
  readonly thinkMs: number;
  readonly tempo: NetworkTempo;
  /** How often background work runs: much more often than in production, so short runs cover it. */
  readonly upkeep: MaintenanceTiming;
  readonly disk: DiskLatency;
  /** Usually so small that keys and records evict each other from the caches. */
  readonly memory: MemoryPlan;
  /** Default: those of a small node. */
  readonly channelLimits?: ChannelLimits;
  /** The skew of the machines' clocks, and their drift in seconds per second. */
  readonly skewMs: number;
  readonly driftRate: number;
  /** The duration of the phase in which faults are injected. */
  readonly faultsMs: number;
  /** The mean time between two faults, and how many may overlap. */
  readonly faultGapMs: number;
  /** Each fault picks one of these durations, and lasts between half of it and all of it. */
  readonly faultLastsMs: readonly number[];
  readonly faultsAtOnce: number;
  /** Whether nodes change their release while the faults last (upgrades.ts). */
  readonly upgrades: boolean;
  /**
   * The number of spare machines. If there are any, members change during the run
   * (features/membership/member-changes.ts).
   */
  readonly spares: number;
  /** Whether nodes keep addresses on disk and ask a seed, as the faults with copies need it. */
  readonly hasCopies?: boolean;
  /** Whether the zones are regions, far from each other (regions.ts). */
  readonly hasRegions?: boolean;
  /** Whether operators add and remove whole cells (cells.ts). */
  readonly hasCells?: boolean;
  readonly endsWithRescue?: boolean;
  /** Whether all clients make transactions, while backups are made. */
  readonly favorsTransactions?: boolean;
}

/** The memory for calls on channels, and the flow-control window of their streams. */
interface ChannelLimits extends ByteLimits {
  readonly windowBytes: number;
}

export interface ShapeOptions {
  readonly seed: number;
  readonly nodes?: number;
  readonly clients?: number;
  readonly faultsMs?: number;
}

/** No client waits longer for an answer. */
export const LONGEST_REQUEST_MS = 5_000;
const DEFAULT_FAULTS_MS = 15_000;
const CLIENTS = 10;

const KIB = 1024;

/**
 * So little memory for the workload `large-values` that calls wait, reads run twice, channels
 * pause, and clients that stop reading are evicted. A paused channel is charged 1 MiB.
 */
export const TIGHT_LIMITS: ChannelLimits = {
  windowBytes: 48 * KIB,
  callBytes: 64 * KIB,
  connectionBytes: 16 * KIB,
  bufferBytes: 2_200 * KIB,
};

export function drawShape(options: ShapeOptions): Shape {
  const stream = createStream(options.seed, 'shape');
  const nodes = options.nodes ?? stream.pick([3, 3, 3, 3, 3, 3, 3, 1, 2, 4, 5]);
  const replication = stream.pick([3, 3, 3, 3, 2, 5]);
  const zones = stream.pick([1, 2, nodes, nodes]);
  const members = Array.from({ length: nodes }, (_, i) => ({
    id: `n${i + 1}`,
    address: `127.0.0.1:${7101 + i}`,
    zone: `z${(i % zones) + 1}`,
  }));
  const keyCount = stream.pick([2, 5, 12, 30]);
  return {
    seed: options.seed,
    nodes,
    replication,
    members,
    keyGroups: false,
    clients: options.clients ?? CLIENTS,
    hasAccess: options.seed % 5 === 0,
    keys: Array.from({ length: keyCount }, (_, i) => `key/${String(i).padStart(2, '0')}`),
    roundKeys: ['lin/0', 'lin/1', 'lin/2', 'mix/0', 'mix/1', 'mix/2'],
    thinkMs: stream.pick([40, 80, 160]),
    tempo: {
      delayMs: stream.pick([0.3, 1, 5, 20]),
      grainMs: stream.pick([0, 0, 0.1, 1]),
      tailChance: stream.pick([0, 0.01, 0.1]),
    },
    disk: {
      syncMs: stream.pick([0.5, 2, 10]),
      readMs: stream.pick([0.05, 0.2, 2]),
      // Real disks hold more data than simulated ones, so a full scan must sometimes be slow.
      walkMs: stream.pick([0.2, 2, 100]),
      openMs: 20,
    },
    skewMs: stream.pick([0, 20, 200]),
    upkeep: {
      gossipMs: stream.pick([300, 500, 1_000]),
      antiEntropyMs: stream.pick([200, 500, 1_000]),
      horizonEveryMs: stream.pick([300, 1_000, 3_000]),
      horizonLagMs: stream.pick([1_500, 3_000, 8_000]),
      scrubMs: stream.pick([50, 150]),
      maxRequestMs: LONGEST_REQUEST_MS,
    },
    driftRate: stream.pick([0, 0.0001, 0.001]),
    faultsMs: options.faultsMs ?? DEFAULT_FAULTS_MS,
    faultGapMs: stream.pick([150, 400, 1_000, 2_500]),
    faultLastsMs: [200, 1_000, 3_000, 8_000],
    faultsAtOnce: stream.pick([1, 2, 3, 5]),
    upgrades: options.seed % 7 === 0,
    spares: 0,
    memory: {
      ...SMALL_MEMORY,
      indexBytes: stream.pick([1, 4, 16, 4_096]) * INDEX_BYTES_PER_KEY,
      recordBytes: stream.pick([256, 65_536]),
    },
  };
}

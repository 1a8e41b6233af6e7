import type { PartitionSet } from '../../core/cluster/partition-set.js';
import type { HorizonState } from '../../core/records/horizon.js';
import type { Clock } from '../../io/clock.js';
import type { Peer } from '../../io/peer.js';
import type { Timers } from '../../io/timers.js';
import type { Pace } from '../pace.js';
import type { OpenRecords } from '../../replica/paxos/open-records.js';

/** The tombstone GC horizons of this replica (replica/tombstones/horizons.ts). */
interface RebuiltHorizons {
  setAside(partitions?: PartitionSet): void;
  adopt(partition: number, state: HorizonState): Promise<void>;
}

/** The promises of this replica (replica/paxos/promise-answers.ts). */
interface RebuiltPromises {
  readonly open: OpenRecords;
  setAside(partitions?: PartitionSet): void;
  adopt(
    promises: readonly { readonly key: Uint8Array; readonly ballot: Uint8Array }[],
    mayDoubt: (partition: number) => boolean,
    partitions?: PartitionSet,
  ): Promise<void>;
}

/** The index and hash trees of this replica (replica/store/sweep.ts). */
interface RebuiltIndex {
  rebuild(signal: AbortSignal): Promise<void>;
}

export interface RebuildPorts {
  /** This replica, which serves nobody during the rebuild. */
  readonly self: Peer;
  readonly horizons: RebuiltHorizons;
  readonly promises: RebuiltPromises;
  readonly sweeper: RebuiltIndex;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly placementVersion: () => number;
  /** If only some partitions are filled, while the node serves others. */
  readonly part?: {
    readonly partitions: PartitionSet;
    /** Those that are only compared, and not copied in pages first. */
    readonly begun: PartitionSet;
    readonly pace: Pace | undefined;
  };
}

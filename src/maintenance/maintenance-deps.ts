import type { Placement } from '../core/cluster/placement.js';
import type { PartitionSet } from '../core/cluster/partition-set.js';
import type { MaintenanceTiming } from '../core/maintenance-timing.js';
import type { Peer } from '../io/messages/peer.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import type { LocalReplica } from '../replica/local-replica.js';

/**
 * Everything that a node provides to its background tasks. Each task declares the subset that it
 * needs, with `PickDeps` or `OmitDeps`.
 */
interface MaintenanceDeps extends SystemPorts {
  readonly replica: LocalReplica;
  /** Returns the current assignment of partitions to replicas. */
  readonly placement: () => Placement;
  /** The intervals of background work. */
  readonly timing: MaintenanceTiming;
  /**
   * Returns the interface for calling a member, or the local replica for this node's own id.
   * Undefined for a non-member.
   */
  readonly peerOf: (nodeId: string) => Peer | undefined;
  /** Returns the partitions that both this node and that member replicate. */
  readonly sharedWith: (nodeId: string) => PartitionSet;
  /** Whether the node has client requests to serve. */
  readonly busy: () => boolean;
  /** Whether the node's clock is currently too far from the other members' clocks. */
  readonly isQuarantined: () => boolean;
  /**
   * Runs a no-op Paxos round on the key, to complete any round that its coordinator abandoned. The
   * new round's ballot is higher than the ballot `above`.
   */
  readonly settle: (
    key: Uint8Array,
    above: Uint8Array,
    deadlineMs: number,
    missedWrite?: Uint8Array,
  ) => Promise<unknown>;
}

export type PickDeps<Name extends keyof MaintenanceDeps> = Pick<MaintenanceDeps, Name>;
export type OmitDeps<Except extends keyof MaintenanceDeps> = Omit<MaintenanceDeps, Except>;

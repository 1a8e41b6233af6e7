// The options of `openLocalReplica` (local-replica.ts), which opens a node's data folder at
// startup.

import type { GossipUpdate } from '../core/cluster/membership.js';
import type { MemberList } from '../core/members/member-list.js';
import type { MemoryPlan } from '../core/memory-plan.js';
import type { StoreOpener } from '../io/ports/store.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import type { PingRequest } from '../io/messages/peer.js';
import type { QueueBounds } from './commit/apply-queue.js';
import type { DamageOptions } from './folder/damaged-folder.js';
import type { FolderIdentity } from './folder/data-folder.js';
import type { DiskMeter } from '../io/observations.js';

/**
 * Four options determine how a damaged or outdated data folder is treated:
 *
 * - `trustFolder`: the operator confirms that the folder has lost nothing.
 * - `hasCopies`: other nodes have copies of everything that this node stores.
 * - `isAlone`: the cluster began with only this node.
 * - `knows`: the features that this release supports.
 */
export interface LocalReplicaOptions
  extends
    SystemPorts,
    Pick<DamageOptions, 'trustFolder' | 'issueTrustToken' | 'hasCopies' | 'isAlone' | 'knows'> {
  readonly opener: StoreOpener;
  /** The cluster and node that the data folder must belong to. */
  readonly identity: FolderIdentity;
  /** Measures the timing of disk operations. */
  readonly meter: DiskMeter;
  /** The maximum tolerated difference between the clocks of nodes. */
  readonly maxDriftMs: number;
  /** The member list to use while the folder has none. */
  readonly firstList: MemberList;
  /** Returns whether the node is quarantined, because its clock is wrong. */
  readonly quarantined: () => boolean;
  /** Receives the gossip updates in a ping, and returns those to send with the response. */
  readonly gossip: (request: PingRequest) => readonly GossipUpdate[];
  /** How memory is divided among caches and queues. Default: the plan for 256 MiB. */
  readonly memory?: MemoryPlan | undefined;
  /** The limits of the write queue. Default: derived from `memory`. */
  readonly queueBounds?: QueueBounds;
  /** How old a tombstone must be before it may be garbage-collected. */
  readonly horizonLagMs: number;
  /** The maximum duration of a request. */
  readonly maxRequestMs: number;
}

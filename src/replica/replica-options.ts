import type { Rumour } from '../core/cluster/membership.js';
import type { MemberList } from '../core/members/member-list.js';
import type { MemoryPlan } from '../core/memory-plan.js';
import type { StoreOpener } from '../io/ports/store.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import type { PingRequest } from '../io/messages/peer.js';
import type { QueueBounds } from './commit/apply-queue.js';
import type { FolderIdentity } from './store/data-folder.js';
import type { DiskMeter } from '../io/observations.js';

export interface LocalReplicaOptions extends SystemPorts {
  readonly opener: StoreOpener;
  readonly identity: FolderIdentity;
  readonly meter?: DiskMeter | undefined;
  readonly maxDriftMs: number;
  /** Counts while the folder has no member list. Default: this node alone. */
  readonly firstList?: MemberList;
  /** Whether the node is in quarantine, because its clock is wrong. */
  readonly quarantined: () => boolean;
  /** Takes the gossip that a ping brings, and returns the gossip for the answer. */
  readonly gossip?: (request: PingRequest) => readonly Rumour[];
  /** The operator vouches that the folder has lost nothing (`--trust-folder`). Default: false. */
  readonly trustFolder?: boolean;
  /** The features of the release. Default: those of this one. */
  readonly knows?: readonly string[];
  /** Whether other nodes have copies of everything that this node stores. Default: false. */
  readonly hasCopies?: boolean;
  /** Whether this node is the only member. Default: false. */
  readonly isAlone?: boolean;
  /** Default: that of 256 MiB. */
  readonly memory?: MemoryPlan | undefined;
  readonly queueBounds?: QueueBounds;
  /** How far tombstone GC horizons stay behind the clock. Default: as in core/tempo.ts. */
  readonly horizonLagMs?: number;
  readonly longestRequestMs?: number;
}

import type { Rumour } from '../core/cluster/membership.js';
import type { MemberList } from '../core/members/member-list.js';
import type { MemoryPlan } from '../core/memory-plan.js';
import type { StoreOpener } from '../io/ports/store.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import type { PingRequest } from '../io/messages/peer.js';
import type { QueueBounds } from './commit/apply-queue.js';
import type { DamageOptions } from './store/damaged-folder.js';
import type { FolderIdentity } from './store/data-folder.js';
import type { DiskMeter } from '../io/observations.js';

/** The settings for opening the data folder. The three flags are false by default. */
type OfFolder = Partial<Pick<DamageOptions, 'trustFolder' | 'hasCopies' | 'isAlone' | 'knows'>>;

export interface LocalReplicaOptions extends SystemPorts, OfFolder {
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
  /** Default: that of 256 MiB. */
  readonly memory?: MemoryPlan | undefined;
  readonly queueBounds?: QueueBounds;
  /** How far tombstone GC horizons stay behind the clock. Default: as in core/tempo.ts. */
  readonly horizonLagMs?: number;
  readonly longestRequestMs?: number;
}

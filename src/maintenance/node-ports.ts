import type { Revocations } from '../core/access/revocations.js';
import type { Member } from '../core/cluster/placement.js';
import type { Layout } from '../core/members/layout.js';
import type { MemoryPlan } from '../core/memory-plan.js';
import type { Tempo } from '../core/tempo.js';
import type { DiskMeter } from '../io/observations.js';
import type { Peer, PeerEvents, ReplicaFailure } from '../io/messages/peer.js';
import type { SeedAnswer } from '../io/messages/peer-rpcs.js';
import type { StoreOpener } from '../io/ports/store.js';
import type { SystemPorts } from '../io/ports/system-ports.js';

/** What a node must know of itself and its cluster. */
export interface NodeSettings {
  readonly cluster: string;
  readonly node: string;
  /** The first member list, the same on every node. */
  readonly members: readonly Member[];
  readonly replication: number;
  /** For a node that joins, or whose cluster has changed. `members` then only says whom to ask. */
  readonly clusterId?: string | undefined;
  /** Where others reach this node. Default: as the member list says. */
  readonly address?: string | undefined;
  /** Where the node listens. A copy may differ from its original in this alone. */
  readonly listensAt?: string;
  /** The address and zone in the node's identity file. */
  readonly certified?: Member | undefined;
  /**
   * The members that the node's settings name, whichever member list counts. Absent: the node keeps
   * no addresses on disk.
   */
  readonly given?: readonly Member[];
  /** Whether the node's flags name no node that it would ask after losing its folder. */
  readonly needsSeeds?: boolean;
  readonly maxDriftMs: number;
  readonly maxValueBytes: number;
  /** Default: that of 256 MiB. */
  readonly memory?: MemoryPlan | undefined;
  /** Default: {@link DEFAULT_TEMPO}. */
  readonly tempo?: Tempo;
  /** Addresses at which to ask where the members are, if the list is outdated. Default: none. */
  readonly seeds?: readonly string[];
  /** An operator declares that the data folder is complete, whatever it looks like. */
  readonly trustFolder?: boolean;
  /** Lets the simulation run nodes of an earlier release. Default: {@link KNOWS}. */
  readonly knows?: readonly string[];
}

/** Everything outside that a node uses. The simulation supplies its own. */
export interface NodePorts extends SystemPorts {
  readonly opener: StoreOpener;
  /** Times the disk, and traces the coordinator's calls to replicas. */
  readonly observer?: { readonly disk: DiskMeter; called(peer: Peer): Peer };
  /** Given to a node with an identity. It follows the access record, and keeps these up to date. */
  readonly revocations?: Revocations | undefined;
  /**
   * Opens a connection to another member, which reconnects until it is closed. Each greeting names
   * the cluster of this node, if that is known. The first event comes after this has returned.
   */
  readonly peerTo: (member: Member, events: PeerEvents, clusterIdentity: () => string) => Peer;
  /** Closes a connection of `peerTo`. Returns why it was not connected, if that is known. */
  readonly release?: (peer: Peer) => string | undefined;
  /** Called when the node has switched to another member list. */
  readonly onList?: (layout: Layout) => void;
  /** The member has a new address, which its peer must use from now on. */
  readonly onMoved?: (nodeId: string, address: string) => void;
  /** Asks the node at an address, a seed, for all that it knows of the members. */
  readonly askSeed?: (
    address: string,
    deadlineMs: number,
    clusterIdentity: () => string,
  ) => Promise<SeedAnswer | ReplicaFailure>;
}

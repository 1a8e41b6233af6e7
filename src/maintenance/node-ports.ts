// The two inputs from which a node is created: its settings, and its ports, which are its
// interfaces to the outside world. The server and the simulation each supply their own.

import type { Revocations } from '../core/access/revocations.js';
import type { Member } from '../core/cluster/placement.js';
import type { Layout } from '../core/members/layout.js';
import type { MemoryPlan } from '../core/memory-plan.js';
import type { MaintenanceTiming } from '../core/maintenance-timing.js';
import type { DiskMeter } from '../io/observations.js';
import type { Peer, PeerEvents, ReplicaFailure } from '../io/messages/peer.js';
import type { SeedResponse } from '../io/messages/peer-rpcs.js';
import type { StoreOpener } from '../io/ports/store.js';
import type { SystemPorts } from '../io/ports/system-ports.js';

/** The configuration of a node and its cluster. */
export interface NodeSettings {
  readonly cluster: string;
  readonly node: string;
  /** The initial member list, which is the same on every node. */
  readonly members: readonly Member[];
  readonly replication: number;
  /**
   * Set for a node that joins, or whose cluster's membership has changed. `members` then only lists
   * the nodes to contact.
   */
  readonly clusterId?: string | undefined;
  /** Where others reach this node. Default: as the member list says. */
  readonly address?: string | undefined;
  /**
   * The address that the node listens on. A clone (a node started on a copied folder) may differ
   * from its original only in this.
   */
  readonly listensAt?: string;
  /** The address and zone in the node's identity file (its key and certificate). */
  readonly certified?: Member | undefined;
  /**
   * The members that the node's own settings name, regardless of the agreed member list. If
   * undefined, the node stores no addresses on disk.
   */
  readonly given?: readonly Member[];
  /**
   * Whether the node should be started with `--seeds`: its flags name no node that it could contact
   * after losing its data folder.
   */
  readonly needsSeeds?: boolean;
  /** The maximum clock skew that is tolerated between nodes. */
  readonly maxDriftMs: number;
  readonly maxValueBytes: number;
  /** How memory is divided among the node's components. Default: the plan for 256 MiB. */
  readonly memory?: MemoryPlan | undefined;
  /** The intervals of background work. Default: {@link DEFAULT_TIMING}. */
  readonly timing?: MaintenanceTiming;
  /** Addresses at which to ask where the members are, if the list is outdated. Default: none. */
  readonly seeds?: readonly string[];
  /**
   * Set by an operator to declare that the data folder is complete, even if it looks empty or
   * outdated.
   */
  readonly trustFolder?: boolean;
  /**
   * The features that the node supports, which lets the simulation run an earlier release. Default:
   * {@link KNOWN_FEATURES}.
   */
  readonly knows?: readonly string[];
}

/** The node's interfaces to the outside world: clock, timers, storage and network. */
export interface NodePorts extends SystemPorts {
  /** Opens the key-value store in the node's data folder. */
  readonly opener: StoreOpener;
  /** Times the disk, and traces the coordinator's calls to replicas. */
  readonly observer?: { readonly disk: DiskMeter; wrapPeer(peer: Peer): Peer };
  /**
   * Set for a node with a certificate. The node polls the cluster's access rules, and keeps these
   * revocations up to date.
   */
  readonly revocations?: Revocations | undefined;
  /**
   * Opens a connection to another member, which reconnects until it is closed. Each handshake
   * carries the result of `clusterIdentity`: the random id of this node's cluster, or '' if that is
   * not known yet. No event fires before this function returns.
   */
  readonly peerTo: (member: Member, events: PeerEvents, clusterIdentity: () => string) => Peer;
  /**
   * Closes a connection that `peerTo` opened. Returns why it was not connected, if that is known.
   */
  readonly release?: (peer: Peer) => string | undefined;
  /** Called when the node has switched to another member list. */
  readonly onList?: (layout: Layout) => void;
  /** Called when a member has a new address, which its connection must use from now on. */
  readonly onMoved?: (nodeId: string, address: string) => void;
  /** Requests everything that the seed node at `address` knows about the members. */
  readonly askSeed?: (
    address: string,
    deadlineMs: number,
    clusterIdentity: () => string,
  ) => Promise<SeedResponse | ReplicaFailure>;
}

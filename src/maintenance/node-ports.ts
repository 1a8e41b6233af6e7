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
  /** Whether a new cluster has key groups. It is ignored if `clusterId` is set. Default: false. */
  readonly keyGroups?: boolean;
  /**
   * The cluster's id, a fingerprint of its initial configuration. It is set if this node is
   * joining, or if the membership has changed since the first start. `members` is then only a list
   * of nodes to contact.
   */
  readonly clusterId?: string | undefined;
  /** Where others reach this node. Default: as the member list says. */
  readonly address?: string | undefined;
  /**
   * The address that the node listens on. It helps to detect a node that was started on a copy of
   * another node's folder, because all other settings of the two may be equal.
   */
  readonly listensAt?: string;
  /** The address and zone according to the node's TLS identity file (its key and certificate). */
  readonly certifiedMember?: Member | undefined;
  /**
   * The members and addresses that the operator configured for this node. They may differ from the
   * member list that the cluster has agreed on. If undefined, the node saves no addresses on disk.
   */
  readonly given?: readonly Member[];
  /** Whether empty folders form a cluster without `kvctl cluster init`. Default: false. */
  readonly initializesItself?: boolean;
  /** Whether this is the node of `kvctl dev`. Default: false. */
  readonly isDevelopment?: boolean;
  /** The maximum clock skew that is tolerated between nodes. */
  readonly maxDriftMs: number;
  readonly maxValueBytes: number;
  /** How memory is divided among the node's components. Default: the plan for 256 MiB. */
  readonly memory?: MemoryPlan | undefined;
  /** The intervals of background work. */
  readonly timing: MaintenanceTiming;
  /** Addresses at which to ask where the members are, if the list is outdated. Default: none. */
  readonly seeds?: readonly string[];
  /**
   * Whether an operator has declared for this start that the data folder is complete, even if it
   * looks empty or outdated.
   */
  readonly trustFolder?: boolean;
  /**
   * The features that the node supports. The simulation sets fewer to imitate an earlier release.
   * Default: {@link KNOWN_FEATURES}.
   */
  readonly knows?: readonly string[];
}

/** The token with which an operator confirms `--trust-folder` for this data folder, once. */
export interface TrustTokens {
  /** Returns the token to show. It lasts across restarts, until it is used or discarded. */
  issue(): string;
  discard(): void;
}

/** The node's interfaces to the outside world: clock, timers, storage and network. */
export interface NodePorts extends SystemPorts {
  /** Opens the key-value store in the node's data folder. */
  readonly opener: StoreOpener;
  readonly trustTokens: TrustTokens;
  /** Times the disk, and traces the coordinator's calls to replicas. */
  readonly observer: { readonly disk: DiskMeter; wrapPeer(peer: Peer): Peer };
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
  readonly release: (peer: Peer) => string | undefined;
  /** Called when the node has switched to another member list. */
  readonly onList: (layout: Layout) => void;
  /** Called when a member has a new address, which its connection must use from now on. */
  readonly onMoved: (nodeId: string, address: string) => void;
  /** Requests everything that the seed node at `address` knows about the members. */
  readonly askSeed: (
    address: string,
    deadlineMs: number,
    clusterIdentity: () => string,
  ) => Promise<SeedResponse | ReplicaFailure>;
}

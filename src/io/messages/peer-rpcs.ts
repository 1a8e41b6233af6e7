import type { IdentityBallot, IdentityVotes } from '../../core/cluster/votes.js';
import type { GossipUpdate } from '../../core/cluster/membership.js';
import type { PartitionSet } from '../../core/cluster/partition-set.js';
import type { Features, FinalizedFeatures } from '../../core/cluster/features.js';
import type { HorizonState } from '../../core/records/horizon.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';
import type { MemberRpcs } from './member-rpcs.js';

/**
 * The background RPCs between nodes, each with its request and response: handshakes, anti-entropy,
 * tombstone GC, hints, gossip and snapshots. They are sent with `Peer.callRpc`. A replica that
 * fails or refuses returns a `ReplicaFailure` instead. Most fields are named after those of
 * quorate.proto.
 *
 * - A horizon advances in steps. All replicas first *promise* it (they refuse writes at or below
 *   it), then compare their data, then *seal* it (they refuse copies at or below it too), and
 *   finally *commit* it (they drop the tombstones).
 * - A *copy* is a record that one replica passes to another, as opposed to a new write.
 * - A *commit* of a node, as opposed to that of a horizon, is a batch of writes that the node
 *   stores with one disk sync. Its commit counter numbers them.
 *
 * A new RPC also needs an entry in {@link RPC_RULES} and in wire/messages/rpc-codecs.ts. The
 * compiler enforces both.
 */
export interface Rpcs extends MemberRpcs {
  /**
   * The introduction, which is the handshake on a new connection. Each node identifies itself, and
   * says what it remembers of the other.
   */
  readonly introduce: { readonly request: Introduction; readonly response: IntroductionResponse };
  /**
   * Durably records that `nodeId` now has this incarnation. Refused if a later incarnation is
   * known. From then on, every response of this replica reports the new incarnation. A replica must
   * have recorded the incarnation before it may help to rebuild that node.
   */
  readonly 'record-incarnation': {
    readonly request: { readonly nodeId: string; readonly incarnation: Uint8Array };
    readonly response: Done;
  };
  /** Returns the tombstone GC horizons of some partitions. */
  readonly horizons: {
    readonly request: PlacementVersioned & { readonly partitions: PartitionSet };
    /**
     * 48 bytes for each partition of the set, in order: its promised, sealed and committed
     * horizons. A horizon of all zeros means none.
     */
    readonly response: { readonly kind: 'reply'; readonly horizons: Uint8Array };
  };
  /**
   * Makes the replica refuse new writes at or below the horizon. The promise is on disk before the
   * response. If a higher horizon is already promised, nothing changes, and the response contains
   * that horizon.
   */
  readonly 'promise-horizon': {
    readonly request: HorizonRequest;
    readonly response: HorizonPromise;
  };
  /**
   * Makes the replica also refuse copies at or below the horizon, except from replicas that have
   * committed it. The seal is on disk before the response. Once all replicas have sealed the
   * horizon, it may be committed.
   *
   * Refused if a higher horizon is promised. Also refused if a copy may have arrived after the
   * replicas were compared. To detect that, the sender passes back the change count from this
   * replica's promise, and the replica checks that the count is still the same.
   */
  readonly 'seal-horizon': {
    readonly request: HorizonRequest & { readonly changeCount: number };
    readonly response: Done;
  };
  /**
   * Commits a horizon that all replicas have sealed, so that the replica drops the tombstones and
   * expired records at or below it. Refused if the horizon is not sealed here, or if `promised` is
   * not the latest promised horizon.
   */
  readonly 'commit-horizon': { readonly request: HorizonOutcome; readonly response: Done };
  /**
   * Releases the seal of a horizon that will never be committed. Refused if `promised` is not the
   * latest promised horizon.
   */
  readonly 'release-horizon': { readonly request: HorizonOutcome; readonly response: Done };
  /**
   * Lists the Paxos ballots that the replica has promised, and that no stored record has superseded
   * yet. A replica that has lost its promises copies them from the others.
   */
  readonly promises: {
    readonly request: PlacementVersioned & {
      readonly partitions: PartitionSet;
      /**
       * Only keys after this one are returned. If it is empty, the list starts at the first key.
       */
      readonly after: Uint8Array;
    };
    readonly response: PromisesResponse;
  };
  /**
   * The first step of anti-entropy: returns the digest of each partition, unless all of them match.
   */
  readonly digests: {
    readonly request: PlacementVersioned & {
      /** The id of the sender. */
      readonly from: string;
      readonly partitions: PartitionSet;
      /** The sender's combined digest of all these partitions, 8 bytes (core/hash-tree.ts). */
      readonly combined: Uint8Array;
      /**
       * True if the sender only pulls newer records, and pushes none. The receiver then responds
       * even while it is comparing with another node.
       */
      readonly onlyPulls?: boolean;
      /**
       * True if clients are watching keys on the sender. Those watches may later resume on the
       * receiver, so the response must include `changes`.
       */
      readonly watched?: boolean;
    };
    readonly response: {
      readonly kind: 'reply';
      /** False while the hash trees are being rebuilt, during which nothing can be compared. */
      readonly ready: boolean;
      /** Whether all partitions are equal. `digests` is then empty. */
      readonly equal: boolean;
      /**
       * Whether the receiver is comparing with another node. If so, the sender should retry later.
       */
      readonly busy: boolean;
      /** 8 bytes for each partition of the set, in order. */
      readonly digests: Uint8Array;
      /**
       * If `watched` was set: the position of the receiver's change buffer when the digests were
       * taken.
       */
      readonly changes?: BufferPosition;
    };
  };
  /**
   * Descends a partition's hash tree (Merkle tree). Returns the digests of its groups (inner
   * nodes), or of the segments (leaves) in some groups.
   */
  readonly segments: {
    readonly request: PlacementVersioned & {
      readonly from: string;
      readonly partition: number;
      /**
       * The groups whose segment digests are requested, in order. If empty, all group digests are
       * returned.
       */
      readonly groups: Uint8Array;
      /** Whether to return the full 8 bytes of each segment digest, instead of the first 4. */
      readonly wide: boolean;
    };
    readonly response: {
      readonly kind: 'reply';
      readonly digests: Uint8Array;
      /** The partition's promised and committed horizons. */
      readonly promised: Uint8Array;
      readonly committed: Uint8Array;
    };
  };
  /**
   * Lists the keys in some segments (hash tree leaves) of a partition, with the header of each
   * record: its checksum, flags and version.
   */
  readonly keys: {
    readonly request: PlacementVersioned & {
      readonly from: string;
      readonly partition: number;
      /** In ascending order. */
      readonly segments: readonly number[];
    };
    readonly response: KeysResponse;
  };
  /** Asks a replica that has these keys to store hints for `target`, which missed the writes. */
  readonly 'store-hints': {
    readonly request: { readonly target: string; readonly keys: readonly Uint8Array[] };
    readonly response: Done;
  };
  /** Asks whether the node can reach `target`, which the sender cannot (SWIM's indirect probe). */
  readonly probe: {
    readonly request: { readonly target: string };
    readonly response: { readonly kind: 'reply'; readonly reached: boolean };
  };
  /**
   * A Paxos prepare or accept for the cluster's identity, a random id that the members agree on
   * when the cluster first starts. An empty ballot only queries the node's votes.
   */
  readonly 'vote-identity': {
    readonly request: IdentityBallot;
    /** The node's durable votes. `decided` is the agreed identity, or empty if it is unknown. */
    readonly response: IdentityVotes & { readonly kind: 'reply'; readonly decided: string };
  };
  /**
   * Finalizes features after an upgrade, which lets nodes store data that the previous release
   * cannot read. The change is on disk before the response. An empty request only queries the
   * node's features.
   */
  readonly finalize: {
    readonly request: FinalizedFeatures;
    /**
     * `isNew` is true if the node has only ever served from this data folder, with this release.
     */
    readonly response: {
      readonly kind: 'reply';
      readonly features: Features;
      readonly isNew: boolean;
    };
  };
  /**
   * Creates the backup snapshot for the time `snapshotMs`, and responds once it is closed to
   * further writes. If `isNew` is false, it renews an existing snapshot instead.
   */
  readonly 'hold-snapshot': {
    readonly request: { readonly snapshotMs: number; readonly isNew: boolean };
    readonly response: Done;
  };
  /**
   * Releases a snapshot. `isBackedUp` tells the receiver that a backup was completed from the
   * snapshot, and `lacksRoles` that this backup omits the access control roles.
   */
  readonly 'release-snapshot': {
    readonly request: {
      readonly snapshotMs: number;
      readonly isBackedUp: boolean;
      readonly lacksRoles: boolean;
    };
    readonly response: Done;
  };
  /**
   * Returns the key hashes of the transactions that the node is coordinating.
   */
  readonly 'running-commits': {
    readonly request: Record<string, never>;
    readonly response: { readonly kind: 'reply'; readonly keyHashes: readonly number[] };
  };
  /** Returns the node's gossip state for all members. It is requested once after connecting. */
  readonly members: {
    readonly request: { readonly from: string };
    readonly response: { readonly kind: 'reply'; readonly members: readonly GossipUpdate[] };
  };
}

export type RpcKind = keyof Rpcs;
export type RpcRequest<K extends RpcKind> = Rpcs[K]['request'];
export type RpcResponse<K extends RpcKind> = Rpcs[K]['response'];

/** A request without its member list version, which is checked before the request is executed. */
export type RpcBody<K extends RpcKind> = Omit<RpcRequest<K>, keyof PlacementVersioned>;

/**
 * A request about partitions carries the version of the member list by which the sender routed it.
 */
interface PlacementVersioned {
  readonly placementVersion: number;
}

type PartitionScoped = { readonly partition: number } | { readonly partitions: PartitionSet };
export type PartitionRpc = PlacementVersioned & PartitionScoped;

interface RpcRule<Request> {
  /**
   * Whether the RPC may be sent before the handshake has shown whether the other node has lost
   * data.
   */
  readonly beforeIntroduction: boolean;
  /**
   * Whether the replica handles the RPC even while it is not serving. Nodes need some RPCs to
   * decide whether they may serve.
   */
  readonly whileNotServing: boolean;
  /** Whether a node that is not in the member list gets a response. */
  readonly toNonMembers: boolean;
  /**
   * The check that the replica makes on the partitions that the request names. With `read`, it must
   * hold their data. With `horizon`, it must be serving them, and no membership change may be
   * moving them. Undefined for a request that names no partitions.
   *
   * The `never` branch makes it a compile error for a request to name partitions without a
   * `placementVersion`.
   */
  readonly placement: Request extends PartitionRpc
    ? 'read' | 'horizon'
    : Request extends PartitionScoped
      ? never
      : undefined;
}

/**
 * The default rule: only between members, after the handshake, and while the replica is serving.
 */
const SERVING = {
  beforeIntroduction: false,
  whileNotServing: false,
  toNonMembers: false,
  placement: undefined,
};
const ANY_TIME = { ...SERVING, beforeIntroduction: true, whileNotServing: true };
const READ = { ...SERVING, placement: 'read' } as const;
const HORIZON = { ...SERVING, placement: 'horizon' } as const;

/** The conditions under which each RPC may be sent and handled. */
export const RPC_RULES: { readonly [K in RpcKind]: RpcRule<RpcRequest<K>> } = {
  introduce: ANY_TIME,
  'record-incarnation': ANY_TIME,
  members: ANY_TIME,
  probe: ANY_TIME,
  'member-list': { ...SERVING, whileNotServing: true, toNonMembers: true },
  'list-vote': { ...SERVING, whileNotServing: true },
  'running-commits': { ...SERVING, whileNotServing: true },
  'vote-identity': SERVING,
  finalize: SERVING,
  'store-hints': SERVING,
  'hold-snapshot': SERVING,
  'release-snapshot': SERVING,
  digests: READ,
  segments: READ,
  keys: READ,
  promises: READ,
  horizons: READ,
  'promise-horizon': HORIZON,
  'seal-horizon': HORIZON,
  'commit-horizon': HORIZON,
  'release-horizon': HORIZON,
};

/** The response to an RPC that returns no data. */
export interface Done {
  readonly kind: 'reply';
}

export const DONE: Done = Object.freeze({ kind: 'reply' });

interface HorizonRequest extends PlacementVersioned {
  readonly partition: number;
  /** 16 bytes. */
  readonly horizon: Uint8Array;
}

/**
 * Commits or releases a sealed horizon. Only the node that obtained the latest promise may send
 * this, so that two nodes cannot decide differently.
 */
interface HorizonOutcome extends HorizonRequest {
  /** The latest horizon that all replicas have promised, 16 bytes. */
  readonly promised: Uint8Array;
}

/** The horizons of a partition after a promise. `promised` is at or above the requested one. */
export interface HorizonPromise extends HorizonState {
  readonly kind: 'reply';
  /**
   * Changes at every node start, and whenever a copy at or below the promised horizon is stored.
   * The caller passes the count back in `seal-horizon`.
   */
  readonly changeCount: number;
}

/** Peers remember both fields of a node to detect that it has lost writes. */
export interface CommitProgress {
  readonly incarnation: Uint8Array;
  readonly commitCounter: number;
}

/** The fields that both nodes send in the handshake. */
export interface IntroductionInfo extends CommitProgress {
  /** The progress that this node last saw of the other one. Absent if it remembers none. */
  readonly remembers?: CommitProgress;
  /**
   * The identity of the cluster. Empty or absent if the node does not know it yet.
   */
  readonly clusterIdentity?: string;
  readonly features?: Features;
}

export interface Introduction extends IntroductionInfo {
  readonly nodeId: string;
  /** A random id of the sender's process, 16 hex digits. */
  readonly start?: string;
  /** The sender's advertised address. */
  readonly address?: string;
  /**
   * The latest starts of a node on the sender's data folder. They reveal a folder that is an old
   * copy: the receiver remembers a commit number that one of the starts has skipped.
   */
  readonly starts?: readonly NodeStartRecord[];
}

/**
 * One start of a node on a data folder that already had commits. A start may skip commit numbers.
 * For example, `found` 70 and `commitCounter` 100 mean that the folder has no commits numbered 71
 * to 99.
 */
export interface NodeStartRecord {
  /** The number of the last commit in the folder before the start. */
  readonly found: number;
  /** The number of the first commit after the start. */
  readonly commitCounter: number;
}

/**
 * The response of a seed node: its own id and incarnation, and its gossip state for all members.
 */
export type SeedResponse = RpcResponse<'members'> & {
  readonly nodeId: string;
  readonly incarnation: Uint8Array;
};

export interface IntroductionResponse extends IntroductionInfo {
  readonly kind: 'reply';
  /**
   * `waiting` means that the node does not know yet whether it is new or has lost writes.
   * `refilling` means that it has lost writes, is being rebuilt, and does not count toward quorums.
   */
  readonly state: ReplicaState;
  /** The version of the node's member list. Absent if it knows of no membership change. */
  readonly listVersion?: number;
}

export type ReplicaState = 'serving' | 'waiting' | 'refilling';

export interface PromisesResponse {
  readonly kind: 'reply';
  /** In ascending order. */
  readonly keys: readonly Uint8Array[];
  /** 16 bytes for each key. */
  readonly ballots: readonly Uint8Array[];
  /** Whether more promises follow after the last of these keys. */
  readonly more: boolean;
}

export interface KeysResponse {
  readonly kind: 'reply';
  readonly keys: readonly Uint8Array[];
  /** The first 25 bytes of the record of each key. */
  readonly headers: readonly Uint8Array[];
  /** Keys whose record cannot be read. */
  readonly corrupt: readonly Uint8Array[];
  /**
   * How many of the requested segments are listed in full, at least one. Request the rest again.
   */
  readonly listed: number;
  /** The partition's committed horizon. */
  readonly committed: Uint8Array;
}

// The interface through which the SDK calls a node (a *link*), with its requests and responses.
// wire/ implements it over gRPC, and the simulation implements it in memory.
//
// A *record* is the stored form of a key: checksum, version, flags and value. Its *header* is the
// first 25 bytes, and its *head* is the header plus any expiry and last-change fields. A *stamp* is
// the version that the SDK gave a write, from its hybrid logical clock.

import { NO_BYTES } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import { GUARDED_ACCEPTS } from '../../core/paxos/accept-guard.js';
import type { Consistency } from '../../core/quorums/consistency.js';
import type { ErrorCode, Outcome } from '../../core/errors.js';
import type { DedupResultCode } from '../../core/paxos/dedup-table.js';
import type { Member } from '../../core/cluster/placement.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';

/**
 * What a connection attempt is waiting for: the DNS lookup, the TCP connection, or the node's
 * greeting.
 */
export type ConnectStep = 'lookup' | 'dial' | 'greeting';

/**
 * The SDK's connection to one node. It multiplexes many calls over one stream, called a channel.
 */
export interface Link {
  /** The node's address, as `host:port`. */
  readonly endpoint: string;
  /** The node's greeting, or undefined while the channel is not open. */
  readonly welcome: Welcome | undefined;
  /** Whether a large message is in transit on a slow connection, which explains late responses. */
  readonly isTransferring?: boolean | undefined;
  /** What the latest connection attempt is waiting for. */
  readonly step?: ConnectStep | undefined;
  /**
   * Sends the call, batched with others from the same event loop turn. `call.onResponse` is called
   * exactly once, and never before this method returns.
   */
  send(call: NodeCall): void;
  /**
   * Tells the node that the client has stopped waiting. `onResponse` receives CANCELLED, unless a
   * response was already in flight.
   */
  cancel(call: NodeCall): void;
  /**
   * Requests one page of results. Aborting `signal` notifies the node, and the result is CANCELLED.
   */
  fetchPage(request: PageRequest, signal?: CallSignal): Promise<PageResponse>;
  ping(timeoutMs: number): Promise<NodePong | NodeFailure>;
  /** Waits up to `graceMs` for the calls in flight, then closes the channel. */
  close(graceMs: number): Promise<void>;
}

/**
 * Opens links. This is the SDK's only access to the network, so that the simulation can replace it.
 */
export interface Linker {
  /**
   * Connects to a node, and keeps reconnecting until the link is closed. `onState` is called after
   * every state change.
   *
   * Each connection starts by sending the expected cluster identity, if it is known, so that a node
   * of another cluster refuses the connection.
   */
  open(endpoint: string, onState: (state: LinkState) => void, clusterIdentity?: () => string): Link;
}

export type LinkState =
  | { readonly kind: 'open'; readonly welcome: Welcome; readonly roundTripMs: number }
  /**
   * If `fatal` is set, the node has a different cluster or protocol, and the link does not
   * reconnect.
   */
  | {
      readonly kind: 'closed';
      readonly code: ErrorCode;
      readonly message: string;
      readonly fatal: boolean;
    };

/** The features that this release supports beyond the first release of its protocol version. */
export const KNOWN_FEATURES: readonly string[] = [
  'access',
  'add',
  'add-with-ttl',
  'backup',
  'watch',
  'finalize',
  'member-list',
  'transactions',
  'watch-groups',
  'nine-replicas',
  GUARDED_ACCEPTS,
];

/**
 * A node's greeting to a client. It has enough information to find all nodes and each key's
 * replicas.
 */
export interface Welcome extends ClusterFacts {
  readonly nodeId: string;
  /** The version of the node's member list. */
  readonly placementVersion: number;
  readonly wallMs: number;
  /** Whether the node refuses to coordinate writes because its clock is wrong. */
  readonly quarantined: boolean;
  /** How far ahead of the node's clock the version of a write may be. */
  readonly maxDriftMs: number;
  readonly maxKeyBytes: number;
  readonly maxValueBytes: number;
}

/** The configuration that all nodes of a cluster must share. */
export interface ClusterFacts {
  readonly clusterName: string;
  /** An id derived from the cluster's name, member list and replication factor. */
  readonly clusterId: string;
  /**
   * A random id of 32 hex digits, generated when the cluster first starts. Empty if it is unknown.
   */
  readonly clusterIdentity?: string;
  readonly members: readonly Member[];
  readonly replicationFactor: number;
  /** The features that the node supports, named as in {@link KNOWN_FEATURES}. Absent means none. */
  readonly knows?: readonly string[];
  /** The features that another node must support to work with this one. Absent means none. */
  readonly needs?: readonly string[];
}

/**
 * The kinds of single-key and transaction calls. A delete is a `put` of a tombstone, and the record
 * of a `commit` is an encoded transaction. `outcome` queries whether a LINEARIZABLE put took
 * effect, and `commit-outcome` does the same for a commit.
 */
export type CallKind = 'get' | 'put' | 'commit' | 'outcome' | 'commit-outcome';

/** Returns the name under which a kind of call appears in metrics, logs and spans. */
export function operationName(kind: string): string {
  return kind === 'commit-outcome' ? 'commit' : kind;
}

/**
 * The options that few requests set, with their defaults. Each has the same name and default as a
 * field of `Call` in quorate.proto. The compiler checks the codec against this table.
 */
const RARE_DEFAULTS = {
  /** For a LINEARIZABLE put: the amount to add to the key's counter. Requires the feature `add`. */
  add: 0,
  /**
   * Replaces `add`, and also applies the record's TTL to a counter that has no expiry. Requires the
   * feature `add-with-ttl`.
   */
  addWithTtl: 0,
  /**
   * For a LINEARIZABLE put: the client has no other put with this flag in flight for the key, so
   * the key can forget the result of its previous one. See SERIAL in `core/paxos/dedup-table.ts`.
   */
  inTurn: false,
  /** For a LINEARIZABLE get: whether to return {@link NodeResponse.lockAgeMs}. */
  lockAge: false,
  /**
   * For a write with a TTL: how far its stamp may lag behind the node's clock. 0 means no limit.
   */
  maxLagMs: 0,
  /**
   * For a LINEARIZABLE put: how much older the client's oldest unfinished request for the key is.
   * The key retains the results of requests from that time on, for their retries.
   */
  openMs: 0,
  /**
   * Marks a get that the SDK sends to test a node. It is excluded from metrics and request lists.
   */
  probe: false,
};

export type RareOptions = Readonly<typeof RARE_DEFAULTS>;

export const RARE_OPTIONS = Object.keys(RARE_DEFAULTS) as readonly (keyof RareOptions)[];

/** The options of a request, besides its key and record. Requests may share one such object. */
export interface CallOptions extends RareOptions {
  readonly level: Consistency;
  /** The zone whose replicas count for LOCAL_ONE and LOCAL_QUORUM. */
  readonly zone: string;
  /** Whether to return a receipt, which lists how each replica responded. */
  readonly receipt: boolean;
  /** For a get: the lowest acceptable version (16 bytes), or empty. */
  readonly minVersion: Uint8Array;
  /**
   * For `outcome` and `commit-outcome`: the id of the request to look up (16 bytes). Otherwise
   * empty.
   */
  readonly requestId: Uint8Array;
  /**
   * For a compare-and-set: the encoded expectation (`core/paxos/expectation.ts`). Otherwise empty.
   */
  readonly expect: Uint8Array;
  /** The W3C trace parent, 25 bytes. Empty if there is none. */
  readonly traceparent: Uint8Array;
}

/** The options of a request that sets only its consistency level. */
export const DEFAULT_CALL_OPTIONS: Omit<CallOptions, 'level'> = Object.freeze({
  zone: '',
  receipt: false,
  minVersion: NO_BYTES,
  requestId: NO_BYTES,
  expect: NO_BYTES,
  traceparent: NO_BYTES,
  ...RARE_DEFAULTS,
});

/**
 * One attempt to send one request to one node. To avoid allocating closures, the SDK's own attempt
 * object implements this interface.
 */
export interface NodeCall {
  readonly kind: CallKind;
  readonly key: Uint8Array;
  /**
   * For a put: the record, which the SDK encodes once for all attempts. Empty for a get. At
   * LINEARIZABLE, the record's version serves as the request id, and the stored record gets a
   * higher version.
   */
  readonly record: Uint8Array;
  readonly options: CallOptions;
  /**
   * For a put: true if no earlier attempt has taken effect or still can. Only then may the
   * coordinator raise the write's version above one that a faulty clock has set in the future.
   */
  readonly fresh: boolean;
  readonly timeoutMs: number;
  onResponse(response: NodeResponse): void;
}

export interface NodeResponse {
  /** The error code, or undefined if the call succeeded. */
  readonly code: ErrorCode | undefined;
  /** Whether a failed call may have taken effect. */
  readonly outcome: Outcome;
  readonly message: string;
  /**
   * For a get: the newest record, which may be a tombstone, or undefined if the key is absent. A
   * record that has expired by the coordinator's clock is returned as a tombstone with the same
   * version (`core/records/expiry.ts`). For a compare-and-set whose comparison failed: the record
   * that it found. The receiver may retain these bytes.
   */
  readonly record: Uint8Array | undefined;
  /** Set if the link failed the call itself, without sending it. */
  readonly isUnsent?: true;
  /** For a put that is shadowed (hidden) by a newer record: the header of that record. */
  readonly shadow: Uint8Array | undefined;
  readonly receipt: Receipt | undefined;
  /** For a LINEARIZABLE put or an outcome query: what happened to the request. */
  readonly result?: DedupResultCode;
  /**
   * A 16-byte version, whose meaning depends on the call:
   *
   * - With `result`: the user-visible version of the change that took effect or was found. It is
   *   absent if nothing was found.
   * - For any other put: the version at which it took effect, if that differs from its stamp.
   * - For a request that was rejected because its result may have been forgotten: the version that
   *   a new request id must exceed.
   */
  readonly version?: Uint8Array;
  /**
   * A lower bound on how long a replica has had a lock's last change on disk. It is returned if a
   * get requested it or a compare-and-set failed, and is absent if unknown.
   */
  readonly lockAgeMs?: number;
}

/** The shared response for a success without data: a put was stored, or a get found no key. */
export const SUCCESS_RESPONSE: NodeResponse = Object.freeze({
  code: undefined,
  outcome: 'none',
  message: '',
  record: undefined,
  shadow: undefined,
  receipt: undefined,
});

/** The calls whose response is a {@link NodePage}. */
export type PageRequest = NodeScan | NodeWatch | NodeGroupPoll | NodeSnapshot | NodeLockWait;

/** The options of every {@link PageRequest}. */
export interface PageCall extends Pick<CallOptions, 'level' | 'zone' | 'traceparent'> {
  readonly timeoutMs: number;
}

/** A call that returns a page of at most `limit` entries. */
export interface EntriesCall extends PageCall {
  readonly limit: number;
  readonly keysOnly: boolean;
}

/**
 * A call for the keys from `gte` (inclusive) to `lt` (exclusive). An empty `lt` means no upper
 * bound.
 */
export interface RangeCall extends EntriesCall {
  readonly gte: Uint8Array;
  readonly lt: Uint8Array;
  readonly reverse: boolean;
  /**
   * The previous page's continuation token, or empty. It is valid only for the same cluster and
   * range.
   */
  readonly token: Uint8Array;
}

export interface NodeScan extends RangeCall {
  readonly kind: 'scan';
  /**
   * Requests only the page's newest and last entries, and a count of the rest. Nodes before 0.6.0
   * send all entries.
   */
  readonly countOnly?: boolean;
}

/** Creates, reads or releases a snapshot of the whole cluster, for a backup. */
export interface NodeSnapshot extends RangeCall {
  readonly kind: 'snapshot';
  /**
   * `page` reads the snapshot, `hold` creates or renews it, and `let-go` releases it. The last two
   * take no range, and return a page without keys.
   */
  readonly step: 'page' | 'hold' | 'let-go';
  /** The snapshot's timestamp, which identifies it. For `hold`, 0 creates a new snapshot. */
  readonly momentMs: number;
  /**
   * Records that last changed at or before this time are returned as heads, without their values.
   */
  readonly valuesAfterMs: number;
  /** For `let-go`: whether a backup of all keys was completed. Nodes before 0.6.0 ignore this. */
  readonly isBackedUp?: boolean;
  /** Whether that backup omits roles and revocations. Nodes before 0.7.0 ignore this. */
  readonly lacksRoles?: boolean;
}

/** Waits in a lock's queue until it is the client's turn to try the lock. */
export interface NodeLockWait extends PageCall {
  readonly kind: 'lock-wait';
  readonly lockKey: Uint8Array;
  /** The client's place in the queue (`core/watch/lock-ticket.ts`). */
  readonly ticket: Uint8Array;
  readonly waitMs: number;
}

/** Polls for the changes since `token`, which is a resume token. */
export interface NodeWatch extends RangeCall {
  readonly kind: 'watch';
  /** For a new watch: whether to omit the keys that already exist. */
  readonly fromNow: boolean;
  /** How long to wait if nothing has changed. */
  readonly waitMs: number;
  /** A bitmap of the partitions to watch, all of which the node must store. Empty means all. */
  readonly partitions: Uint8Array;
}

/**
 * Polls for the changes in all ranges of a watch group, which lets many watches share one call
 * (coordinator/watch/README.md). Requires the feature `watch-groups`.
 */
export interface NodeGroupPoll extends EntriesCall {
  readonly kind: 'group-poll';
  readonly group: GroupUpdate;
  readonly waitMs: number;
  /**
   * The role that may read the added ranges. The node's access check sets this, and it is never
   * sent.
   */
  readonly role?: object;
  /** The ids of the ranges that the same access check has removed from `group.added`. */
  readonly forbidden?: readonly number[];
}

/**
 * Identifies a watch group, and lists the ranges that joined or left it since the previous poll.
 */
export interface GroupUpdate {
  /** A random id that the client generates. */
  readonly id: string;
  /** The number of this poll within the group. Poll 1 creates the group. */
  readonly sequence: number;
  /** The position in the node's change buffer that the ranges of earlier polls have reached. */
  readonly position: number;
  readonly added: GroupRange[];
  readonly removed: number[];
  /**
   * If true, the call only ends the wait of poll number `sequence`, and its own response is empty.
   */
  readonly interrupt: boolean;
}

/**
 * A range that joins a group, with the position that it has reached in the node's change buffer.
 */
export interface GroupRange extends BufferPosition, Pick<NodeWatch, 'gte' | 'lt' | 'partitions'> {
  readonly id: number;
}

export interface GroupPage {
  /**
   * The position of each entry's last change. Ranges past that position have already received it.
   */
  readonly positions: number[];
  /** The ids of the ranges that were not added. The page does not cover them. */
  readonly refused: number[];
  /** The first key that did not fit or could not be read. Empty if there was none. */
  readonly stoppedAt: Uint8Array;
}

/**
 * One page of results. A page of a watch is unordered, includes tombstones, and always has a token.
 */
export interface NodePage {
  readonly kind: 'page';
  /**
   * The entries in order, without deleted or expired keys. With `keysOnly`, each record is only a
   * head.
   */
  readonly entries: readonly { readonly key: Uint8Array; readonly record: Uint8Array }[];
  /**
   * The continuation token, or empty at the end of the range. A page without entries may still have
   * one.
   */
  readonly token: Uint8Array;
  /** For `countOnly`: how many live keys were omitted from `entries`. Default: 0. */
  readonly omitted?: number;
  /** For a watch: the client must discard its state, because all keys will be sent again. */
  readonly reset?: boolean;
  /**
   * For a watch: every write acknowledged at QUORUM or above before this time has now been
   * delivered. It is 0 or absent if no such time is known.
   */
  readonly resolvedMs?: number;
  /** Set for the poll of a watch group. */
  readonly group?: GroupPage;
  /** For a snapshot: its timestamp. After `hold`, `holders` lists the nodes that hold it. */
  readonly momentMs?: number;
  readonly holders?: readonly string[];
}

export type PageResponse = NodePage | NodeFailure;

export interface NodePong {
  readonly kind: 'pong';
  readonly wallMs: number;
  readonly quarantined: boolean;
  readonly placementVersion: number;
}

export interface NodeFailure {
  readonly kind: 'failure';
  readonly code: ErrorCode;
  readonly outcome: Outcome;
  readonly message: string;
}

// The interface through which the SDK calls a node (a *link*), with its requests and responses.
// wire/ implements it over gRPC. Most fields are named after those of quorate.proto.
//
// A *feature* is a named capability that nodes of older releases may lack.

import { READMISSION_FEATURE } from '../../core/access/revocations.js';
import { KEY_GROUPS_FEATURE } from '../../core/cluster/key-groups.js';
import { NO_BYTES } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import { STAGED_COMMITS_FEATURE } from '../../core/transactions/stages/stage-body.js';
import type { Consistency } from '../../core/quorums/consistency.js';
import type { ErrorCode, Outcome } from '../../core/errors.js';
import type { DedupResultCode } from '../../core/paxos/dedup-table.js';
import type { Member } from '../../core/cluster/placement.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import { WRITE_DEFENSE_FEATURE } from '../../core/paxos/missed-write.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';

/**
 * What a connection attempt is waiting for: the DNS lookup, the TCP connection, or the node's
 * welcome.
 */
export type ConnectStep = 'lookup' | 'dial' | 'greeting';

/** The SDK's connection to one node. It multiplexes many calls over one channel. */
export interface Link {
  /** The node's address, as `host:port`. */
  readonly endpoint: string;
  /** The node's welcome, or undefined while the channel is not open. */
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
 * Opens links. This is the SDK's only access to the network, so that tests can replace it.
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

/**
 * The features that this release supports. Keep every name: the previous release checks for them,
 * and data folders store some.
 */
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
  'cells',
  'nine-replicas',
  'guarded-accepts',
  STAGED_COMMITS_FEATURE,
  KEY_GROUPS_FEATURE,
  READMISSION_FEATURE,
  WRITE_DEFENSE_FEATURE,
];

/**
 * The message in which a node describes itself and its cluster to a client. It has enough
 * information to find all nodes and each key's replicas.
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
  /** Whether this is the node of `kvctl dev`, whose data is disposable. Default: false. */
  readonly development?: boolean;
}

/** The configuration that all nodes of a cluster must share. */
export interface ClusterFacts {
  readonly clusterName: string;
  /** A fingerprint of the cluster's name, member list and replication factor. */
  readonly clusterId: string;
  /**
   * A random id of 32 hex digits, generated when the cluster first starts. It tells apart two
   * clusters with the same configuration. Empty if it is unknown.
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
 * field of `Call` in quorate.proto. The compiler checks that the code which encodes a call handles
 * each of them.
 */
const RARE_DEFAULTS = {
  /**
   * For a LINEARIZABLE put: the amount to add to the key's counter, or 0 for an ordinary put.
   */
  add: 0,
  /**
   * Like `add`, but a counter that has no expiry also gets the TTL of the put's record. A request
   * may set only one of `add` and `addWithTtl`.
   */
  addWithTtl: 0,
  /**
   * For a LINEARIZABLE put: marks a serial request. The client sends such puts for a key one at a
   * time, each after the response to the previous one. The previous put will then never be retried,
   * so the key needs to remember only one result for this client. Puts without the flag are not
   * part of that sequence.
   */
  inTurn: false,
  /** For a LINEARIZABLE get: whether to return {@link NodeResponse.lockAgeMs}. */
  lockAge: false,
  /**
   * For a write with a TTL: how old its version may be when it reaches the node, or 0 for no limit.
   * The TTL counts from the version, so a value with an old version would expire too early. The
   * node always allows at least its `maxDriftMs`. It rejects only a {@link NodeCall.fresh} write,
   * because only a fresh write can safely get a new version.
   */
  maxLagMs: 0,
  /**
   * For a get: `minVersion` is the version of a change, so a record that repeats an older value
   * under a higher ballot does not meet it.
   */
  minIsChange: false,
  /**
   * For a LINEARIZABLE put: the age of the client's oldest unfinished request for the key, or 0 if
   * there is none. For example, a put stamped at 1,500 ms sends 300 if one stamped at 1,200 ms is
   * unfinished. The key then keeps the results from 1,200 ms on, because those may be retried.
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
  /**
   * For a fresh, plain put: asks for STALE if the coordinator's replica has a newer version. The
   * client then stamps the write again.
   */
  readonly mayRestamp: boolean;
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
  mayRestamp: false,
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
   * For a put: true if no earlier attempt can take effect, because this is the first attempt or all
   * earlier ones have definitely failed. It is false after a timeout, for example.
   *
   * A faulty clock may have given the stored record a version in the future, which would hide this
   * write. The coordinator may then raise the write's version above the record's. It does so only
   * for a fresh write. Otherwise two attempts could both be applied, under different versions.
   */
  readonly fresh: boolean;
  readonly timeoutMs: number;
  onResponse(response: NodeResponse): void;
}

export interface NodeResponse {
  /** The error code, or undefined if the call succeeded. */
  readonly code: ErrorCode | undefined;
  /**
   * For a failed call: `none` if it certainly had no effect, and `unknown` if it may have had one.
   */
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
  /** For a shadowed put: the header of the newer record that the key already has. */
  readonly shadowingHeader: Uint8Array | undefined;
  /** How each replica responded. See {@link CallOptions.receipt}. */
  readonly receipt: Receipt | undefined;
  /**
   * For a LINEARIZABLE put or an outcome query, a code for what happened: the write was applied,
   * its comparison failed, it will never take effect, or its amount was added.
   */
  readonly result?: DedupResultCode;
  /**
   * A version, which three kinds of response use for different purposes:
   *
   * 1. A response with a `result` (LINEARIZABLE): the version that the write was given. If its
   *    comparison failed, this is instead the version of the value that it found, and is absent if
   *    it found none. For an addition, these bytes contain the sum.
   * 2. The response to any other put: the version under which the write was stored. It is present
   *    only if that differs from the version that was sent (see {@link NodeCall.fresh}).
   * 3. An error saying that the key may have forgotten this request's result: the version that the
   *    id of a new request must exceed.
   */
  readonly version?: Uint8Array;
  /**
   * For a key that is used as a lock: a replica has had the lock's last change on disk for at least
   * this long. It is returned if a get set `lockAge` or a compare-and-set failed, and is absent if
   * unknown.
   */
  readonly lockAgeMs?: number;
}

/** The shared response for a success without data: a put was stored, or a get found no key. */
export const SUCCESS_RESPONSE: NodeResponse = Object.freeze({
  code: undefined,
  outcome: 'none',
  message: '',
  record: undefined,
  shadowingHeader: undefined,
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
  /** Whether to leave out the values. */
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
   * Asks the node to count the page's entries (`omitted`) instead of sending them. It still sends
   * up to two: the entry with the highest version, so that the client's clock advances past it, and
   * the final entry in scan order, so that the client can report its progress.
   */
  readonly countOnly?: boolean;
  /**
   * Asks the node to read as many replicas as usual, but not to repair them, and not to wait for an
   * undecided stage. The scan then needs no writable disk.
   */
  readonly salvage?: boolean;
  /** Asks the node to also send the tombstones of deleted keys. Release 0.11.0 ignores this. */
  readonly withTombstones?: boolean;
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
  readonly snapshotMs: number;
  /**
   * For an incremental backup: records that last changed at or before this time are returned
   * without their values.
   */
  readonly valuesAfterMs: number;
  /** For `let-go`: whether a backup of all keys was completed. */
  readonly isBackedUp?: boolean;
  /** Whether that backup omits roles and revocations. */
  readonly lacksRoles?: boolean;
}

/** Waits in a node's queue of waiters for a lock, until the client may try to acquire the lock. */
export interface NodeLockWait extends PageCall {
  readonly kind: 'lock-wait';
  readonly lockKey: Uint8Array;
  /** The client's encoded place in the queue. */
  readonly ticket: Uint8Array;
  /** How long to wait at most. */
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
 * (coordinator/watch/README.md).
 */
export interface NodeGroupPoll extends EntriesCall {
  readonly kind: 'group-poll';
  readonly group: GroupUpdate;
  readonly waitMs: number;
  /**
   * The caller's role. It is not sent over the network: the node fills it in after checking that
   * the role may read the added ranges.
   */
  readonly role?: object;
  /** The ids of the ranges that the same access check has removed from `group.added`. */
  readonly forbidden?: readonly number[];
}

/**
 * Identifies a watch group, and lists the ranges that joined or left it since the previous poll.
 * A *position* counts the writes that were added to the node's change buffer.
 */
export interface GroupUpdate {
  /** A random id that the client generates. */
  readonly id: string;
  /** The number of this poll within the group. Poll 1 creates the group. */
  readonly sequence: number;
  /** The position in the node's change buffer that the ranges of earlier polls have reached. */
  readonly position: number;
  readonly added: GroupRange[];
  /** The ids of the ranges that left. */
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

/** The extra fields of a page that responds to a {@link NodeGroupPoll}. */
export interface GroupPage {
  /**
   * For each entry of the page: the position of its last change in the change buffer. A range that
   * is past that position has already received the entry.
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
   * The entries in order, without deleted or expired keys. With `keysOnly`, each record is cut off
   * after its checksum, flags, version, expiry and time of last change.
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
  readonly snapshotMs?: number;
  readonly holders?: readonly string[];
}

export type PageResponse = NodePage | NodeFailure;

/** The response to a ping. Its fields are the current values of those in {@link Welcome}. */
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

import { NO_BYTES } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import { GUARDED_ACCEPTS } from '../../core/paxos/guard.js';
import type { Consistency } from '../../core/quorums/consistency.js';
import type { ErrorCode, Outcome } from '../../core/errors.js';
import type { AnsweredCode } from '../../core/paxos/dedup-table.js';
import type { Member } from '../../core/cluster/placement.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';

/** What an attempt to connect waits for: the addresses of a name, a TCP connection, or the node. */
export type ConnectStep = 'lookup' | 'dial' | 'greeting';

/** A node, as the SDK sees it. One channel carries many calls at once. */
export interface Link {
  /** `host:port`. */
  readonly endpoint: string;
  /** What the node said when the channel opened; undefined while the channel is not open. */
  readonly welcome: Welcome | undefined;
  /** Whether a large frame is moving over a slow link, so that answers are late for that reason. */
  readonly isTransferring?: boolean | undefined;
  /** What its latest attempt to connect is waiting for. */
  readonly step?: ConnectStep | undefined;
  /**
   * Sends the call, together with others from the same turn of the event loop. `call.onAnswer` is
   * called exactly once, and never before this returns.
   */
  send(call: NodeCall): void;
  /**
   * Tells the node that the client no longer waits. `onAnswer` gets CANCELLED, unless an answer
   * was already on its way.
   */
  cancel(call: NodeCall): void;
  /** If `signal` is aborted, the node is told, and the result is CANCELLED. */
  page(request: PageRequest, signal?: CallSignal): Promise<PageAnswer>;
  ping(timeoutMs: number): Promise<NodePong | NodeFailure>;
  /** Waits up to `graceMs` for the calls in flight, then closes the channel. */
  close(graceMs: number): Promise<void>;
}

/** The SDK's only way to the network, so that the simulation can replace it. */
export interface Linker {
  /**
   * Connects, and reconnects until the link is closed. `onState` is called after every change.
   *
   * On each connect, the node is first told the expected cluster identity, if it is known. A node
   * of another cluster then refuses the connection.
   */
  open(endpoint: string, onState: (state: LinkState) => void, clusterIdentity?: () => string): Link;
}

export type LinkState =
  | { readonly kind: 'open'; readonly welcome: Welcome; readonly roundTripMs: number }
  /** `fatal`: the node has another cluster or protocol, so there is no further attempt. */
  | {
      readonly kind: 'closed';
      readonly code: ErrorCode;
      readonly message: string;
      readonly fatal: boolean;
    };

/** Features that this release has, and that the first release of its protocol did not have. */
export const KNOWS: readonly string[] = [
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

/** What a node tells a client that connects: enough to find all nodes and each key's replicas. */
export interface Welcome extends ClusterFacts {
  readonly nodeId: string;
  readonly placementVersion: number;
  readonly wallMs: number;
  readonly quarantined: boolean;
  readonly maxDriftMs: number;
  readonly maxKeyBytes: number;
  readonly maxValueBytes: number;
}

/** The configuration that all nodes of a cluster must share. */
export interface ClusterFacts {
  readonly clusterName: string;
  /** Derived from name, member list and replication factor. */
  readonly clusterId: string;
  /** Drawn at random at the cluster's first start: 32 hexadecimal characters. Empty: unknown. */
  readonly clusterIdentity?: string;
  readonly members: readonly Member[];
  readonly replicationFactor: number;
  /** The features of the node, named as in {@link KNOWS}. Absent: none. */
  readonly knows?: readonly string[];
  /** The features that a node must know to work with this one. Absent: none. */
  readonly needs?: readonly string[];
}

/**
 * A delete is a put of a tombstone, and the record of a commit is a transaction. `outcome` asks
 * what became of a put at LINEARIZABLE, and `commit-outcome` what became of a commit.
 */
export type CallKind = 'get' | 'put' | 'commit' | 'outcome' | 'commit-outcome';

/** The name of the call in metrics, logs and spans. */
export function operationName(kind: string): string {
  return kind === 'commit-outcome' ? 'commit' : kind;
}

/**
 * The options that few requests set, with their defaults. Each has the name and the default of its
 * field of `Call` in the proto. The compiler checks the codec against this table.
 */
const RARE_DEFAULTS = {
  /** For a put at LINEARIZABLE: adds this to the key's counter. Needs the feature `add`. */
  add: 0,
  /**
   * In place of `add`: also gives the record's time to live to a counter that has no expiry. Needs
   * the feature `add-with-ttl`.
   */
  addWithTtl: 0,
  /** For a put at LINEARIZABLE: see SERIAL in `core/paxos/dedup-table.ts`. */
  inTurn: false,
  /** For a get at LINEARIZABLE: whether to return {@link NodeAnswer.lockAgeMs}. */
  lockAge: false,
  /** For a write with a time to live: how far its stamp may be behind the node's clock. 0: any. */
  maxLagMs: 0,
  /** For a put at LINEARIZABLE: how much older its writer's oldest open request for the key is. */
  openMs: 0,
  /** For a get by which the SDK tests a node. No metric or list of requests has it. */
  probe: false,
};

export type RareOptions = Readonly<typeof RARE_DEFAULTS>;

export const RARE_OPTIONS = Object.keys(RARE_DEFAULTS) as readonly (keyof RareOptions)[];

/** The options of a request, besides its key and record. Requests may share one such object. */
export interface CallOptions extends RareOptions {
  readonly level: Consistency;
  /** The zone whose replicas count for the local levels. */
  readonly zone: string;
  readonly receipt: boolean;
  /** For a get: the lowest acceptable version, 16 bytes, or empty. */
  readonly minVersion: Uint8Array;
  /** For `outcome` and `commit-outcome`: the request in question, 16 bytes. Otherwise empty. */
  readonly requestId: Uint8Array;
  /** For a compare-and-set: what it expects (`core/paxos/expectation.ts`). Otherwise empty. */
  readonly expect: Uint8Array;
  /** The W3C trace parent, 25 bytes. Empty if there is none. */
  readonly traceparent: Uint8Array;
}

/** The options of a request that sets only its level. */
export const PLAIN: Omit<CallOptions, 'level'> = Object.freeze({
  zone: '',
  receipt: false,
  minVersion: NO_BYTES,
  requestId: NO_BYTES,
  expect: NO_BYTES,
  traceparent: NO_BYTES,
  ...RARE_DEFAULTS,
});

/**
 * One attempt to send one request to one node. To save allocations, the SDK's own attempt object
 * is the call, and there are no closures.
 */
export interface NodeCall {
  readonly kind: CallKind;
  readonly key: Uint8Array;
  /**
   * For a put: the record, which the SDK encoded once. Otherwise empty. At LINEARIZABLE the
   * version of this record is the id of the request, the same in all its attempts. The stored
   * record gets a higher version.
   */
  readonly record: Uint8Array;
  readonly options: CallOptions;
  /**
   * For a put: whether no earlier attempt has taken effect, or still can. Only then may the write
   * be placed above a version that a wrong clock has stamped ahead of it.
   */
  readonly fresh: boolean;
  readonly timeoutMs: number;
  onAnswer(answer: NodeAnswer): void;
}

export interface NodeAnswer {
  /** Undefined if the call succeeded. */
  readonly code: ErrorCode | undefined;
  readonly outcome: Outcome;
  readonly message: string;
  /**
   * For a get: the newest record, which may be a tombstone; undefined if the key is absent. If the
   * record has expired by the coordinator's clock, this is a tombstone with its version
   * (`core/records/expiry.ts`). For a compare-and-set that lost: the record that it found. The
   * receiver may keep these bytes.
   */
  readonly record: Uint8Array | undefined;
  /** Set on a failure that the link made itself, without having sent the call. */
  readonly isUnsent?: true;
  /** For a put that lost: the header of the newer record. */
  readonly shadow: Uint8Array | undefined;
  readonly receipt: Receipt | undefined;
  /** For a put at LINEARIZABLE and for an outcome: what became of the request. */
  readonly result?: AnsweredCode;
  /**
   * A version of 16 bytes.
   *
   * - With `result`: the version, as users see it, of the change that took effect or was found.
   *   Absent if nothing was found.
   * - For any other put: the version at which it took effect, if that is not its stamp.
   * - For a request that was refused because its answer may have been forgotten: a new id must be
   *   above this.
   */
  readonly version?: Uint8Array;
  /**
   * For a lock, if a get asked for it or a compare-and-set lost: for how long, at least, a replica
   * has had the last change of the lock on disk. Absent if unknown.
   */
  readonly lockAgeMs?: number;
}

/** The shared answer when there is nothing to add: a put has succeeded, or a key is absent. */
export const SUCCEEDED: NodeAnswer = Object.freeze({
  code: undefined,
  outcome: 'none',
  message: '',
  record: undefined,
  shadow: undefined,
  receipt: undefined,
});

/** The calls that are answered with a {@link NodePage}. */
export type PageRequest = NodeScan | NodeWatch | NodeGroupPoll | NodeSnapshot | NodeLockWait;

/** A call about the keys from `gte`, inclusive, to `lt`, exclusive. An empty `lt` has no end. */
export interface RangeCall extends Pick<CallOptions, 'level' | 'zone' | 'traceparent'> {
  readonly timeoutMs: number;
  readonly gte: Uint8Array;
  readonly lt: Uint8Array;
  readonly reverse: boolean;
  readonly limit: number;
  readonly keysOnly: boolean;
  /** The token of the previous page, or empty. It is valid only for the same cluster and range. */
  readonly token: Uint8Array;
}

export interface NodeScan extends RangeCall {
  readonly kind: 'scan';
  /** The page needs only its newest and its last entry. Nodes before 0.6.0 send all of them. */
  readonly countOnly?: boolean;
}

export interface NodeSnapshot extends RangeCall {
  readonly kind: 'snapshot';
  /** `hold` and `let-go` take no range, and are answered by a page without keys. */
  readonly step: 'page' | 'hold' | 'let-go';
  /** For `hold`, 0 asks for a new snapshot, and any other moment keeps one for longer. */
  readonly momentMs: number;
  /** Records that last changed up to this time come as heads. */
  readonly valuesAfterMs: number;
  /** For `let-go`: a backup of all keys was completed. Nodes before 0.6.0 ignore this. */
  readonly isBackedUp?: boolean;
  /** That backup has no roles and revocations. Nodes before 0.7.0 ignore this. */
  readonly lacksRoles?: boolean;
}

/** Waits in the queue of the lock `gte`. `token` is a ticket (`core/watch/lock-ticket.ts`). */
export interface NodeLockWait extends RangeCall {
  readonly kind: 'lock-wait';
  readonly waitMs: number;
}

/** Asks for the changes since `token`, which is a resume token. */
export interface NodeWatch extends RangeCall {
  readonly kind: 'watch';
  /** For a watch that has not begun: leaves out the keys that are there. */
  readonly fromNow: boolean;
  /** How long to wait if nothing has changed. */
  readonly waitMs: number;
  /** Only keys of these partitions, which the node must have. Empty: all. */
  readonly partitions: Uint8Array;
}

/**
 * Asks for the changes in all ranges of a watch group (coordinator/watch/README.md). The call itself
 * has no range and no token. Needs the feature `watch-groups`.
 */
export interface NodeGroupPoll extends RangeCall {
  readonly kind: 'group-poll';
  readonly group: GroupUpdate;
  readonly waitMs: number;
  /** Set by the node's access check, and never sent: the role that may read the added ranges. */
  readonly role?: object;
  /** Set by the same check: the ids of the ranges that it has taken out of `group.added`. */
  readonly forbidden?: readonly number[];
}

export interface GroupUpdate {
  /** Drawn at random by the client. */
  readonly id: string;
  /** Counts the polls of the group. Number 1 creates it. */
  readonly sequence: number;
  /** The position on this node that the ranges of earlier polls have reached. */
  readonly position: number;
  readonly added: GroupRange[];
  readonly removed: number[];
  /** Whether the call only ends the wait of the poll `sequence`. Its own answer is empty. */
  readonly interrupt: boolean;
}

/** A range that joins a group, with the position that it has reached on this node. */
export interface GroupRange extends BufferPosition, Pick<NodeWatch, 'gte' | 'lt' | 'partitions'> {
  readonly id: number;
}

export interface GroupPage {
  /** For each entry, the position of its last change. Ranges that are past it have it already. */
  readonly positions: number[];
  /** The ids of the ranges that were not added. The page says nothing about them. */
  readonly refused: number[];
  /** The first key that did not fit or could not be read. Empty if there was none. */
  readonly stoppedAt: Uint8Array;
}

/** A page of a watch has no order, has tombstones too, and always has a token. */
export interface NodePage {
  readonly kind: 'page';
  /** In order, without deleted or expired keys. With `keysOnly`, each record is only a head. */
  readonly entries: readonly { readonly key: Uint8Array; readonly record: Uint8Array }[];
  /** Empty at the end of the range. A page without entries may still have a token. */
  readonly token: Uint8Array;
  /** For `countOnly`: how many live keys were left out of `entries`. Default: 0. */
  readonly omitted?: number;
  /** For a watch: all keys come anew. */
  readonly reset?: boolean;
  /** For a watch: its resolved timestamp after this page. 0 or absent: none. */
  readonly resolvedMs?: number;
  /** For the poll of a watch group. */
  readonly group?: GroupPage;
  /** For a snapshot: its moment, and after `hold` the nodes that hold it. */
  readonly momentMs?: number;
  readonly holders?: readonly string[];
}

export type PageAnswer = NodePage | NodeFailure;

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

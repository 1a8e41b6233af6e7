import type { ErrorCode, KvError } from '../../core/errors.js';
import type { Rumour } from '../../core/cluster/membership.js';
import type { AcceptGuard } from '../../core/paxos/guard.js';
import type { Version } from '../../core/records/version.js';
import type { RpcKind, RpcReply, RpcRequest } from './peer-rpcs.js';
import { NO_BYTES } from '../../core/bytes.js';
import type { AnswerTimes } from '../../core/load/answer-times.js';

/**
 * A replica, as a coordinator sees it: the node itself, another node, or a simulated one. To save
 * allocations, the calls on the hot path have no closures. The coordinator passes one object to
 * all replicas of a key, and each replica answers for its own slot. It calls back exactly
 * once, and never before the method returns.
 */
export interface Peer {
  readonly nodeId: string;
  /** Whether a call can be sent now: a channel is open, or the replica is this node itself. */
  readonly connected: boolean;
  /** Why the peer is not `connected`, if more is known than that. */
  readonly unavailable?: ReplicaFailure | undefined;
  /** Whether a large frame is moving over a slow link, so that answers are late for that reason. */
  readonly isTransferring?: boolean | undefined;
  /** The round trip of the last ping, which waits for no disk. */
  readonly roundTripMs?: number | undefined;
  /** The last commit counter that the peer has sent on the current connection. */
  readonly seenCommit?: number | undefined;
  apply(call: ApplyCall, slot: number): void;
  read(call: ReadCall, slot: number, part: 'record' | 'header'): void;
  /** Asks for a promise of the ballot. */
  prepare(call: PrepareCall, slot: number): void;
  scan(request: ReplicaScan, deadlineMs: number): Promise<ScanAnswer>;
  /** Asks for the clock and the state of the node. Also exchanges gossip. */
  ping(request: PingRequest, deadlineMs: number): Promise<PingAnswer | ReplicaFailure>;
  /** All requests that are not on the hot path: see io/messages/peer-rpcs.ts. */
  ask<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcReply<K> | ReplicaFailure>;
  /** For observers: the coordinator is about to count an answer of this replica. */
  onAnswered?(latency: AnswerTimes): void;
}

/** Passes every call on to `inner`. A subclass overrides the calls that it changes. */
export abstract class ForwardingPeer implements Peer {
  protected abstract readonly inner: Peer;
  abstract readonly nodeId: string;

  get roundTripMs(): number | undefined {
    return this.inner.roundTripMs;
  }

  get seenCommit(): number | undefined {
    return this.inner.seenCommit;
  }

  get isTransferring(): boolean | undefined {
    return this.inner.isTransferring;
  }

  get connected(): boolean {
    return this.inner.connected;
  }

  apply(call: ApplyCall, slot: number): void {
    this.inner.apply(call, slot);
  }

  read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    this.inner.read(call, slot, part);
  }

  prepare(call: PrepareCall, slot: number): void {
    this.inner.prepare(call, slot);
  }

  scan(request: ReplicaScan, deadlineMs: number): Promise<ScanAnswer> {
    return this.inner.scan(request, deadlineMs);
  }

  ping(request: PingRequest, deadlineMs: number): Promise<PingAnswer | ReplicaFailure> {
    return this.inner.ping(request, deadlineMs);
  }

  ask<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcReply<K> | ReplicaFailure> {
    return this.inner.ask(kind, request, deadlineMs);
  }
}

/**
 * Where a record comes from.
 *
 * - `write`: a coordinator's write, or a late retry of one.
 * - `accept`: the proposal of a LINEARIZABLE round.
 * - `copy`: a record that another replica holds, from read repair, a hint or anti-entropy.
 *
 * The merge rule is the same for all three. So is the ballot that the replica has promised for the
 * key: anything below it is refused. New records, which are writes and proposals, must also be
 * within the drift bound and above the promised horizon. Copies are checked against the committed
 * horizon instead.
 */
export type ApplySource = 'write' | 'accept' | 'copy';

/** What every call about one key has. */
export interface KeyCall {
  readonly key: Uint8Array;
  /** `hash32(key)`. */
  readonly keyHash: number;
  /** On the monotonic clock of the caller. After this the replica drops the call. */
  readonly deadlineMs: number;
  /** The version of the placement that the coordinator used. */
  readonly placementVersion: number;
  /** The W3C trace parent, 25 bytes. Empty if there is none. */
  readonly traceparent: Uint8Array;
}

export interface ApplyCall extends KeyCall {
  readonly record: Uint8Array;
  readonly source: ApplySource;
  /** For a copy: the committed horizon of the replica that it comes from, 16 bytes, or empty. */
  readonly horizon: Uint8Array;
  /** Makes an accept conditional. Code that passes a call on must never drop it. */
  readonly guard?: AcceptGuard | undefined;
  onApplied(slot: number, answer: ApplyAnswer): void;
}

export type ApplyAnswer =
  /** The record is synced to disk. A lock's last change has been there for `lockAgeMs` or more. */
  | { readonly kind: 'applied'; readonly lockAgeMs?: number }
  /** An equal or newer record is synced to disk. This is its header. */
  | { readonly kind: 'kept'; readonly header: Uint8Array }
  | ReplicaFailure;

/** The first phase of a CASPaxos round: core/paxos/round-tally.ts explains what a promise means. */
export interface PrepareCall extends KeyCall {
  /** 16 bytes: the version of the record that the round will propose. */
  readonly ballot: Uint8Array;
  /** {@link ReplicaFailure.promised} of an earlier, refused ballot, 16 bytes, or empty. */
  readonly above: Uint8Array;
  /**
   * The header of a record that the caller has and that the key probably holds. Replicas need not
   * send that record again. Empty if there is none.
   */
  readonly known: Uint8Array;
  onPrepared(slot: number, answer: PrepareAnswer): void;
}

export type PrepareAnswer =
  /**
   * The replica will accept nothing below the ballot for this key, and that promise is on disk.
   * `record` is the whole record that it holds. If that is the `known` record of the call, there
   * is only its `header`. If the replica holds nothing, both are absent. `horizon` is the one that
   * the replica has committed for the partition. Absent: none.
   */
  | {
      readonly kind: 'promised';
      readonly record?: Uint8Array | undefined;
      readonly header?: Uint8Array | undefined;
      readonly horizon?: Uint8Array | undefined;
    }
  | ReplicaFailure;

export interface ReadCall extends KeyCall {
  /** True while the call is being sent because another replica is slow. */
  readonly isHedging?: boolean;
  onRead(slot: number, answer: ReadAnswer): void;
}

export type ReadAnswer =
  /** `record` is present if it was asked for. Reads return only what is synced to disk. */
  | {
      readonly kind: 'found';
      readonly header: Uint8Array;
      readonly record?: Uint8Array;
      /** The horizon that the replica has committed for the partition, 16 bytes. Absent: none. */
      readonly horizon?: Uint8Array;
    }
  /**
   * The replica holds nothing. The version of absence is the committed horizon, so a tombstone at
   * or below it is equal to absence.
   */
  | { readonly kind: 'absent'; readonly horizon?: Uint8Array }
  | ReplicaFailure;

/**
 * `refused`: the replica has not carried out the call, and never will. `unreachable`: the call was
 * not sent. `failed`: the replica may have carried it out, or still may, because the channel
 * broke, the deadline passed, or a sync failed.
 */
export interface ReplicaFailure {
  readonly kind: 'refused' | 'unreachable' | 'failed';
  readonly code: ErrorCode;
  readonly message: string;
  /**
   * Set when a write or ballot was refused because of a higher promise, record or horizon: the
   * version that the next ballot must exceed, 16 bytes.
   */
  readonly promised?: Uint8Array;
}

/** What one replica holds of a key, or why it can't tell. */
export interface ReplicaCopy {
  readonly node: string;
  readonly answer: ReadAnswer;
}

/** {@link Peer.read} as a promise, for callers that are not on the hot path. */
export function readFrom(
  peer: Peer,
  part: 'record' | 'header',
  call: Omit<ReadCall, 'traceparent' | 'onRead'>,
): Promise<ReadAnswer> {
  return new Promise((resolve) => {
    peer.read({ ...call, traceparent: NO_BYTES, onRead: (_, answer) => resolve(answer) }, 0, part);
  });
}

export function isReplicaFailure(answer: { readonly kind: string }): answer is ReplicaFailure {
  return answer.kind === 'refused' || answer.kind === 'unreachable' || answer.kind === 'failed';
}

/** Asks one replica for a page of a range scan. */
export interface ReplicaScan {
  /** The first key, inclusive. */
  readonly gte: Uint8Array;
  /** The end of the range, exclusive. Empty: the end of all keys. */
  readonly lt: Uint8Array;
  readonly reverse: boolean;
  /** The maximum number of records. */
  readonly limit: number;
  /** The maximum size of keys and records. The first record is returned whatever its size. */
  readonly maxBytes: number;
  /**
   * A bitmap of 256 partitions: 32 bytes, the lowest bit of the first byte first. Records of other
   * partitions are skipped.
   */
  readonly partitions: Uint8Array;
  /** A bitmap of the partitions for which whole records are returned instead of headers. */
  readonly whole: Uint8Array;
  /** Returns a digest of the page instead of its entries (`core/scans/scan-digest.ts`). */
  readonly asDigest: boolean;
  /** Reads the snapshot of this moment, instead of the present records. */
  readonly momentMs?: number | undefined;
  readonly traceparent?: Uint8Array;
  readonly placementVersion: number;
}

export interface ReplicaPage {
  readonly kind: 'page';
  /** In order, with tombstones. Unless asked for whole, `record` is a head (`headOf`). */
  readonly entries: readonly { readonly key: Uint8Array; readonly record: Uint8Array }[];
  /**
   * The digest of the entries, which are then left out. Nodes of earlier releases return the
   * entries even if a digest was asked for.
   */
  readonly digest?: Uint8Array;
  /**
   * How far the scan has come: it has passed this key, in the direction of the scan. Absent: it
   * reached the end of the range. The amount of work is limited, so a page without entries may
   * still have come further.
   */
  readonly scannedTo?: Uint8Array;
  /**
   * Keys of the range for which the replica does not answer. Their records are damaged, or in
   * doubt. Those in doubt are among the entries too.
   */
  readonly corrupt: readonly Uint8Array[];
  /** The snapshot that was read, if any. */
  readonly momentMs?: number;
}

export type ScanAnswer = ReplicaPage | ReplicaFailure;

export interface PingRequest {
  /** The id of the node that asks. */
  readonly from: string;
  /** A bounded number of rumours about members. */
  readonly rumours: readonly Rumour[];
  /** The sender's disk has just become full. */
  readonly diskFull?: boolean;
}

export interface PingAnswer {
  readonly kind: 'pong';
  readonly nodeId: string;
  readonly wallMs: number;
  /** The highest version that the node has issued or seen. */
  readonly hlc: Version;
  readonly quarantined: boolean;
  /** The node takes no new data. */
  readonly diskFull?: boolean;
  /** How many group commits the node has made. Its peers remember this. */
  readonly commitCounter: number;
  /** The present incarnation of the node. */
  readonly incarnation: Uint8Array;
  readonly placementVersion: number;
  readonly rumours: readonly Rumour[];
  /** Drawn at random when the process started, 16 hexadecimal characters. May be absent. */
  readonly start?: string;
}

/**
 * What every answer of a node also names: its own incarnation, and the incarnations of other nodes
 * that it has recorded. Coordinators use this to discard old answers of a node that has forgotten
 * writes. The object is replaced only when something in it changes.
 */
export interface Incarnations {
  /** 8 bytes. A later incarnation is greater, byte by byte. */
  readonly incarnation: Uint8Array;
  readonly known: readonly { readonly nodeId: string; readonly incarnation: Uint8Array }[];
}

/** What a connection to a peer reports to the code that opened it. */
export interface PeerEvents {
  /**
   * A node has answered, and has named its cluster identity. Older nodes name none, and then it is
   * empty. If this returns an error, the connection is closed before anything else is received,
   * and tried again later.
   */
  onGreeted(clusterIdentity: string): KvError | undefined;
  /** Called after every connect. */
  onConnected(): void;
  /**
   * Called on every connect, just before `onConnected`, and when the incarnations change. It is
   * called before the answers that arrived with them are processed.
   */
  onIncarnations(incarnations: Incarnations): void;
  /** How many group commits the peer had made when it sent the message that has just arrived. */
  onCommitCounter(commitCounter: number): void;
}

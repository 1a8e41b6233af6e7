// The interface through which a coordinator calls a replica (a *peer*), with its requests and
// responses. wire/ implements it for remote replicas, and replica/ for the local one.
//
// - A replica first *promises* a horizon, and refuses writes at or below it from then on. Once the
//   horizon is *committed*, the replica drops the tombstones at or below it.
// - A *copy* is a record that one replica passes to another, as opposed to a new write.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import type { ErrorCode, KvError } from '../../core/errors.js';
import type { GossipUpdate } from '../../core/cluster/membership.js';
import type { AcceptGuard } from '../../core/paxos/accept-guard.js';
import type { Version } from '../../core/records/version.js';
import type { RpcKind, RpcResponse, RpcRequest } from './peer-rpcs.js';
import { NO_BYTES } from '../../core/bytes.js';
import type { ResponseTimes } from '../../core/load/response-times.js';

/**
 * A replica as a coordinator sees it, whether local or remote.
 *
 * To avoid allocating closures, `apply`, `read` and `prepare` take a call object that has the
 * callback. The coordinator passes the same object to all replicas of a key, each with a different
 * `slot` number, which comes back with the response. The callback runs exactly once per replica,
 * and never before the method returns.
 */
export interface Peer {
  readonly nodeId: string;
  /** Whether a call can be sent now: either a connection is open, or the replica is local. */
  readonly connected: boolean;
  /** Why the peer is not `connected`, if the reason is known. */
  readonly unavailable?: ReplicaFailure | undefined;
  /** Whether a large message is in transit on a slow connection, which explains late responses. */
  readonly isTransferring?: boolean | undefined;
  /** The round-trip time of the last ping. It includes no disk latency. */
  readonly roundTripMs?: number | undefined;
  /** The last commit counter that the peer has sent on this connection. */
  readonly seenCommit?: number | undefined;
  /** Stores a record, unless the replica has an equal or newer one. */
  apply(call: ApplyCall, slot: number): void;
  /** Reads a key's whole record, or only its header. */
  read(call: ReadCall, slot: number, part: 'record' | 'header'): void;
  /** Asks the replica to promise a Paxos ballot. */
  prepare(call: PrepareCall, slot: number): void;
  scan(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse>;
  /** Queries the node's clock and state, and exchanges gossip. */
  ping(request: PingRequest, deadlineMs: number): Promise<PingResponse | ReplicaFailure>;
  /** Makes a background RPC. peer-rpcs.ts declares them all. */
  callRpc<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcResponse<K> | ReplicaFailure>;
  /**
   * A hook for metrics, called just before the coordinator counts a response from this replica
   * toward a quorum. `latency` is the coordinator's response time statistics for this replica.
   */
  onResponseCounted?(latency: ResponseTimes): void;
}

/** Forwards every call to `inner`. A subclass overrides the calls that it needs to change. */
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

  scan(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse> {
    return this.inner.scan(request, deadlineMs);
  }

  ping(request: PingRequest, deadlineMs: number): Promise<PingResponse | ReplicaFailure> {
    return this.inner.ping(request, deadlineMs);
  }

  callRpc<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcResponse<K> | ReplicaFailure> {
    return this.inner.callRpc(kind, request, deadlineMs);
  }
}

/**
 * Where a record comes from:
 *
 * - `write`: a coordinator's write, or a late retry of one.
 * - `accept`: the proposal of a LINEARIZABLE (Paxos) round.
 * - `copy`: another replica, through read repair, a hint or anti-entropy.
 *
 * All three are stored only if they are newer than the replica's record, and are refused if they
 * are below the ballot that the replica has promised for the key. Writes and proposals must also be
 * within the clock drift limit, and above the promised horizon. Copies are checked against the
 * committed horizon instead.
 */
export type ApplySource = 'write' | 'accept' | 'copy' | StageStep;

/**
 * The calls that commit a transaction through stages. Their key is the key of its decision.
 *
 * - `stage`: the record is the stage, and the response `applied` is the replica's vote. The call's
 *   `guard` carries only the replica's last commit counter that the caller has seen (`seenCommit`),
 *   which lets the replica refuse an outdated call.
 * - `release`: the record is the chosen decision. It is stored like an accept, and ends the stage.
 * - `drop`: discards a stage that a majority has refused, or whose vote the replica has withdrawn.
 *   The record only supplies the stage's version, and is not stored.
 */
export type StageStep = 'stage' | 'release' | 'drop';

export function isStageStep(source: ApplySource): source is StageStep {
  return source === 'stage' || source === 'release' || source === 'drop';
}

/** The fields that all single-key calls share. */
export interface KeyCall {
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  /** The deadline, on the caller's monotonic clock. The replica drops the call after it. */
  readonly deadlineMs: number;
  /** The version of the member list by which the coordinator chose the replicas. */
  readonly placementVersion: number;
  /** The W3C trace parent, 25 bytes. Empty if there is none. */
  readonly traceparent: Uint8Array;
}

export type HashedKey = Pick<KeyCall, 'key' | 'keyHash'>;

export interface ApplyCall extends KeyCall {
  readonly record: Uint8Array;
  readonly source: ApplySource;
  /** For a copy: the committed horizon of the source replica (16 bytes), or empty. */
  readonly horizon: Uint8Array;
  /**
   * Set if a Paxos accept is sent while one vote of a majority is still missing, which saves a
   * round trip. For example, only n1 has promised the ballot, and it sends n2 an accept with a
   * guard. The guard tells n2 to store the record only if n2 can promise that ballot too.
   *
   * Code that forwards a call must never drop the guard.
   */
  readonly guard?: AcceptGuard | undefined;
  /**
   * For an accept: the version (16 bytes) up to which the record may replace a plain write. If it is
   * absent or empty, that is the record's last change. See core/paxos/missed-write.ts.
   */
  readonly replacesUpTo?: Uint8Array | undefined;
  onApplied(slot: number, response: ApplyResponse): void;
}

export type ApplyResponse =
  /**
   * The record is synced to disk. If the record is a lock, `lockAgeMs` is a lower bound on how long
   * this replica has held the lock's last change.
   */
  | { readonly kind: 'applied'; readonly lockAgeMs?: number }
  /** The replica kept an equal or newer record, which is synced to disk and has this header. */
  | { readonly kind: 'kept'; readonly header: Uint8Array }
  | ReplicaFailure;

/**
 * The first phase of a Paxos round: asks the replica to promise that it will accept nothing below
 * `ballot` for the key, and to return its current record.
 */
export interface PrepareCall extends KeyCall {
  /** 16 bytes: the version of the record that the round will propose. */
  readonly ballot: Uint8Array;
  /**
   * The version that a replica told this request to exceed when it refused an earlier ballot
   * ({@link ReplicaFailure.promised}, 16 bytes). It justifies a `ballot` that is far ahead of the
   * receiver's clock. Empty if no ballot was refused.
   */
  readonly above: Uint8Array;
  /**
   * The header of a record that the caller already has and expects the key to hold, so that
   * replicas need not send it again. Empty if there is none.
   */
  readonly known: Uint8Array;
  onPrepared(slot: number, response: PrepareResponse): void;
}

export type PrepareResponse =
  /**
   * The replica has durably promised to accept nothing below the ballot for this key. `record` is
   * its current record. If that is the call's `known` record, only `header` is set. If the replica
   * has no record, both are absent. `horizon` is the partition's committed horizon, if there is
   * one.
   */
  | {
      readonly kind: 'promised';
      readonly record?: Uint8Array | undefined;
      readonly header?: Uint8Array | undefined;
      readonly horizon?: Uint8Array | undefined;
      /** For a decision's key: the version of the replica's stage (16 bytes), if it has one. */
      readonly staged?: Uint8Array | undefined;
      /**
       * For a decision's key without a stage: whether the replica has restarted since the
       * transaction began. Its disk may then have lost the stage unnoticed.
       */
      readonly hasRestarted?: true | undefined;
    }
  | ReplicaFailure;

/**
 * How a read or scan treats a key that a stage has locked. By default, the replica waits for the
 * transaction's decision, and then returns the resulting record.
 */
export interface ReadStrength {
  /**
   * Whether the read needs less than a majority, also of its zone. The replica then waits only
   * briefly.
   */
  readonly isBelowMajority?: boolean;
  /**
   * For a read below a majority: whether the caller accepts that a later read returns an older
   * value. Only then may the replica return a record from a committed stage that is not released
   * yet, because a restart would make the replica forget that the stage has committed.
   */
  readonly mayGoBack?: boolean;
}

export interface ReadCall extends KeyCall, ReadStrength {
  /** True while the call is being sent as a hedge, because another replica is slow. */
  readonly isHedging?: boolean;
  onRead(slot: number, response: ReadResponse): void;
}

export type ReadResponse =
  /** `record` is present if it was requested. Reads return only data that is synced to disk. */
  | {
      readonly kind: 'found';
      readonly header: Uint8Array;
      readonly record?: Uint8Array;
      /** The partition's committed horizon on this replica (16 bytes), if there is one. */
      readonly horizon?: Uint8Array;
    }
  /**
   * The replica has no record. The key counts as deleted at the committed horizon, so a tombstone
   * at or below that version is equivalent to this response.
   */
  | { readonly kind: 'absent'; readonly horizon?: Uint8Array }
  | ReplicaFailure;

/**
 * A call that did not succeed. `kind` says whether it may have taken effect:
 *
 * - `refused`: the replica has not executed the call, and never will.
 * - `unreachable`: the call was not sent.
 * - `failed`: the replica may have executed it, or may still do so. The connection broke, the
 *   deadline passed, or a disk sync failed.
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

/** One replica's response to a read of a key, which may be a failure. */
export interface ReplicaCopy {
  readonly node: string;
  readonly response: ReadResponse;
}

/** Wraps {@link Peer.read} in a promise, for callers that are not on the hot path. */
export function readFromPeer(
  peer: Peer,
  part: 'record' | 'header',
  call: Omit<ReadCall, 'traceparent' | 'onRead'>,
): Promise<ReadResponse> {
  return new Promise((resolve) => {
    peer.read(
      { ...call, traceparent: NO_BYTES, onRead: (_, response) => resolve(response) },
      0,
      part,
    );
  });
}

export function isReplicaFailure(response: { readonly kind: string }): response is ReplicaFailure {
  return (
    response.kind === 'refused' || response.kind === 'unreachable' || response.kind === 'failed'
  );
}

/** Asks one replica for a page of a range scan. */
export interface ReplicaScan extends ReadStrength {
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
  /** A bitmap of the partitions for which full records are returned, including their values. */
  readonly whole: Uint8Array;
  /** Returns a digest of the page instead of its entries (`core/scans/scan-digest.ts`). */
  readonly asDigest: boolean;
  /** If set, the scan reads the snapshot with this timestamp instead of the current records. */
  readonly snapshotMs?: number | undefined;
  readonly traceparent?: Uint8Array;
  readonly placementVersion: number;
}

export interface ReplicaPage {
  readonly kind: 'page';
  /**
   * The entries in order, including tombstones. Unless the request listed a key's partition in
   * `whole`, its `record` has no value: only the header, the expiry and the version of the last
   * change.
   */
  readonly entries: readonly { readonly key: Uint8Array; readonly record: Uint8Array }[];
  /**
   * The digest of the entries, which are then omitted.
   */
  readonly digest?: Uint8Array;
  /**
   * The last key that the scan has passed, or absent if it reached the end of the range. The work
   * per page is limited, so even a page without entries may have advanced.
   */
  readonly scannedTo?: Uint8Array;
  /**
   * The keys in the range whose records cannot be trusted, for one of these reasons:
   *
   * - The record is damaged.
   * - The record is *in doubt*. A repair stored it although the replica had promised a higher Paxos
   *   ballot, and no round has settled the key since. Such keys also appear in `entries`.
   * - In a snapshot, the key's entry is only a vote (core/scans/snapshot-vote.ts).
   */
  readonly corrupt: readonly Uint8Array[];
  /** The timestamp of the snapshot that was read, if any. */
  readonly snapshotMs?: number;
}

export type ScanResponse = ReplicaPage | ReplicaFailure;

export interface PingRequest {
  /** The id of the sender. */
  readonly from: string;
  /** A bounded number of gossip updates about members. */
  readonly gossipUpdates: readonly GossipUpdate[];
  /** Whether the sender's disk has just become full. */
  readonly diskFull?: boolean;
}

export interface PingResponse {
  readonly kind: 'pong';
  readonly nodeId: string;
  readonly wallMs: number;
  /** The node's hybrid logical clock: the highest version that it has issued or seen. */
  readonly hlc: Version;
  /** Whether the node refuses to coordinate writes because its clock is wrong. */
  readonly quarantined: boolean;
  /** Whether the node rejects new data because its disk is full. */
  readonly diskFull?: boolean;
  /** The node's peers remember its commit counter to detect lost writes. */
  readonly commitCounter: number;
  /** The node's current incarnation. See {@link Incarnations}. */
  readonly incarnation: Uint8Array;
  readonly placementVersion: number;
  readonly gossipUpdates: readonly GossipUpdate[];
  /** A random id of the node's process, 16 hex digits. */
  readonly start?: string;
}

/**
 * Every response carries the node's own incarnation, and the incarnations that it has recorded for
 * other nodes. Coordinators use them to discard responses that a node sent before it lost writes.
 * This object is replaced only when its contents change.
 */
export interface Incarnations {
  /** 8 bytes. A later incarnation is greater, byte by byte. */
  readonly incarnation: Uint8Array;
  /** The incarnations that the node has recorded for other nodes. */
  readonly known: readonly { readonly nodeId: string; readonly incarnation: Uint8Array }[];
}

/** The callbacks through which a peer connection reports to the code that opened it. */
export interface PeerEvents {
  /**
   * Called when the node's welcome arrives, with its cluster identity, which is empty if it
   * knows none yet. If this returns an error, the connection is closed before anything else is
   * received, and is retried later.
   */
  onGreeted(clusterIdentity: string): KvError | undefined;
  /** Called each time a connection is established. */
  onConnected(): void;
  /**
   * Called just before each `onConnected`, and whenever the incarnations change. It runs before the
   * responses that arrived in the same message are processed.
   */
  onIncarnations(incarnations: Incarnations): void;
  /** Reports the commit counter that the peer had when it sent the message that just arrived. */
  onCommitCounter(commitCounter: number): void;
}

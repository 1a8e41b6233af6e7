// The RPC layer of one comparison between two replicas, used by anti-entropy and `kvctl verify`. A
// `ComparisonSession` sends the requests for digests (hashes from the replicas' Merkle trees) and
// key lists, applies timeouts and throttling, counts the traffic, and records how the comparison
// ended.

import { isReplicaFailure, type Peer, type ReplicaFailure } from '../../io/messages/peer.js';
import type { RpcBody, RpcKind, RpcResponse, RpcRequest } from '../../io/messages/peer-rpcs.js';
import { sleep } from '../../io/ports/timers.js';
import type { Pacer } from '../pace.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/**
 * Digests are held in memory, so a slower response means that the peer is unreachable. Waiting
 * longer would delay all other comparisons.
 */
const DIGESTS_TIMEOUT_MS = 3_000;
/** Listing keys takes longer, because they are read from disk. */
const KEYS_TIMEOUT_MS = 10_000;
const DEADLINE_REASON = 'it took too long';
/** The approximate wire size of a request or response, excluding its payload. */
const MESSAGE_OVERHEAD_BYTES = 40;

/**
 * How a comparison ended.
 *
 * - `complete`: All partitions were compared. Each difference was copied, or skipped for a reason
 *   that is counted.
 * - `busy`: One of the replicas is comparing with another node. The caller should retry soon.
 * - `not-ready`: One of the replicas has no hash trees yet.
 * - `late`: The deadline passed.
 * - `stopped`: The caller aborted the comparison.
 * - `failed`: The peer disconnected, or a disk failed.
 */
export type ComparisonEnd = 'complete' | 'busy' | 'not-ready' | 'late' | 'stopped' | 'failed';

/** How a comparison ended, with a human-readable reason if it is incomplete. */
type Outcome =
  | { readonly end: 'complete'; readonly reason?: undefined }
  | { readonly end: Exclude<ComparisonEnd, 'complete'>; readonly reason: string };

/** The RPCs that are used to compare two replicas. */
type ComparisonRpcKind = 'digests' | 'segments' | 'keys';

/**
 * The responses to the same request: `own` from the session's `self`, and `theirs` from its `peer`.
 */
export interface ResponsePair<K extends RpcKind> {
  readonly own: RpcResponse<K>;
  readonly theirs: RpcResponse<K>;
}

/** The replica that can't read its disk, and why. */
export interface UnreadableReplica {
  readonly nodeId: string;
  readonly message: string;
}

/** The approximate network traffic of a comparison. */
export interface Traffic {
  /** The number of requests, excluding record copies. */
  requests: number;
  bytesSent: number;
  bytesReceived: number;
  /** Bytes of copied records, in both directions. They are included in the two totals above. */
  recordBytes: number;
}

export interface ComparisonSessionOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  /** The id of the node that sends the requests. */
  readonly from: string;
  /**
   * Whether this side only pulls newer records and pushes none. The peer then responds even while
   * it is comparing with another node. Default: false.
   */
  readonly onlyPulls?: boolean;
  /** The version of the member list, which is sent with every request. */
  readonly placementVersion: number;
  /** Whether the cluster has key groups, which affects how keys are hashed. */
  readonly keyGroups: boolean;
  /** The first replica, which is usually this node's own. */
  readonly self: Peer;
  readonly peer: Peer;
  /** Pauses the comparison periodically while the node is serving client requests. */
  readonly pace: Pacer;
  readonly deadlineMs: number;
  readonly signal: AbortSignal | undefined;
  /** An upper bound on the default timeouts. The comparison fails if any request takes longer. */
  readonly timeoutMs?: number;
}

/**
 * Sends the requests of one comparison to its two replicas. The session ends when the comparison
 * completes, reaches its deadline or is aborted, or when a replica fails. All pending calls then
 * resolve to undefined, so that their callers return.
 */
export class ComparisonSession {
  readonly traffic: Traffic = { requests: 0, bytesSent: 0, bytesReceived: 0, recordBytes: 0 };
  readonly from: string;
  readonly onlyPulls: boolean;
  readonly self: Peer;
  readonly peer: Peer;
  readonly pace: Pacer;
  /** The id of the replica whose failure ended the session, if any. */
  failedNodeId: string | undefined;
  #outcome: Outcome | undefined;
  /** Callbacks that release the pending calls when the session ends. */
  readonly #releaseCallbacks = new Set<() => void>();
  readonly #cancelDeadline: () => void;
  readonly #onAbort = (): void => void this.finish({ end: 'stopped', reason: 'it was stopped' });

  constructor(readonly options: ComparisonSessionOptions) {
    const { clock, timers, deadlineMs, signal } = options;
    this.from = options.from;
    this.onlyPulls = options.onlyPulls ?? false;
    this.self = options.self;
    this.peer = options.peer;
    this.pace = options.pace;
    const remainingMs = deadlineMs - clock.monotonicMs();
    this.#cancelDeadline = timers.after(remainingMs, () =>
      this.finish({ end: 'late', reason: DEADLINE_REASON }),
    );
    if (remainingMs <= 0) this.finish({ end: 'late', reason: DEADLINE_REASON });
    signal?.addEventListener('abort', this.#onAbort);
    if (signal?.aborted === true) this.#onAbort();
  }

  get hasEnded(): boolean {
    return this.#outcome !== undefined;
  }

  whenEnded(): Promise<void> {
    return new Promise((resolve) => {
      if (this.hasEnded) resolve();
      else this.#releaseCallbacks.add(resolve);
    });
  }

  /** Ends the session, unless it has already ended. Returns the outcome that took effect. */
  finish(outcome: Outcome): Outcome {
    if (this.#outcome !== undefined) return this.#outcome;
    this.#outcome = outcome;
    this.#cancelDeadline();
    this.options.signal?.removeEventListener('abort', this.#onAbort);
    for (const release of this.#releaseCallbacks) release();
    this.#releaseCallbacks.clear();
    return outcome;
  }

  fail(nodeId: string, failure: ReplicaFailure): void {
    if (!this.hasEnded) this.failedNodeId = nodeId;
    this.finish({ end: 'failed', reason: `${nodeId}: ${failure.message}` });
  }

  /** Resolves after `delayMs`, or at the end of the comparison. */
  async wait(delayMs: number): Promise<void> {
    await this.#untilEnded(sleep(this.options.timers, delayMs));
  }

  async callSelf<K extends ComparisonRpcKind>(
    kind: K,
    request: RpcBody<K>,
  ): Promise<RpcResponse<K> | undefined> {
    return this.#endOnFailure(this.self, await this.#request(this.self, kind, request));
  }

  async callPeer<K extends ComparisonRpcKind>(
    kind: K,
    request: RpcBody<K>,
  ): Promise<RpcResponse<K> | undefined> {
    return this.#endOnFailure(this.peer, await this.#requestPeer(kind, request));
  }

  /** Calls both replicas concurrently, so that the responses describe nearly the same time. */
  async callBoth<K extends ComparisonRpcKind>(
    kind: K,
    request: RpcBody<K>,
  ): Promise<ResponsePair<K> | undefined> {
    const [own, theirs] = await Promise.all([
      this.callSelf(kind, request),
      this.callPeer(kind, request),
    ]);
    return own === undefined || theirs === undefined ? undefined : { own, theirs };
  }

  /**
   * Lists the keys of some segments on both replicas. If a replica cannot read that part of its
   * disk, the session continues, since other parts may be readable. Returns undefined if the
   * session has ended.
   */
  async listBoth(
    request: RpcBody<'keys'>,
  ): Promise<ResponsePair<'keys'> | UnreadableReplica | undefined> {
    const [own, theirs] = await Promise.all([
      this.#request(this.self, 'keys', request),
      this.#requestPeer('keys', request),
    ]);
    if (own === undefined || theirs === undefined) return undefined;
    if (!isReplicaFailure(own) && !isReplicaFailure(theirs)) return { own, theirs };
    for (const [{ nodeId }, response] of [
      [this.self, own] as const,
      [this.peer, theirs] as const,
    ]) {
      if (!isReplicaFailure(response)) continue;
      const { kind, code, message } = response;
      if (kind === 'refused' && code === 'STORE_FAILED') return { nodeId, message };
      this.fail(nodeId, response);
      break;
    }
    return undefined;
  }

  /** Returns false, and ends the session, if either response has the wrong length. */
  expectBytes(own: Uint8Array, theirs: Uint8Array, length: number): boolean {
    if (own.length === length && theirs.length === length) return true;
    const [nodeId, got] =
      own.length === length ? [this.peer.nodeId, theirs.length] : [this.self.nodeId, own.length];
    this.finish({
      end: 'failed',
      reason: `${nodeId}: returned ${got} bytes of digests instead of ${length}`,
    });
    return false;
  }

  async #requestPeer<K extends ComparisonRpcKind>(
    kind: K,
    request: RpcBody<K>,
  ): Promise<RpcResponse<K> | ReplicaFailure | undefined> {
    const { traffic } = this;
    traffic.requests += 1;
    traffic.bytesSent += MESSAGE_OVERHEAD_BYTES + estimatePayloadBytes(request);
    const response = await this.#request(this.peer, kind, request);
    if (response !== undefined)
      traffic.bytesReceived += MESSAGE_OVERHEAD_BYTES + estimatePayloadBytes(response);
    return response;
  }

  /** Sends one request, after any throttling pause. Returns undefined if the session has ended. */
  async #request<K extends ComparisonRpcKind>(
    target: Peer,
    kind: K,
    request: RpcBody<K>,
  ): Promise<RpcResponse<K> | ReplicaFailure | undefined> {
    const pause = this.pace.pauseIfDue();
    if (pause !== undefined) await this.#untilEnded(pause);
    if (this.hasEnded) return undefined;
    const { clock, timeoutMs = Infinity } = this.options;
    const defaultTimeoutMs = kind === 'keys' ? KEYS_TIMEOUT_MS : DIGESTS_TIMEOUT_MS;
    const sentAtMs = clock.monotonicMs();
    const deadlineMs = Math.min(
      this.options.deadlineMs,
      sentAtMs + Math.min(defaultTimeoutMs, timeoutMs),
    );
    const versionedRequest = {
      ...request,
      placementVersion: this.options.placementVersion,
    } as RpcRequest<K>;
    const response = await this.#untilEnded(target.callRpc(kind, versionedRequest, deadlineMs));
    if (target === this.peer && response?.kind === 'reply') this.pace.recordResponse(sentAtMs);
    return this.hasEnded ? undefined : response;
  }

  #endOnFailure<T extends { readonly kind: string }>(
    target: Peer,
    response: T | ReplicaFailure | undefined,
  ): T | undefined {
    if (response === undefined || !isReplicaFailure(response)) return response;
    this.fail(target.nodeId, response);
    return undefined;
  }

  /**
   * Resolves with the response, or with undefined when the session ends. `Promise.race` against one
   * shared promise is avoided because it would keep every response in memory until then.
   */
  #untilEnded<T>(response: Promise<T>): Promise<T | undefined> {
    return new Promise((resolve, reject) => {
      const release = (): void => resolve(undefined);
      if (this.hasEnded) release();
      else this.#releaseCallbacks.add(release);
      response.then(resolve, reject).finally(() => this.#releaseCallbacks.delete(release));
    });
  }
}

/** Estimates the payload size of a message: its byte arrays, plus 2 bytes for each list element. */
function estimatePayloadBytes(message: object): number {
  let bytes = 0;
  for (const value of Object.values(message) as unknown[]) {
    if (value instanceof Uint8Array) bytes += value.length;
    else if (Array.isArray(value)) {
      for (const item of value) bytes += 2 + (item instanceof Uint8Array ? item.length : 0);
    }
  }
  return bytes;
}

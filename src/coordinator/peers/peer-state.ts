// What a coordinator knows about each node: whether it can be called now, and how fast it responds.
// Operations report every call and response here, and use the result to order and skip replicas.

import type { ErrorCode } from '../../core/errors.js';
import { ResponseTimes } from '../../core/load/response-times.js';
import { NO_BYTES } from '../../core/bytes.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import type { MemberStatus } from '../../core/cluster/membership.js';
import type { Member } from '../../core/cluster/placement.js';
import { LONG_SILENCE_MS, OVERDUE_CALL_MS } from '../../core/load/tuning.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Log } from '../../io/ports/log.js';
import {
  isReplicaFailure,
  type ApplyResponse,
  type Peer,
  type PrepareResponse,
  type ReadResponse,
  type ReplicaFailure,
  type ScanResponse,
} from '../../io/messages/peer.js';
import { TrailingAccepts } from '../../replica/paxos/trailing-accepts.js';

type CallResponse = ApplyResponse | PrepareResponse | ReadResponse | ScanResponse;

/**
 * This limit and `backlogBytes` bound the memory that a slow peer ties up. Beyond either, the peer
 * is skipped, and gets the writes that it missed later, by hinted handoff.
 */
const MAX_IN_FLIGHT_CALLS = 16_384;

/** Any key would do, because the result of a probe is ignored. */
const PROBE_KEY = Buffer.from('probe');
const MIN_PROBE_INTERVAL_MS = OVERDUE_CALL_MS / 2;
/** How long calls fail immediately after a failure has opened the circuit breaker. */
const CIRCUIT_OPEN_MS = 2 * LONG_SILENCE_MS;
/**
 * The fields of the dummy read that `probe` sends. Its key has no braces, so the hash is the same
 * with and without key groups.
 */
const PROBE = {
  key: PROBE_KEY,
  keyHash: hashKey(PROBE_KEY, /* keyGroups */ false),
  traceparent: NO_BYTES,
  // As for a read at ONE, the replica waits only briefly if a transaction has locked the key.
  isBelowMajority: true,
};

const NOT_CONNECTED = createUnreachableFailure('not connected');
const DEAD = createUnreachableFailure('it has stopped answering, and is considered dead');
const CIRCUIT_OPEN = createUnreachableFailure(
  'it has not responded for a second, and is skipped for now',
);
const BACKLOGGED = createUnreachableFailure(
  'too many calls to it are waiting for an answer',
  'OVERLOADED',
);

function createUnreachableFailure(
  message: string,
  code: ErrorCode = 'UNAVAILABLE',
): ReplicaFailure {
  return { kind: 'unreachable', code, message };
}

export interface PeerStateOptions {
  readonly nodeId: string;
  /**
   * Returns the interface for calling a member, which may be the local replica. It is called again
   * for each new placement.
   */
  readonly peerOf: (nodeId: string) => Peer;
  /** Called when a node that gossip considered suspect or dead has responded. */
  readonly onAlive: (nodeId: string) => void;
  readonly clock: Clock;
  readonly log: Log;
  /** The maximum size of the calls in flight to one peer. */
  readonly backlogBytes: number;
  /** The accepts for which the local replica delays its reads and scans. */
  readonly localAccepts: TrailingAccepts;
}

/** The health and load of one node that stores data, which may be the coordinator's own node. */
export class PeerState {
  readonly nodeId: string;
  readonly zone: string;
  /** The interface through which calls are sent to the node. */
  readonly peer: Peer;
  /**
   * Whether this is the coordinator's own node. It is never skipped, and rejects calls itself if it
   * must.
   */
  readonly local: boolean;
  /**
   * Response times of reads and pings. Each kind of call is tracked separately, because a node
   * whose disk hangs still reads from memory.
   */
  readonly reads = new ResponseTimes();
  /** Response times of writes and Paxos prepares, which wait for a disk sync. */
  readonly writes = new ResponseTimes();
  readonly scans = new ResponseTimes();
  /** Paxos accepts in flight to this node that reads of the same key should wait for. */
  readonly trailingAccepts: TrailingAccepts;
  /**
   * Whether the node's last vote on a stage was overdue. If so, a commit does not wait for its next
   * vote.
   */
  wasLastVoteOverdue = false;
  /** The node's status according to gossip. Any response from the node resets it to 'alive'. */
  gossipStatus: MemberStatus = 'alive';
  /**
   * Whether the circuit breaker is open: a call failed after a long silence, and the node has not
   * responded since.
   */
  isCircuitOpen = false;
  /**
   * Until this time, the open breaker makes calls fail immediately. Afterwards calls are sent
   * again, although `isCircuitOpen` stays true until the node responds.
   */
  #circuitOpenUntilMs = -Infinity;
  /**
   * The time of the first call or failed ping since the last response. Infinity if there was none.
   */
  #silentSinceMs = Infinity;
  #probedAtMs = -Infinity;
  #callsInFlight = 0;
  #bytesInFlight = 0;

  constructor(
    member: Member,
    private readonly options: PeerStateOptions,
  ) {
    this.nodeId = member.id;
    this.zone = member.zone;
    this.peer = options.peerOf(member.id);
    this.local = member.id === options.nodeId;
    this.trailingAccepts = this.local ? options.localAccepts : new TrailingAccepts();
  }

  get typicalMs(): number {
    return this.reads.typicalMs;
  }

  get isSuspected(): boolean {
    return this.gossipStatus !== 'alive';
  }

  /**
   * Whether the node is silent, or suspected by gossip. Requests then call the node last, and do
   * not rely on it. A node does not count as silent while a large message is in transit on a slow
   * connection.
   */
  isSilentOrSuspected(nowMs: number): boolean {
    const { reads, writes, scans } = this;
    const isSilent =
      reads.isRecentlySilent(nowMs) ||
      writes.isRecentlySilent(nowMs) ||
      scans.isRecentlySilent(nowMs);
    return this.isSuspected || (isSilent && this.peer.isTransferring !== true);
  }

  /**
   * Sends a dummy read to the node, because silence can only be detected while a call is pending.
   * Probes are rate-limited.
   */
  probe(placementVersion: number): void {
    const { clock } = this.options;
    const sentAtMs = clock.monotonicMs();
    const isRecent = sentAtMs - this.#probedAtMs < MIN_PROBE_INTERVAL_MS;
    if (isRecent || this.local || this.unavailableReason(sentAtMs) !== undefined) return;
    this.#probedAtMs = sentAtMs;
    const onRead = (_: number, response: ReadResponse): void => {
      // A node that does not hold the key refuses the read, which also proves that it is
      // responsive.
      if (response.kind === 'failed' || response.kind === 'unreachable') this.reads.recordEnd();
      else this.reads.recordResponse(sentAtMs, clock.monotonicMs());
    };
    const deadlineMs = sentAtMs + LONG_SILENCE_MS;
    const call = { ...PROBE, deadlineMs, placementVersion, onRead };
    this.reads.recordSent(sentAtMs);
    // The slot (0) only matches a response to its call, and this call has just one.
    this.peer.read(call, 0, 'header');
  }

  /** Returns the reason why the node cannot be called now, or undefined if it can. */
  unavailableReason(nowMs: number): ReplicaFailure | undefined {
    if (this.local) return undefined;
    if (!this.peer.connected) return this.peer.unavailable ?? NOT_CONNECTED;
    if (this.gossipStatus === 'dead') return DEAD;
    if (nowMs < this.#circuitOpenUntilMs) return CIRCUIT_OPEN;
    if (
      this.#callsInFlight >= MAX_IN_FLIGHT_CALLS ||
      this.#bytesInFlight >= this.options.backlogBytes
    )
      return BACKLOGGED;
    return undefined;
  }

  /** Records that a call was sent. `times` is this node's `reads`, `writes` or `scans`. */
  recordCallSent(times: ResponseTimes, nowMs: number, bytes: number): void {
    times.recordSent(nowMs);
    this.#callsInFlight++;
    this.#bytesInFlight += bytes;
    if (nowMs < this.#silentSinceMs) this.#silentSinceMs = nowMs;
  }

  /** Records the response to a call of size `bytes` that was sent at `sentAtMs`. */
  recordResponse(
    times: ResponseTimes,
    response: CallResponse,
    bytes: number,
    sentAtMs: number,
  ): void {
    const nowMs = this.options.clock.monotonicMs();
    if (isReplicaFailure(response)) times.recordEnd();
    else times.recordResponse(sentAtMs, nowMs);
    this.#callsInFlight--;
    this.#bytesInFlight -= bytes;
    // 'failed' means that the call was sent but did not complete. 'unreachable' means that it was
    // never sent, which says nothing new about the node.
    if (response.kind === 'failed') this.#recordFailure(nowMs);
    else if (response.kind !== 'unreachable') this.#markResponsive();
  }

  /**
   * Records the result of a gossip ping. `roundTripMs` is undefined if the ping got no response.
   */
  recordPing(roundTripMs: number | undefined): void {
    const nowMs = this.options.clock.monotonicMs();
    if (roundTripMs === undefined) return this.#recordFailure(nowMs);
    this.reads.recordLatency(roundTripMs, nowMs);
    this.#markResponsive();
  }

  #markResponsive(): void {
    // A hook for metrics.
    this.peer.onResponseCounted?.(this.reads);
    this.#silentSinceMs = Infinity;
    if (this.isCircuitOpen) {
      this.isCircuitOpen = false;
      this.#circuitOpenUntilMs = -Infinity;
      const message = `${this.nodeId} is responding again: calls to it have resumed`;
      this.options.log.info({ event: 'peer.recovered', peer: this.nodeId }, message);
    }
    if (this.gossipStatus === 'alive') return;
    this.gossipStatus = 'alive';
    this.options.onAlive(this.nodeId);
  }

  /**
   * Records a failed call, and opens the circuit breaker if the node has been silent for a long
   * time. Without the breaker, requests that need a silent peer would wait until their deadlines,
   * and use up the clients' concurrency limits. A short deadline or a single lost call proves
   * nothing, so other failures leave the breaker closed.
   */
  #recordFailure(nowMs: number): void {
    this.#silentSinceMs = Math.min(this.#silentSinceMs, nowMs);
    const isSilent = nowMs - this.#silentSinceMs >= this.reads.silenceThresholdMs(LONG_SILENCE_MS);
    if (this.local || !isSilent || this.peer.isTransferring === true) return;
    this.#circuitOpenUntilMs = nowMs + CIRCUIT_OPEN_MS;
    if (this.isCircuitOpen) return;
    this.isCircuitOpen = true;
    const message = `${this.nodeId} keeps failing: no calls are sent to it until it answers again`;
    this.options.log.warn({ event: 'peer.tripped', peer: this.nodeId }, message);
  }
}

/**
 * Returns the indexes of `peers` in the order in which to call them: the local node, then the
 * others by response time, then the suspected ones.
 */
export function orderPeers(
  peers: readonly Pick<PeerState, 'local' | 'isSuspected' | 'typicalMs'>[],
): number[] {
  const ranks = peers.map(({ local, isSuspected, typicalMs }) =>
    local ? -1 : isSuspected ? Number.MAX_VALUE : typicalMs,
  );
  return [...ranks.keys()].sort((a, b) => (ranks[a] as number) - (ranks[b] as number));
}

import type { ErrorCode } from '../core/errors.js';
import { CircuitBreaker } from '../core/load/circuit-breaker.js';
import { AnswerTimes } from '../core/load/answer-times.js';
import { NO_BYTES } from '../core/bytes.js';
import { hash32 } from '../core/records/hash.js';
import type { MemberStatus } from '../core/cluster/membership.js';
import type { Member } from '../core/cluster/placement.js';
import type { Clock } from '../io/ports/clock.js';
import type { Log } from '../io/ports/log.js';
import {
  isReplicaFailure,
  type ApplyAnswer,
  type Peer,
  type PrepareAnswer,
  type ReadAnswer,
  type ReplicaFailure,
  type ReplicaPage,
} from '../io/messages/peer.js';

type CallAnswer = ApplyAnswer | PrepareAnswer | ReadAnswer | ReplicaPage | ReplicaFailure;

/** Bounds the memory that a slow peer ties up. Beyond this it gets hints instead of writes. */
const MAX_OUTSTANDING_CALLS = 16_384;
const MAX_OUTSTANDING_BYTES = 64 * 1024 * 1024;

/** A timeout counts against a peer only if the peer had at least this long to answer. */
const FAIR_WAIT_MS = 250;

const PROBE_TIMEOUT_MS = 1_000;
const PROBE_KEY = Buffer.from('probe');
const PROBE = { key: PROBE_KEY, keyHash: hash32(PROBE_KEY), traceparent: NO_BYTES };

const NOT_CONNECTED = unreachable('not connected');
const DEAD = unreachable('it has stopped answering, and is considered dead');
const TRIPPED = unreachable('it failed repeatedly and is left out for now (circuit breaker open)');
const BACKLOGGED = unreachable('too many calls to it are waiting for an answer', 'OVERLOADED');

function unreachable(message: string, code: ErrorCode = 'UNAVAILABLE'): ReplicaFailure {
  return { kind: 'unreachable', code, message };
}

export interface PeerStateOptions {
  /** The id of this node. */
  readonly nodeId: string;
  /** Returns the peer of a member, or the node's own replica. Called anew for each placement. */
  readonly peerOf: (nodeId: string) => Peer;
  /** A node that was suspected or believed dead has answered a request. */
  readonly onAlive?: (nodeId: string) => void;
  readonly clock: Clock;
  readonly log?: Log;
  /** The most bytes that may wait for one peer. Default: 64 MiB. */
  readonly backlogBytes?: number;
}

/** What the coordinator knows of one node that stores data. This includes its own node. */
export class PeerState {
  readonly nodeId: string;
  readonly zone: string;
  readonly peer: Peer;
  /** The coordinator's own node. It is always asked, and refuses by itself if it must. */
  readonly local: boolean;
  readonly breaker = new CircuitBreaker();
  /** Reads and pings. The kinds are kept apart: a node whose disk hangs still reads from memory. */
  readonly reads = new AnswerTimes();
  /** Writes and prepares, which wait for a sync. */
  readonly writes = new AnswerTimes();
  readonly scans = new AnswerTimes();
  /** What gossip believes of the node; 'alive' once it answers. */
  believed: MemberStatus = 'alive';
  #calls = 0;
  #bytes = 0;

  constructor(
    member: Member,
    private readonly options: PeerStateOptions,
  ) {
    this.nodeId = member.id;
    this.zone = member.zone;
    this.peer = options.peerOf(member.id);
    this.local = member.id === options.nodeId;
  }

  get typicalMs(): number {
    return this.reads.typicalMs;
  }

  get suspect(): boolean {
    return this.believed !== 'alive';
  }

  /** Whether it is silent or suspected. Requests then ask it last, and do not count on it. */
  isAvoided(nowMs: number): boolean {
    const { reads, writes, scans } = this;
    const isSilent = reads.isAvoided(nowMs) || writes.isAvoided(nowMs) || scans.isAvoided(nowMs);
    return this.suspect || (isSilent && this.peer.isTransferring !== true);
  }

  /** Reads a header and ignores it. Silence shows only while a call waits. */
  probe(placementVersion: number): void {
    const { clock } = this.options;
    const sentAtMs = clock.monotonicMs();
    if (this.local || this.obstacle(sentAtMs) !== undefined) return;
    const onRead = (_: number, answer: ReadAnswer): void => {
      // A node that does not hold the key refuses, which is an answer too.
      if (answer.kind === 'failed' || answer.kind === 'unreachable') this.reads.ended();
      else this.reads.answered(sentAtMs, clock.monotonicMs());
    };
    const deadlineMs = sentAtMs + PROBE_TIMEOUT_MS;
    const call = { ...PROBE, deadlineMs, placementVersion, onRead };
    this.reads.sent(sentAtMs);
    this.peer.read(call, 0, 'header');
  }

  /** Why the node can't be sent a call now; undefined if it can. */
  obstacle(nowMs: number): ReplicaFailure | undefined {
    if (this.local) return undefined;
    if (!this.peer.connected) return this.peer.unavailable ?? NOT_CONNECTED;
    if (this.believed === 'dead') return DEAD;
    if (!this.breaker.admits(nowMs)) return TRIPPED;
    if (
      this.#calls >= MAX_OUTSTANDING_CALLS ||
      this.#bytes >= (this.options.backlogBytes ?? MAX_OUTSTANDING_BYTES)
    )
      return BACKLOGGED;
    return undefined;
  }

  /** `kind` is `reads`, `writes` or `scans`. */
  sent(kind: AnswerTimes, nowMs: number, bytes: number): void {
    kind.sent(nowMs);
    this.#calls++;
    this.#bytes += bytes;
    this.breaker.sent(nowMs);
  }

  /** Records the answer to a call of `bytes` that was sent at `sentAtMs`. */
  answered(kind: AnswerTimes, answer: CallAnswer, bytes: number, sentAtMs: number): void {
    const nowMs = this.options.clock.monotonicMs();
    if (isReplicaFailure(answer)) kind.ended();
    else kind.answered(sentAtMs, nowMs);
    this.#calls--;
    this.#bytes -= bytes;
    if (answer.kind === 'unreachable') return;
    if (answer.kind !== 'failed') {
      this.alive();
      return;
    }
    // Calls that were lost in a cut time out after it has healed. If a later one was answered, they prove nothing.
    const isToBlame = nowMs - sentAtMs >= FAIR_WAIT_MS && !kind.hasAnsweredCallSince(sentAtMs + 1);
    if (answer.code !== 'TIMED_OUT' || isToBlame) this.failing(nowMs);
  }

  /** `roundTripMs` is undefined if no answer came. */
  pinged(roundTripMs: number | undefined): void {
    const nowMs = this.options.clock.monotonicMs();
    if (roundTripMs === undefined) return this.failing(nowMs);
    this.reads.measured(roundTripMs, nowMs);
    this.alive();
  }

  /** The node has answered something. */
  alive(): void {
    this.peer.onAnswered?.(this.reads);
    const wasClosed = this.breaker.closed;
    this.breaker.succeeded();
    if (!wasClosed) {
      const message = `${this.nodeId} answers again: calls are sent to it as before`;
      this.options.log?.info({ event: 'peer.recovered', peer: this.nodeId }, message);
    }
    if (this.believed === 'alive') return;
    this.believed = 'alive';
    this.options.onAlive?.(this.nodeId);
  }

  /** The node has not answered in a fair time. */
  failing(nowMs: number): void {
    if (this.local) return;
    const wasClosed = this.breaker.closed;
    this.breaker.failed(nowMs);
    if (!wasClosed || this.breaker.closed) return;
    const message = `${this.nodeId} keeps failing: no calls are sent to it until it answers again`;
    this.options.log?.warn({ event: 'peer.tripped', peer: this.nodeId }, message);
  }
}

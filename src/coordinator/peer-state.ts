// What a coordinator knows about each node: whether it can be called now, and how fast it responds.
// Operations report every call and response here, and use the result to order and skip replicas.

import type { ErrorCode } from '../core/errors.js';
import { AnswerTimes } from '../core/load/answer-times.js';
import { NO_BYTES } from '../core/bytes.js';
import { hash32 } from '../core/records/hash.js';
import type { MemberStatus } from '../core/cluster/membership.js';
import type { Member } from '../core/cluster/placement.js';
import { LONG_SILENCE_MS, STUCK_CALL_MS } from '../core/load/tuning.js';
import type { Clock } from '../io/ports/clock.js';
import type { Log } from '../io/ports/log.js';
import {
  isReplicaFailure,
  type ApplyAnswer,
  type Peer,
  type PrepareAnswer,
  type ReadAnswer,
  type ReplicaFailure,
  type ScanAnswer,
} from '../io/messages/peer.js';
import { TrailingAccepts } from './trailing-accepts.js';

type CallAnswer = ApplyAnswer | PrepareAnswer | ReadAnswer | ScanAnswer;

/**
 * These limits bound the memory that a slow peer ties up. Beyond them, it gets hints instead of
 * writes.
 */
const MAX_OUTSTANDING_CALLS = 16_384;
const MAX_OUTSTANDING_BYTES = 64 * 1024 * 1024;

const PROBE_KEY = Buffer.from('probe');
const PROBE = { key: PROBE_KEY, keyHash: hash32(PROBE_KEY), traceparent: NO_BYTES };

const NOT_CONNECTED = unreachable('not connected');
const DEAD = unreachable('it has stopped answering, and is considered dead');
const TRIPPED = unreachable('it has answered nothing for a second, and is left out for now');
const BACKLOGGED = unreachable('too many calls to it are waiting for an answer', 'OVERLOADED');

function unreachable(message: string, code: ErrorCode = 'UNAVAILABLE'): ReplicaFailure {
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
  readonly onAlive?: (nodeId: string) => void;
  readonly clock: Clock;
  readonly log?: Log;
  /** The maximum size of the calls in flight to one peer. Default: 64 MiB. */
  readonly backlogBytes?: number;
}

/** The health and load of one node that stores data, which may be the coordinator's own node. */
export class PeerState {
  readonly nodeId: string;
  readonly zone: string;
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
  readonly reads = new AnswerTimes();
  /** Response times of writes and Paxos prepares, which wait for a disk sync. */
  readonly writes = new AnswerTimes();
  readonly scans = new AnswerTimes();
  /** Paxos accepts in flight to this node that reads of the same key should wait for. */
  readonly trailingAccepts = new TrailingAccepts();
  /** The node's status according to gossip. Any response from the node resets it to 'alive'. */
  believed: MemberStatus = 'alive';
  /**
   * Whether the circuit breaker has tripped: a call failed after a long silence, and the node has
   * not responded since.
   */
  isTripped = false;
  /**
   * Until this time, calls fail immediately. Afterwards they are sent again, even if no ping has
   * succeeded.
   */
  #trippedUntilMs = -Infinity;
  /**
   * The time of the first call or failed ping since the last response. Infinity if there was none.
   */
  #unheardSinceMs = Infinity;
  #probedAtMs = -Infinity;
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

  /**
   * Whether the node is suspected by gossip, or is silent (responding to none of its pending
   * calls). Requests then call it last, and do not rely on it.
   */
  isAvoided(nowMs: number): boolean {
    const { reads, writes, scans } = this;
    const isSilent = reads.isAvoided(nowMs) || writes.isAvoided(nowMs) || scans.isAvoided(nowMs);
    return this.suspect || (isSilent && this.peer.isTransferring !== true);
  }

  /**
   * Sends a dummy read, because silence can only be detected while a call is pending. Probes are
   * rate-limited.
   */
  probe(placementVersion: number): void {
    const { clock } = this.options;
    const sentAtMs = clock.monotonicMs();
    const isKnown = sentAtMs - this.#probedAtMs < STUCK_CALL_MS / 2;
    if (isKnown || this.local || this.obstacle(sentAtMs) !== undefined) return;
    this.#probedAtMs = sentAtMs;
    const onRead = (_: number, answer: ReadAnswer): void => {
      // A node that does not hold the key refuses the read, which also proves that it is
      // responsive.
      if (answer.kind === 'failed' || answer.kind === 'unreachable') this.reads.ended();
      else this.reads.answered(sentAtMs, clock.monotonicMs());
    };
    const deadlineMs = sentAtMs + LONG_SILENCE_MS;
    const call = { ...PROBE, deadlineMs, placementVersion, onRead };
    this.reads.sent(sentAtMs);
    this.peer.read(call, 0, 'header');
  }

  /** Returns the reason why the node cannot be called now, or undefined if it can. */
  obstacle(nowMs: number): ReplicaFailure | undefined {
    if (this.local) return undefined;
    if (!this.peer.connected) return this.peer.unavailable ?? NOT_CONNECTED;
    if (this.believed === 'dead') return DEAD;
    if (nowMs < this.#trippedUntilMs) return TRIPPED;
    if (
      this.#calls >= MAX_OUTSTANDING_CALLS ||
      this.#bytes >= (this.options.backlogBytes ?? MAX_OUTSTANDING_BYTES)
    )
      return BACKLOGGED;
    return undefined;
  }

  /** Records that a call was sent. `times` is this node's `reads`, `writes` or `scans`. */
  sent(kind: AnswerTimes, nowMs: number, bytes: number): void {
    kind.sent(nowMs);
    this.#calls++;
    this.#bytes += bytes;
    if (nowMs < this.#unheardSinceMs) this.#unheardSinceMs = nowMs;
  }

  /** Records the response to a call of size `bytes` that was sent at `sentAtMs`. */
  answered(kind: AnswerTimes, answer: CallAnswer, bytes: number, sentAtMs: number): void {
    const nowMs = this.options.clock.monotonicMs();
    if (isReplicaFailure(answer)) kind.ended();
    else kind.answered(sentAtMs, nowMs);
    this.#calls--;
    this.#bytes -= bytes;
    if (answer.kind === 'failed') this.#failed(nowMs);
    else if (answer.kind !== 'unreachable') this.#heard();
  }

  /**
   * Records the result of a gossip ping. `roundTripMs` is undefined if the ping got no response.
   */
  pinged(roundTripMs: number | undefined): void {
    const nowMs = this.options.clock.monotonicMs();
    if (roundTripMs === undefined) return this.#failed(nowMs);
    this.reads.measured(roundTripMs, nowMs);
    this.#heard();
  }

  #heard(): void {
    this.peer.onAnswered?.(this.reads);
    this.#unheardSinceMs = Infinity;
    if (this.isTripped) {
      this.isTripped = false;
      this.#trippedUntilMs = -Infinity;
      const message = `${this.nodeId} answers again: calls are sent to it as before`;
      this.options.log?.info({ event: 'peer.recovered', peer: this.nodeId }, message);
    }
    if (this.believed === 'alive') return;
    this.believed = 'alive';
    this.options.onAlive?.(this.nodeId);
  }

  /**
   * Records a failed call, and trips the circuit breaker if the node has been silent for a long
   * time. Without the breaker, requests that need a silent peer would wait until their deadlines,
   * and use up the clients' concurrency limits. A short deadline or a single lost call proves
   * nothing, so other failures do not trip it.
   */
  #failed(nowMs: number): void {
    this.#unheardSinceMs = Math.min(this.#unheardSinceMs, nowMs);
    const isSilent = nowMs - this.#unheardSinceMs >= this.reads.silenceMs(LONG_SILENCE_MS);
    if (this.local || !isSilent || this.peer.isTransferring === true) return;
    this.#trippedUntilMs = nowMs + 2 * LONG_SILENCE_MS;
    if (this.isTripped) return;
    this.isTripped = true;
    const message = `${this.nodeId} keeps failing: no calls are sent to it until it answers again`;
    this.options.log?.warn({ event: 'peer.tripped', peer: this.nodeId }, message);
  }
}

/**
 * Returns the indexes of `peers` in the order in which to call them: the local node, then the
 * others by response time, then the suspected ones.
 */
export function orderPeers(
  peers: readonly Pick<PeerState, 'local' | 'suspect' | 'typicalMs'>[],
): number[] {
  const ranks = peers.map(({ local, suspect, typicalMs }) =>
    local ? -1 : suspect ? Number.MAX_VALUE : typicalMs,
  );
  return [...ranks.keys()].sort((a, b) => (ranks[a] as number) - (ranks[b] as number));
}

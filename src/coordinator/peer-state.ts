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

/** Bounds the memory that a slow peer ties up. Beyond this it gets hints instead of writes. */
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
  /** Reads and pings. The kinds are kept apart: a node whose disk hangs still reads from memory. */
  readonly reads = new AnswerTimes();
  /** Writes and prepares, which wait for a sync. */
  readonly writes = new AnswerTimes();
  readonly scans = new AnswerTimes();
  readonly trailingAccepts = new TrailingAccepts();
  /** What gossip believes of the node; 'alive' once it answers. */
  believed: MemberStatus = 'alive';
  /** Whether a call has failed after a long silence. Until it answers, calls to it fail at once. */
  isTripped = false;
  /**
   * Until then calls fail at once. Afterwards they are sent again, even if no ping was answered.
   */
  #trippedUntilMs = -Infinity;
  /** When the first call since its last answer was sent, or the first ping has failed. */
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

  /** Whether the node is silent or suspected. Requests then ask it last, and do not count on it. */
  isAvoided(nowMs: number): boolean {
    const { reads, writes, scans } = this;
    const isSilent = reads.isAvoided(nowMs) || writes.isAvoided(nowMs) || scans.isAvoided(nowMs);
    return this.suspect || (isSilent && this.peer.isTransferring !== true);
  }

  /** Reads a header and ignores it. Silence shows only while a call waits. */
  probe(placementVersion: number): void {
    const { clock } = this.options;
    const sentAtMs = clock.monotonicMs();
    const isKnown = sentAtMs - this.#probedAtMs < STUCK_CALL_MS / 2;
    if (isKnown || this.local || this.obstacle(sentAtMs) !== undefined) return;
    this.#probedAtMs = sentAtMs;
    const onRead = (_: number, answer: ReadAnswer): void => {
      // A node that does not hold the key refuses, which is an answer too.
      if (answer.kind === 'failed' || answer.kind === 'unreachable') this.reads.ended();
      else this.reads.answered(sentAtMs, clock.monotonicMs());
    };
    const deadlineMs = sentAtMs + LONG_SILENCE_MS;
    const call = { ...PROBE, deadlineMs, placementVersion, onRead };
    this.reads.sent(sentAtMs);
    this.peer.read(call, 0, 'header');
  }

  /** Why the node can't be sent a call now; undefined if it can. */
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

  /** `kind` is `reads`, `writes` or `scans`. */
  sent(kind: AnswerTimes, nowMs: number, bytes: number): void {
    kind.sent(nowMs);
    this.#calls++;
    this.#bytes += bytes;
    if (nowMs < this.#unheardSinceMs) this.#unheardSinceMs = nowMs;
  }

  /** Records the answer to a call of `bytes` that was sent at `sentAtMs`. */
  answered(kind: AnswerTimes, answer: CallAnswer, bytes: number, sentAtMs: number): void {
    const nowMs = this.options.clock.monotonicMs();
    if (isReplicaFailure(answer)) kind.ended();
    else kind.answered(sentAtMs, nowMs);
    this.#calls--;
    this.#bytes -= bytes;
    if (answer.kind === 'failed') this.#failed(nowMs);
    else if (answer.kind !== 'unreachable') this.#heard();
  }

  /** `roundTripMs` is undefined if no answer came. */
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
   * Requests that need a silent peer wait until their deadlines, and fill the windows of clients. A
   * short deadline or a lost call proves nothing, so only a failure after a long silence counts.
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

/** The order in which to ask peers, as indexes: the coordinator itself, then the fastest, then suspects. */
export function orderPeers(
  peers: readonly Pick<PeerState, 'local' | 'suspect' | 'typicalMs'>[],
): number[] {
  const ranks = peers.map(({ local, suspect, typicalMs }) =>
    local ? -1 : suspect ? Number.MAX_VALUE : typicalMs,
  );
  return [...ranks.keys()].sort((a, b) => (ranks[a] as number) - (ranks[b] as number));
}

// Probes one member for the SWIM failure detector (gossip.ts): first with a direct ping, and then,
// if the response is late, indirectly through other members, called relays. A round is one gossip
// interval.

import { FailureDetector } from '../../core/cluster/failure-detector.js';
import { MAX_RUMOURS, type Rumour } from '../../core/cluster/membership.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Peer, PingAnswer } from '../../io/messages/peer.js';
import type { Waits } from '../waits.js';

/** The timeout before any round trip has been measured is the gossip interval divided by this. */
const UNTRIED_PARTS = 3;
/**
 * The smallest standard deviation that {@link FailureDetector} assumes is the interval divided by
 * this.
 */
const DEVIATION_PARTS = 40;
/** The maximum timeout of a direct ping, in rounds, however slow the link is. */
const SLOWEST_ROUNDS = 5;
/** Relays get this multiple of the direct ping's timeout, since their path is longer. */
const RELAY_SHARE = 1.5;
/**
 * The fraction of a round that a probe lasts. It ends before the next round, so that each round can
 * start one.
 */
const PROBE_SHARE = 0.9;
/**
 * If a timer is late by more than a round divided by this, the process was paused. Missing
 * responses then say nothing about other members.
 */
const SLEPT_PARTS = 2;

const UNREACHED = Promise.resolve(false);

/** What all probes of a node share. */
export interface ProbePorts {
  readonly nodeId: string;
  readonly intervalMs: number;
  readonly clock: Clock;
  readonly waits: Waits;
  /** Returns the gossip updates to send with a ping to the member. */
  readonly news: (nodeId: string) => readonly Rumour[];
  /** Applies the gossip updates in the member's response. Their number is bounded. */
  readonly take: (from: string, rumours: readonly Rumour[]) => void;
  readonly onPong: (nodeId: string, pong: PingAnswer, sentAtMs: number) => void;
  readonly onPing: (nodeId: string, roundTripMs: number | undefined) => void;
  readonly onAnswered: (probe: Probe) => void;
  /** Called when neither this node nor any relay got a response. */
  readonly onMissed: (probe: Probe) => void;
}

/** Whether something due at `dueAtMs` is so late that the process must have been paused. */
export function sleptSince(dueAtMs: number, nowMs: number, intervalMs: number): boolean {
  return nowMs - dueAtMs > intervalMs / SLEPT_PARTS;
}

/** Probes one other member, and holds what this node has directly observed about it. */
export class Probe {
  readonly nodeId: string;
  /** When the member last responded to anything, or -Infinity if never. */
  heardAtMs = -Infinity;
  /** When a probe last failed, both directly and through others. */
  missedAtMs = -Infinity;
  readonly #detector: FailureDetector;
  /** The ping in progress. Further callers share it, so there is never more than one. */
  #ping: Promise<boolean> | undefined;
  #probing = false;

  constructor(
    readonly peer: Peer,
    private readonly ports: ProbePorts,
  ) {
    const { intervalMs } = ports;
    this.nodeId = peer.nodeId;
    this.#detector = new FailureDetector({
      untriedMs: intervalMs / UNTRIED_PARTS,
      leastDeviationMs: intervalMs / DEVIATION_PARTS,
      mostMs: SLOWEST_ROUNDS * intervalMs,
    });
  }

  get pinging(): boolean {
    return this.#ping !== undefined;
  }

  /**
   * Sends a ping, or joins the one in flight. Resolves to true if the member responded. Never
   * rejects.
   */
  ping(deadlineMs: number): Promise<boolean> {
    if (this.#ping !== undefined) return this.#ping;
    if (!this.peer.connected || this.ports.waits.stopped) return UNREACHED;
    const ping = this.#send(deadlineMs).finally(() => {
      this.#ping = undefined;
    });
    this.#ping = ping;
    return ping;
  }

  /** Records that the member responded to a ping or any other call. */
  answered(): void {
    this.heardAtMs = this.ports.clock.monotonicMs();
    this.ports.onAnswered(this);
  }

  /**
   * Pings the member. If the response is late, `relays` are asked to ping it too. The probe fails
   * if nobody gets a response by the end of the round, or a little later on a slow link.
   */
  async run(relays: () => readonly Probe[]): Promise<void> {
    if (this.#probing) return;
    this.#probing = true;
    const { clock, intervalMs, waits, onMissed } = this.ports;
    const beganAtMs = clock.monotonicMs();
    const { timeoutMs } = this.#detector;
    const endAtMs = beganAtMs + Math.max(PROBE_SHARE * intervalMs, (1 + RELAY_SHARE) * timeoutMs);
    const direct = this.ping(endAtMs);
    const reached =
      (await waits.within(direct, beganAtMs + timeoutMs)) ||
      (await waits.within(this.#reachedBy(relays(), direct, endAtMs), endAtMs)) ||
      // Nobody has reached the member yet, but it may still respond to another call in time.
      (await waits.until(endAtMs));
    const slept = sleptSince(endAtMs, clock.monotonicMs(), intervalMs);
    // If the connection was opened in the meantime, another ping is in flight.
    const answers = reached || (await (this.#ping ?? UNREACHED));
    this.#probing = false;
    if (answers || slept || waits.stopped || this.heardAtMs >= beganAtMs) return;
    this.missedAtMs = clock.monotonicMs();
    onMissed(this);
  }

  async #send(deadlineMs: number): Promise<boolean> {
    const { nodeId: from, clock, waits, news, take, onPing, onPong } = this.ports;
    const { nodeId } = this;
    const sentAtMs = clock.monotonicMs();
    const answer = await this.peer.ping({ from, rumours: news(nodeId) }, deadlineMs);
    // A ping that was not sent says nothing. A refusal shows that the member is alive.
    if (waits.stopped || answer.kind === 'unreachable') return false;
    if (answer.kind === 'failed') {
      onPing(nodeId, undefined);
      return false;
    }
    const roundTripMs = clock.monotonicMs() - sentAtMs;
    onPing(nodeId, roundTripMs);
    this.#detector.observe(roundTripMs);
    if (answer.kind === 'pong') {
      onPong(nodeId, answer, sentAtMs);
      take(nodeId, answer.rumours.slice(0, MAX_RUMOURS));
    }
    this.answered();
    return true;
  }

  #reachedBy(
    relays: readonly Probe[],
    direct: Promise<boolean>,
    deadlineMs: number,
  ): Promise<boolean> {
    const indirect = relays.map(async ({ peer }) => {
      const answer = await peer.ask('probe', { target: this.nodeId }, deadlineMs);
      return answer.kind === 'reply' && answer.reached;
    });
    return anyOf([direct, ...indirect]);
  }
}

/** Resolves to true as soon as one promise does, or to false if none does. */
function anyOf(answers: readonly Promise<boolean>[]): Promise<boolean> {
  return new Promise((resolve) => {
    let open = answers.length;
    const onAnswer = (reached: boolean): void => {
      if (reached || --open === 0) resolve(reached);
    };
    for (const answer of answers) void answer.then(onAnswer);
  });
}

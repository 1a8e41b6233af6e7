import { FailureDetector } from '../../core/cluster/failure-detector.js';
import { MAX_RUMOURS, type Rumour } from '../../core/cluster/membership.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Peer, PingAnswer } from '../../io/messages/peer.js';
import type { Waits } from '../waits.js';

/** As parts of the interval between rounds: see {@link FailureDetector}. */
const UNTRIED_PARTS = 3;
const DEVIATION_PARTS = 40;
/** On the slowest link, others are asked to ping after this many rounds. */
const SLOWEST_ROUNDS = 5;
/**
 * Others that are asked to ping get this multiple of the link's usual time, since their answer
 * takes a longer way.
 */
const RELAY_SHARE = 1.5;
/** As a part of a round. A probe ends before the next round, so that each round can start one. */
const PROBE_SHARE = 0.9;
/**
 * If a timer is late by more than a round divided by this, the process was paused. Missing answers
 * then say nothing about others.
 */
const SLEPT_PARTS = 2;

const UNREACHED = Promise.resolve(false);

/** What all probes of a node share. */
export interface ProbePorts {
  readonly nodeId: string;
  readonly intervalMs: number;
  readonly clock: Clock;
  readonly waits: Waits;
  /** The news to send with a ping to the member. */
  readonly news: (nodeId: string) => readonly Rumour[];
  /** Takes the news in the member's answer; their number is bounded. */
  readonly take: (from: string, rumours: readonly Rumour[]) => void;
  readonly onPong: (nodeId: string, pong: PingAnswer, sentAtMs: number) => void;
  readonly onPing: (nodeId: string, roundTripMs: number | undefined) => void;
  readonly onAnswered: (probe: Probe) => void;
  /** Neither this node nor others that were asked could get an answer. */
  readonly onMissed: (probe: Probe) => void;
}

/** Whether something due at `dueAtMs` is so late that the process must have been paused. */
export function sleptSince(dueAtMs: number, nowMs: number, intervalMs: number): boolean {
  return nowMs - dueAtMs > intervalMs / SLEPT_PARTS;
}

/** What a node knows first-hand about one other member. */
export class Probe {
  readonly nodeId: string;
  /** When the member last answered anything; -Infinity if never. */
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

  /** Sends a ping, or joins the one in progress. True if it was answered. Never rejects. */
  ping(deadlineMs: number): Promise<boolean> {
    if (this.#ping !== undefined) return this.#ping;
    if (!this.peer.connected || this.ports.waits.stopped) return UNREACHED;
    const ping = this.#send(deadlineMs).finally(() => {
      this.#ping = undefined;
    });
    this.#ping = ping;
    return ping;
  }

  /** The member has answered a ping or anything else. */
  answered(): void {
    this.heardAtMs = this.ports.clock.monotonicMs();
    this.ports.onAnswered(this);
  }

  /**
   * Pings the member. If the answer is late, `relays` are asked to ping it too. The probe has
   * failed if nobody gets an answer by the end of the round, or a little later on a slow link.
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
      // Nobody has reached it yet, but its own answer may still come in time.
      (await waits.until(endAtMs));
    const slept = sleptSince(endAtMs, clock.monotonicMs(), intervalMs);
    // If the link was opened in the meantime, another ping is in progress.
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

/** True as soon as one answer is true; false if none is. */
function anyOf(answers: readonly Promise<boolean>[]): Promise<boolean> {
  return new Promise((resolve) => {
    let open = answers.length;
    const onAnswer = (reached: boolean): void => {
      if (reached || --open === 0) resolve(reached);
    };
    for (const answer of answers) void answer.then(onAnswer);
  });
}

// Probes one member for the SWIM failure detector. gossip.ts calls `MemberProber.run` in its
// *rounds*, one per gossip interval:
//
// 1. `ping` pings the member directly.
// 2. If the response is late, `#probeIndirectly` asks other members, the *relays*, to ping it.
// 3. If nobody gets a response before the probe ends, `onMissed` tells gossip.ts.

import { FailureDetector } from '../../core/cluster/failure-detector.js';
import { MAX_GOSSIP_UPDATES, type GossipUpdate } from '../../core/cluster/membership.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Peer, PingResponse } from '../../io/messages/peer.js';
import { afterDelayOrAbort, type Timers } from '../../io/ports/timers.js';

/** The timeout before any round trip has been measured is the gossip interval divided by this. */
const INITIAL_TIMEOUT_DIVISOR = 3;
/**
 * {@link FailureDetector} derives the ping timeout from past round-trip times. It assumes that
 * their standard deviation is at least the gossip interval divided by this.
 */
const MIN_DEVIATION_DIVISOR = 40;
/** The maximum timeout of a direct ping, in rounds, however slow the link is. */
const MAX_TIMEOUT_ROUNDS = 5;
/** Relays get this multiple of the direct ping's timeout, since their path is longer. */
const RELAY_TIMEOUT_FACTOR = 1.5;
/**
 * The minimum duration of a failing probe, as a fraction of a round. It is below 1, so that each
 * round can start a new probe unless the link is slow.
 */
const MIN_PROBE_ROUND_FRACTION = 0.9;
/**
 * If a timer is late by more than the gossip interval divided by this, the process was paused.
 * Missing responses then say nothing about other members.
 */
const PAUSE_DETECTION_DIVISOR = 2;

/** The result of a ping that was not sent: the member did not respond. */
const UNREACHED = Promise.resolve(false);

/** What all probes of a node share. */
export interface ProbePorts {
  readonly nodeId: string;
  readonly intervalMs: number;
  readonly clock: Clock;
  readonly timers: Timers;
  /** Ends the waits, so that no timer outlives the node. */
  readonly stopping: AbortSignal;
  /** Returns the gossip updates to send with a ping to the member. */
  readonly updatesToSend: (nodeId: string) => readonly GossipUpdate[];
  /** Applies the gossip updates in the member's response. Their number is bounded. */
  readonly applyUpdates: (from: string, updates: readonly GossipUpdate[]) => void;
  /** Called with the member's response to a direct ping. */
  readonly onPong: (nodeId: string, pong: PingResponse, sentAtMs: number) => void;
  /** Called when a direct ping has ended. `roundTripMs` is undefined if it got no response. */
  readonly onPingEnded: (nodeId: string, roundTripMs: number | undefined) => void;
  /** Called when the member has responded to a ping or to any other call. */
  readonly onResponded: (probe: MemberProber) => void;
  /** Called when neither this node nor any relay got a response. */
  readonly onMissed: (probe: MemberProber) => void;
}

/** Whether something due at `dueAtMs` is so late that the process must have been paused. */
export function wasPausedSince(dueAtMs: number, nowMs: number, intervalMs: number): boolean {
  return nowMs - dueAtMs > intervalMs / PAUSE_DETECTION_DIVISOR;
}

/** Probes one other member, and holds what this node has directly observed about it. */
export class MemberProber {
  readonly nodeId: string;
  /** When the member last responded to anything, or -Infinity if never. */
  lastResponseAtMs = -Infinity;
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
      initialTimeoutMs: intervalMs / INITIAL_TIMEOUT_DIVISOR,
      minDeviationMs: intervalMs / MIN_DEVIATION_DIVISOR,
      maxTimeoutMs: MAX_TIMEOUT_ROUNDS * intervalMs,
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
    if (!this.peer.connected || this.ports.stopping.aborted) return UNREACHED;
    const ping = this.#send(deadlineMs).finally(() => {
      this.#ping = undefined;
    });
    this.#ping = ping;
    return ping;
  }

  /** Records that the member responded to a ping or any other call. */
  recordResponse(): void {
    this.lastResponseAtMs = this.ports.clock.monotonicMs();
    this.ports.onResponded(this);
  }

  /**
   * Pings the member. If the response is late, `relays` are asked to ping it too. The probe fails
   * if nobody gets a response by the end of the round, or a little later on a slow link.
   */
  async run(relays: () => readonly MemberProber[]): Promise<void> {
    if (this.#probing) return;
    this.#probing = true;
    const { clock, intervalMs, stopping, onMissed } = this.ports;
    const startedAtMs = clock.monotonicMs();
    const { timeoutMs } = this.#detector;
    const endAtMs =
      startedAtMs +
      Math.max(MIN_PROBE_ROUND_FRACTION * intervalMs, (1 + RELAY_TIMEOUT_FACTOR) * timeoutMs);
    const direct = this.ping(endAtMs);
    const reached =
      (await this.#waitUntil(startedAtMs + timeoutMs, direct)) ||
      (await this.#waitUntil(endAtMs, this.#probeIndirectly(relays(), direct, endAtMs)));
    // Give the member the rest of the probe's time to respond to any other call.
    if (!reached) await this.#waitUntil(endAtMs);
    const wasPaused = wasPausedSince(endAtMs, clock.monotonicMs(), intervalMs);
    // Another ping may be in flight, for example on a connection that has just opened. Wait for it.
    const respondedToPing = reached || (await (this.#ping ?? UNREACHED));
    this.#probing = false;
    const respondedToAnyCall = this.lastResponseAtMs >= startedAtMs;
    if (respondedToPing || respondedToAnyCall || wasPaused || stopping.aborted) return;
    this.missedAtMs = clock.monotonicMs();
    onMissed(this);
  }

  /** Resolves with the result of `response`, or with false at `untilMs` or when gossip stops. */
  #waitUntil(untilMs: number, response?: Promise<boolean>): Promise<boolean> {
    const { clock, timers, stopping } = this.ports;
    const delayMs = Math.max(0, untilMs - clock.monotonicMs());
    return new Promise((resolve) => {
      const cancel = afterDelayOrAbort(timers, delayMs, [stopping], () => resolve(false));
      void response?.then((reached) => {
        cancel();
        resolve(reached);
      });
    });
  }

  async #send(deadlineMs: number): Promise<boolean> {
    const {
      nodeId: from,
      clock,
      stopping,
      updatesToSend,
      applyUpdates,
      onPingEnded,
      onPong,
    } = this.ports;
    const { nodeId } = this;
    const sentAtMs = clock.monotonicMs();
    const response = await this.peer.ping(
      { from, gossipUpdates: updatesToSend(nodeId) },
      deadlineMs,
    );
    // `unreachable` means that the ping was never sent, which says nothing about the member.
    // `failed` means that it got no response. Any other result, even a refusal, shows that the
    // member is alive.
    if (stopping.aborted || response.kind === 'unreachable') return false;
    if (response.kind === 'failed') {
      onPingEnded(nodeId, undefined);
      return false;
    }
    const roundTripMs = clock.monotonicMs() - sentAtMs;
    onPingEnded(nodeId, roundTripMs);
    this.#detector.observe(roundTripMs);
    if (response.kind === 'pong') {
      onPong(nodeId, response, sentAtMs);
      applyUpdates(nodeId, response.gossipUpdates.slice(0, MAX_GOSSIP_UPDATES));
    }
    this.recordResponse();
    return true;
  }

  #probeIndirectly(
    relays: readonly MemberProber[],
    direct: Promise<boolean>,
    deadlineMs: number,
  ): Promise<boolean> {
    const indirect = relays.map(async ({ peer }) => {
      const response = await peer.callRpc('probe', { target: this.nodeId }, deadlineMs);
      return response.kind === 'reply' && response.reached;
    });
    return anyTrue([direct, ...indirect]);
  }
}

/** Resolves to true as soon as one promise does, or to false if none does. */
function anyTrue(responses: readonly Promise<boolean>[]): Promise<boolean> {
  return new Promise((resolve) => {
    let pending = responses.length;
    const onResponse = (reached: boolean): void => {
      if (reached || --pending === 0) resolve(reached);
    };
    for (const response of responses) void response.then(onResponse);
  });
}

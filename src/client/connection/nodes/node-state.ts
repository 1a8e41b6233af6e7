import { ResponseTimes } from '../../../core/load/response-times.js';
import type { ErrorCode } from '../../../core/errors.js';
import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import type { Link, Welcome } from '../../../io/messages/link.js';
import { OffsetSamples } from '../clocks/server-clock.js';
import { ROUND_TRIP_SAMPLES } from '../tuning.js';
import type { CallClass } from './call-class.js';

/** Why a link is not open. */
export interface LinkFailure {
  readonly code: ErrorCode;
  readonly message: string;
  /** Whether the failure is permanent, so that the link does not reconnect. */
  readonly fatal: boolean;
}

/**
 * What an SDK connection knows about one node: the state of its link (the channel to the node), its
 * latency and its health. Routing reads this for every request, so it uses plain fields, which
 * other routing classes update. Times are on the monotonic clock.
 *
 * When a node is slow to respond, `LaggingNodes` *probes* it: it sends the same read and ping to
 * this node and to some others, and compares their response times.
 */
export class NodeState {
  /** Set right after construction, before the link can report any event. */
  link!: Link;
  /** The node's id, or its endpoint until the first handshake. */
  name: string;
  /** The id of the node behind the link. Undefined until the first handshake. */
  nodeId: string | undefined;
  /** Whether the endpoint is the node's own address, as opposed to a load balancer, for example. */
  isDirect = false;
  zone = '';
  /** Whether the link has completed its handshake, and may be used for requests. */
  open = false;
  /** Whether the node reports that its clock is wrong. It then coordinates no writes. */
  quarantined = false;
  /**
   * Whether another node responded clearly faster in the last probe. Requests then avoid this node.
   */
  lagging = false;
  /** When its last probe ended; Infinity while it is being probed. */
  probedAtMs = -Infinity;
  /** The send time of the last probe that the node responded to. */
  respondedProbeSentAtMs = -Infinity;
  /**
   * Since when the node has failed to serve probe reads: the send time of the first such read. A
   * successful probe read resets it to Infinity.
   */
  unservedSinceMs = Infinity;
  /** The send time of the last ping that the node responded to. */
  respondedPingSentAtMs = 0;
  /** When the node was last pinged because calls were waiting for it. */
  pingedAtMs = -Infinity;
  /** When its link was last seen transferring a large message. */
  transferredAtMs = -Infinity;
  /**
   * Recent response times for each category of request: consistency ONE, other non-Paxos levels
   * (`plain`), scan pages, LINEARIZABLE requests, and transaction commits.
   */
  readonly responseTimes: Readonly<Record<CallClass, ResponseTimes>> = {
    one: new ResponseTimes(),
    plain: new ResponseTimes(),
    page: new ResponseTimes(),
    linear: new ResponseTimes(),
    commit: new ResponseTimes(),
  };
  /**
   * Whether its round trips are much longer than those of the nearest node. Unlike `lagging`, this
   * reflects distance.
   */
  slow = false;
  /** The last round trip; undefined until one was measured. */
  roundTripMs: number | undefined;
  /** The shortest of the last few round trips, or 0 until one was measured. */
  minRoundTripMs = 0;
  /**
   * The number of the last event loop turn in which the node was sent writes. `WriteBatching`,
   * which sends the writes of one turn to the same node, maintains this field and the next two.
   */
  batchedTurn = 0;
  /** The bytes of the writes in that turn. */
  turnBytes = 0;
  /** The bytes of the writes in all turns, for balancing the load. */
  batchedBytes = 0;
  /** Measurements of the node's clock offset. */
  readonly clockOffsets = new OffsetSamples();
  /** Why the link is not open; undefined until it was tried. */
  failure: LinkFailure | undefined;
  /**
   * Set if the handshake showed that the node does not belong to this connection's cluster: the
   * node's handshake message.
   */
  foreignWelcome: Welcome | undefined;
  /** Whether an attempt to connect has failed. A link that merely broke does not count. */
  isUnreachable = false;
  #roundTripsMs: readonly number[] = [];
  #avoidUntilMs = 0;
  #laggingSinceMs = Infinity;
  #countedCommits = 0;

  constructor(
    readonly endpoint: string,
    /** The member that is expected here. Undefined if the user named the endpoint. */
    readonly memberId?: string,
  ) {
    this.name = endpoint;
  }

  onOpened(welcome: Welcome): void {
    this.open = true;
    this.#roundTripsMs = [];
    this.failure = undefined;
    this.foreignWelcome = undefined;
    this.isUnreachable = false;
    this.nodeId = welcome.nodeId;
    this.name = welcome.nodeId;
    this.isDirect = this.isAddressOf(welcome);
    this.quarantined = welcome.quarantined;
    this.#avoidUntilMs = 0;
  }

  /** Whether the endpoint is the own address of the node that sent `welcome`. */
  isAddressOf({ nodeId, members }: Welcome): boolean {
    const sender = members.find(({ id }) => id === nodeId);
    return this.memberId === nodeId || sender?.address === this.endpoint;
  }

  onClosed(failure: LinkFailure): void {
    // If the link was not open, this is a failed connection attempt.
    this.isUnreachable = !this.open;
    this.open = false;
    this.failure = failure;
    this.foreignWelcome = undefined;
  }

  /**
   * Marks the node as not belonging to this cluster. Its link stays open but unused, to detect when
   * a different node takes over the address.
   */
  markForeign(welcome: Welcome, code: ErrorCode, message: string): void {
    this.onClosed({ code, message, fatal: false });
    this.foreignWelcome = welcome;
  }

  /**
   * Whether the node is marked as foreign, and its handshake did not say which cluster it belongs
   * to.
   */
  get isUnidentified(): boolean {
    return this.foreignWelcome !== undefined && !this.foreignWelcome.clusterIdentity;
  }

  recordRoundTrip(roundTripMs: number): void {
    this.roundTripMs = roundTripMs;
    this.#roundTripsMs = [...this.#roundTripsMs, roundTripMs].slice(-ROUND_TRIP_SAMPLES);
    this.minRoundTripMs = Math.min(...this.#roundTripsMs);
  }

  /** Replaces the last round trip with that of a repeated ping, if that is shorter. */
  lowerRoundTrip(roundTripMs: number): void {
    if (roundTripMs >= (this.roundTripMs ?? Infinity)) return;
    this.#roundTripsMs = this.#roundTripsMs.slice(0, -1);
    this.recordRoundTrip(roundTripMs);
  }

  /** Returns how many commits the node has answered since the previous call. */
  takeCommitCount(): number {
    const before = this.#countedCommits;
    this.#countedCommits = this.responseTimes.commit.responses;
    return this.#countedCommits - before;
  }

  markLagging(nowMs: number): void {
    if (this.lagging) return;
    this.lagging = true;
    this.#laggingSinceMs = nowMs;
  }

  /**
   * Records that the node could not serve a request. Other nodes are then preferred for a while.
   */
  recordFailure(nowMs: number): void {
    this.#avoidUntilMs = nowMs + LONG_SILENCE_MS;
  }

  isAvoided(nowMs: number): boolean {
    return this.lagging || this.#avoidUntilMs > nowMs;
  }

  /**
   * A busy node responds in bursts, and may be found lagging between two of them. If it completes a
   * commit after that, it has as long as a commit takes there to pass a probe.
   */
  isAvoidedByCommits(nowMs: number): boolean {
    const { lastResponseMs, typicalMs } = this.responseTimes.commit;
    const sinceMs = this.#laggingSinceMs;
    const isProgressing = lastResponseMs >= sinceMs && nowMs - sinceMs < typicalMs;
    return (this.lagging && !isProgressing) || this.#avoidUntilMs > nowMs;
  }
}

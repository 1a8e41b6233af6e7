import { AnswerTimes } from '../../core/load/answer-times.js';
import type { ErrorCode } from '../../core/errors.js';
import { LONG_SILENCE_MS } from '../../core/load/tuning.js';
import type { Link, Welcome } from '../../io/messages/link.js';
import { OffsetSamples } from '../clocks/server-clock.js';
import { ROUND_TRIPS } from '../tuning.js';
import type { CallClass } from './call-class.js';

/** Why a link is not open. */
export interface LinkFailure {
  readonly code: ErrorCode;
  readonly message: string;
  /** Whether the link is given up for good. */
  readonly fatal: boolean;
}

/** What this connection knows of one node. Plain fields, because every request reads them. */
export class NodeState {
  /** Set right after the constructor. No link reports anything before that. */
  link!: Link;
  /** The id of the node, also while its link is down. Until its first greeting: the endpoint. */
  name: string;
  /** The id of the node behind the link; undefined until it has greeted. */
  nodeId: string | undefined;
  /** Whether this is the node's own address, and not only a way in, such as a balancer. */
  isDirect = false;
  zone = '';
  open = false;
  quarantined = false;
  /** Whether another node was clearly quicker in its last probe (`lagging-nodes.ts`). */
  lagging = false;
  /** When its last probe ended; Infinity while it is being probed. */
  probedAtMs = -Infinity;
  /** When the last probe was sent that it has answered. */
  answeredProbeAtMs = -Infinity;
  /** Since when it has been sent the reads of probes and has served none; Infinity if it has. */
  unservedSinceMs = Infinity;
  /** When the last ping was sent that it has answered. */
  answeredPingAtMs = 0;
  /** When the node was last pinged because calls wait for it. */
  pingedAtMs = -Infinity;
  /** When its link was last seen to move a large frame. */
  transferredAtMs = -Infinity;
  readonly times: Readonly<Record<CallClass, AnswerTimes>> = {
    one: new AnswerTimes(),
    plain: new AnswerTimes(),
    page: new AnswerTimes(),
    linear: new AnswerTimes(),
    commit: new AnswerTimes(),
  };
  /** Whether its round trips are much longer than those of the nearest node. */
  slow = false;
  /** The last round trip; undefined until one was measured. */
  roundTripMs: number | undefined;
  /** The shortest of the last few; 0 until one was measured. */
  distanceMs = 0;
  /**
   * For `write-batching.ts`: the last turn in which the node got writes, their bytes in that turn,
   * and the bytes of all turns.
   */
  batchedTurn = 0;
  turnBytes = 0;
  batchedBytes = 0;
  readonly offsets = new OffsetSamples();
  /** Why the link is not open; undefined until it was tried. */
  failure: LinkFailure | undefined;
  /** The greeting of the node, while it is refused as no member of this connection's cluster. */
  foreign: Welcome | undefined;
  /** Whether an attempt to connect has failed. A link that merely broke does not count. */
  isUnreachable = false;
  #roundTripsMs: readonly number[] = [];
  #avoidUntilMs = 0;

  constructor(
    readonly endpoint: string,
    /** The member that is expected here. Undefined if the user named the endpoint. */
    readonly memberId?: string,
  ) {
    this.name = endpoint;
  }

  opened(welcome: Welcome): void {
    this.open = true;
    this.#roundTripsMs = [];
    this.failure = undefined;
    this.foreign = undefined;
    this.isUnreachable = false;
    this.nodeId = welcome.nodeId;
    this.name = welcome.nodeId;
    this.isDirect = this.isAddressOf(welcome);
    this.quarantined = welcome.quarantined;
    this.#avoidUntilMs = 0;
  }

  /** Whether the endpoint is the own address of the node that sent `welcome`. */
  isAddressOf({ nodeId, members }: Welcome): boolean {
    const own = members.find(({ id }) => id === nodeId);
    return this.memberId === nodeId || own?.address === this.endpoint;
  }

  closed(failure: LinkFailure): void {
    this.isUnreachable = !this.open;
    this.open = false;
    this.failure = failure;
    this.foreign = undefined;
  }

  /** The link stays open but unused, so that it notices when another node takes the address. */
  refused(welcome: Welcome, code: ErrorCode, message: string): void {
    this.closed({ code, message, fatal: false });
    this.foreign = welcome;
  }

  /** Whether the node was refused, and has not named the identity of its cluster. */
  get isUnidentified(): boolean {
    return this.foreign !== undefined && !this.foreign.clusterIdentity;
  }

  measured(roundTripMs: number): void {
    this.roundTripMs = roundTripMs;
    this.#roundTripsMs = [...this.#roundTripsMs, roundTripMs].slice(-ROUND_TRIPS);
    this.distanceMs = Math.min(...this.#roundTripsMs);
  }

  /** The node could not serve a request. Other nodes are then preferred for a while. */
  failed(nowMs: number): void {
    this.#avoidUntilMs = nowMs + LONG_SILENCE_MS;
  }

  isAvoided(nowMs: number): boolean {
    return this.lagging || this.#avoidUntilMs > nowMs;
  }
}

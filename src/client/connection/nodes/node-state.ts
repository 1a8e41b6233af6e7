import type { ErrorCode } from '../../../core/errors.js';
import type { Welcome, Link, NodePong } from '../../../io/messages/link.js';
import { OffsetSamples } from '../clocks/server-clock.js';
import { NodeHealth } from './node-health.js';
import { RoundTrips } from './round-trips.js';

/** Why a link is not open. */
export interface LinkFailure {
  readonly code: ErrorCode;
  readonly message: string;
}

type LinkStatus =
  /** A link is `dropped` once the SDK has discarded it, for example as a duplicate. */
  | { readonly kind: 'dialing' | 'open' | 'dropped' }
  /** A link that closes is `broken`. It is `unreachable` once an attempt to connect has failed. */
  | { readonly kind: 'broken' | 'unreachable'; readonly failure: LinkFailure }
  /**
   * The node does not belong to this cluster. Its link stays open but unused, to detect when a
   * different node takes over the address.
   */
  | { readonly kind: 'foreign'; readonly failure: LinkFailure; readonly welcome: Welcome };

const OPEN: LinkStatus = { kind: 'open' };

/** One link, and what the SDK knows about the node behind it. */
export class NodeState {
  readonly health = new NodeHealth();
  readonly roundTrips = new RoundTrips();
  /** Measurements of the node's clock against the local one. */
  readonly clockOffsets = new OffsetSamples();
  /**
   * The state of `WriteBatching` for this node: the last event loop turn in which the node was sent
   * writes, the bytes of those writes, and the bytes of all writes so far.
   */
  readonly writes = { turn: 0, turnBytes: 0, totalBytes: 0 };
  /** Set by the `Dialer`, before the link can report any event. */
  link!: Link;
  /** Set by the `ClusterMap`, from the member list. */
  zone = '';
  #status: LinkStatus = { kind: 'dialing' };
  /** The last handshake as a node of this cluster. */
  #welcome: Welcome | undefined;
  #quarantined = false;

  constructor(
    readonly endpoint: string,
    /** The member that is expected here. Undefined if the user named the endpoint. */
    readonly memberId?: string,
  ) {}

  /** Undefined until the first handshake. */
  get nodeId(): string | undefined {
    return this.#welcome?.nodeId;
  }

  get name(): string {
    return this.nodeId ?? this.endpoint;
  }

  /** Whether the endpoint is the node's own address, as opposed to a load balancer, for example. */
  get isDirect(): boolean {
    return this.#welcome !== undefined && this.isAddressOf(this.#welcome);
  }

  /** Whether the link has completed its handshake, and may be used for requests. */
  get open(): boolean {
    return this.#status === OPEN;
  }

  get isUnreachable(): boolean {
    return this.#status.kind === 'unreachable';
  }

  get failure(): LinkFailure | undefined {
    return 'failure' in this.#status ? this.#status.failure : undefined;
  }

  get foreignWelcome(): Welcome | undefined {
    return this.#status.kind === 'foreign' ? this.#status.welcome : undefined;
  }

  /** Whether the node is foreign, and its handshake did not say which cluster it belongs to. */
  get isUnidentified(): boolean {
    return this.#status.kind === 'foreign' && !this.#status.welcome.clusterIdentity;
  }

  get quarantined(): boolean {
    return this.#quarantined;
  }

  /** Whether the endpoint is the own address of the node that sent `welcome`. */
  isAddressOf({ nodeId, members }: Welcome): boolean {
    const sender = members.find(({ id }) => id === nodeId);
    return this.memberId === nodeId || sender?.address === this.endpoint;
  }

  onOpened(welcome: Welcome, roundTripMs: number): void {
    this.#status = OPEN;
    this.#welcome = welcome;
    this.#quarantined = welcome.quarantined;
    this.roundTrips.restart(roundTripMs);
    this.health.onOpened();
  }

  onClosed(failure: LinkFailure): void {
    this.#status = { kind: this.open ? 'broken' : 'unreachable', failure };
  }

  onForeign(welcome: Welcome, code: ErrorCode, reason: string): void {
    const failure = { code, message: `${this.endpoint} ${reason}` };
    this.#status = { kind: 'foreign', failure, welcome };
  }

  onDropped(): void {
    this.#status = { kind: 'dropped' };
  }

  onPong(pong: NodePong, sentAtMs: number, roundTripMs: number): void {
    this.#quarantined = pong.quarantined;
    this.roundTrips.add(roundTripMs);
    this.health.onPong(sentAtMs);
  }

  onQuarantined(): void {
    this.#quarantined = true;
  }
}

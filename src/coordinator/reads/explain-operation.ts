import type { KeyHash } from '../../core/cluster/key-groups.js';
import { NO_BYTES } from '../../core/bytes.js';
import type { ReadResponse, ReadCall, ReplicaCopy } from '../../io/messages/peer.js';
import { InFlightRequest, type InFlight } from '../in-flight.js';
import type { Route } from '../peers/routes.js';

const TIMED_OUT_RESPONSE: ReadResponse = {
  kind: 'failed',
  code: 'TIMED_OUT',
  message: 'no answer in time',
};

/**
 * Reads a key from every replica and reports each copy separately, for debugging. Unlike a normal
 * read, it repairs nothing.
 */
export class ExplainOperation extends InFlightRequest implements ReadCall {
  /** Tells replicas to wait only briefly if a transaction has locked the key. */
  readonly isBelowMajority = true;
  readonly traceparent = NO_BYTES;
  readonly placementVersion: number;
  /** Resolves once every replica has responded, or at the deadline. It never rejects. */
  readonly copies: Promise<readonly ReplicaCopy[]>;
  /** The response of each replica, by slot. Undefined while the call is pending. */
  readonly #responses: (ReadResponse | undefined)[];
  #resolve: (copies: readonly ReplicaCopy[]) => void = () => {};

  constructor(
    private readonly inFlight: InFlight,
    readonly key: Uint8Array,
    readonly keyHash: KeyHash,
    private readonly route: Route,
    readonly deadlineMs: number,
    private readonly startedMs: number,
  ) {
    super();
    this.placementVersion = route.placementVersion;
    this.copies = new Promise((resolve) => {
      this.#resolve = resolve;
    });
    // A replica that cannot be called gets the reason as its response.
    this.#responses = route.peers.map((peer) => peer.unavailableReason(startedMs));
  }

  get bytes(): number {
    return this.key.length;
  }

  start(): void {
    this.inFlight.add(this);
    for (const [slot, peer] of this.route.peers.entries()) {
      if (this.#responses[slot] !== undefined) continue;
      // `peer` tracks the node's health and response times, and `peer.peer` makes the call.
      peer.recordCallSent(peer.reads, this.startedMs, this.bytes);
      peer.peer.read(this, slot, 'record');
    }
    this.#finishIfComplete();
  }

  /** Called by the replica in `slot` with its response to the read. */
  onRead(slot: number, response: ReadResponse): void {
    const peer = this.route.peers[slot];
    peer?.recordResponse(peer.reads, response, this.bytes, this.startedMs);
    this.#responses[slot] = response;
    this.#finishIfComplete();
  }

  expire(): void {
    for (const slot of this.#responses.keys()) this.#responses[slot] ??= TIMED_OUT_RESPONSE;
    this.#finishIfComplete();
  }

  cancel(): void {
    this.expire();
  }

  #finishIfComplete(): void {
    if (!this.isInFlight || this.#responses.includes(undefined)) return;
    this.inFlight.remove(this);
    this.#resolve(
      this.route.peers.map(({ nodeId }, slot) => ({
        node: nodeId,
        response: this.#responses[slot] ?? TIMED_OUT_RESPONSE,
      })),
    );
  }
}

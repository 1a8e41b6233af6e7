import { NO_BYTES } from '../core/bytes.js';
import type { ReadAnswer, ReadCall, ReplicaCopy } from '../io/messages/peer.js';
import { InFlightRequest, type InFlight } from './in-flight.js';
import type { Route } from './routes.js';

const LATE: ReadAnswer = { kind: 'failed', code: 'TIMED_OUT', message: 'no answer in time' };

/**
 * Reads a key from every replica and reports each copy separately, for debugging. Unlike a normal
 * read, it repairs nothing.
 */
export class Explanation extends InFlightRequest implements ReadCall {
  readonly traceparent = NO_BYTES;
  readonly placementVersion: number;
  /** Resolves once every replica has responded, or at the deadline. It never rejects. */
  readonly copies: Promise<readonly ReplicaCopy[]>;
  /**
   * The response of each replica, by its index (slot) in `route.peers`. Undefined while pending.
   */
  readonly #answers: (ReadAnswer | undefined)[];
  #resolve: (copies: readonly ReplicaCopy[]) => void = () => {};

  constructor(
    private readonly inFlight: InFlight,
    readonly key: Uint8Array,
    readonly keyHash: number,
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
    this.#answers = route.peers.map((peer) => peer.obstacle(startedMs));
  }

  get bytes(): number {
    return this.key.length;
  }

  start(): void {
    this.inFlight.add(this);
    for (const [slot, peer] of this.route.peers.entries()) {
      if (this.#answers[slot] !== undefined) continue;
      peer.sent(peer.reads, this.startedMs, this.bytes);
      peer.peer.read(this, slot, 'record');
    }
    this.#finishIfComplete();
  }

  onRead(slot: number, answer: ReadAnswer): void {
    const peer = this.route.peers[slot];
    peer?.answered(peer.reads, answer, this.bytes, this.startedMs);
    this.#answers[slot] = answer;
    this.#finishIfComplete();
  }

  expire(): void {
    for (const slot of this.#answers.keys()) this.#answers[slot] ??= LATE;
    this.#finishIfComplete();
  }

  cancel(): void {
    this.expire();
  }

  #finishIfComplete(): void {
    if (!this.isInFlight || this.#answers.includes(undefined)) return;
    this.inFlight.remove(this);
    this.#resolve(
      this.route.peers.map(({ nodeId }, slot) => ({
        node: nodeId,
        answer: this.#answers[slot] ?? LATE,
      })),
    );
  }
}

import type { ErrorCode, Outcome } from '../core/errors.js';
import type { Receipt } from '../core/quorums/receipt.js';
import { describeMiss, failure, type SlotAnswer } from './answers.js';
import type { Context } from './context.js';
import { InFlightRequest } from './in-flight.js';
import { discardEarlierIncarnations } from './incarnations.js';
import type { PeerState } from './peer-state.js';
import type { Operation } from './request.js';
import type { Target } from './validation.js';

/**
 * What reads and writes without Paxos share. The object is itself the call that every replica gets,
 * and each replica answers for its own slot. So a request needs no closure for each replica.
 */
export abstract class PlainOperation extends InFlightRequest {
  override readonly operation: Operation;
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly placementVersion: number;
  protected readonly peers: readonly PeerState[];
  /** The last answer of each slot. */
  protected readonly answers: SlotAnswer[] = [];
  readonly #incarnationsVersion: number;

  constructor(
    protected readonly context: Context,
    protected readonly target: Target,
    protected readonly startedMs: number,
  ) {
    super();
    const { operation, route } = target;
    this.operation = operation;
    this.key = operation.key;
    this.keyHash = target.keyHash;
    this.deadlineMs = operation.deadlineMs;
    this.traceparent = operation.options.traceparent;
    this.placementVersion = route.placementVersion;
    this.peers = route.peers;
    this.#incarnationsVersion = context.incarnations.version;
  }

  protected abstract receipt(): Receipt;

  expire(): void {
    this.fail('TIMED_OUT');
  }

  /** No answer may count after the deadline: maintenance/record-repair.ts relies on that. */
  protected get isLate(): boolean {
    return this.context.clock.monotonicMs() >= this.deadlineMs;
  }

  /** Must run before every verdict: see {@link discardEarlierIncarnations}. */
  protected discardLost(
    tally: { discard(slot: number): void },
    isCounted?: (answer: SlotAnswer) => boolean,
  ): void {
    const { context, peers, answers } = this;
    const since = this.#incarnationsVersion;
    discardEarlierIncarnations(context.incarnations, since, peers, answers, tally, isCounted);
  }

  /** Answers that the level was missed, and why. */
  protected fail(code: ErrorCode, outcome: Outcome = 'none'): void {
    if (this.isInFlight) this.context.inFlight.remove(this);
    const receipt = this.receipt();
    const { operation, answers, target } = this;
    const message = describeMiss(operation.options, receipt, answers, target.counted);
    operation.onAnswer(failure(code, outcome, message, receipt));
  }
}

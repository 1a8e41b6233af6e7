import type { KeyHash } from '../core/cluster/key-groups.js';
import type { ErrorCode, Outcome } from '../core/errors.js';
import type { Receipt } from '../core/quorums/receipt.js';
import { describeUnmetLevel, buildFailureResponse, type SlotResponse } from './responses.js';
import type { CoordinatorContext } from './context.js';
import { InFlightRequest } from './in-flight.js';
import { discardEarlierIncarnations } from './peers/incarnations.js';
import type { PeerState } from './peers/peer-state.js';
import type { Operation } from './request.js';
import type { RequestTarget } from './validation.js';

/**
 * The base class of the coordinator's plain reads and writes, which use no Paxos round. The
 * operation is itself the call object that is passed to every replica, and each response comes back
 * with the replica's slot. A request therefore needs no closure per replica.
 */
export abstract class PlainOperation extends InFlightRequest {
  override readonly operation: Operation;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly placementVersion: number;
  protected readonly peers: readonly PeerState[];
  /** The latest response of each replica, by slot. */
  protected readonly responses: SlotResponse[] = [];
  /** The value of `context.incarnations.version` when the operation began. */
  readonly #incarnationsVersion: number;

  constructor(
    protected readonly context: CoordinatorContext,
    protected readonly target: RequestTarget,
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

  /** Builds the per-replica report that is returned to the client. */
  protected abstract buildReceipt(): Receipt;

  expire(): void {
    this.fail('TIMED_OUT');
  }

  /**
   * Subclasses must not count a response once this is true, because the repair of corrupt records
   * relies on that. A replica whose record is corrupt may have lost a write that it acknowledged.
   * It waits for the deadlines of the calls that it has served, and then assumes that no request
   * can still count those acknowledgements.
   */
  protected get isPastDeadline(): boolean {
    return this.context.clock.monotonicMs() >= this.deadlineMs;
  }

  /**
   * Discards the responses of replicas that have lost data since the operation began. Call it
   * before every check for a quorum. `isCounted` selects the responses that `tally` may have
   * counted (default: the successful ones).
   */
  protected discardInvalidatedResponses(
    tally: { discard(slot: number): void },
    isCounted?: (response: SlotResponse) => boolean,
  ): void {
    const { context, peers, responses } = this;
    const since = this.#incarnationsVersion;
    discardEarlierIncarnations(context.incarnations, since, peers, responses, tally, isCounted);
  }

  /**
   * Responds with an error that explains why the consistency level was not met. An `outcome` of
   * `none` tells the client that the request had no effect.
   */
  protected fail(code: ErrorCode, outcome: Outcome = 'none'): void {
    if (this.isInFlight) this.context.inFlight.remove(this);
    const receipt = this.buildReceipt();
    const { operation, responses, target } = this;
    const message = describeUnmetLevel(operation.options, receipt, responses, target.counted);
    operation.onResponse(buildFailureResponse(code, outcome, message, receipt));
  }
}

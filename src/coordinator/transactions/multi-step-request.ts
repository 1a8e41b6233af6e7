import { KvError, type ErrorCode, type Outcome } from '../../core/errors.js';
import { LONG_SILENCE_MS } from '../../core/load/tuning.js';
import type { TransactionItem } from '../../core/transactions/transaction.js';
import type { NodeResponse } from '../../io/messages/link.js';
import { buildFailureResponse } from '../responses.js';
import type { CoordinatorContext, RequestScope } from '../context.js';
import { InFlightRequest } from '../in-flight.js';
import type { Operation } from '../request.js';

/**
 * A client request that takes several reads and Paxos rounds, such as a transaction commit. It
 * responds exactly once: when its work finishes, its deadline passes, or its caller cancels it. The
 * work may continue after that.
 */
export class MultiStepRequest extends InFlightRequest implements RequestScope {
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly bytes: number;
  /**
   * Whether a failure is reported as having had no effect (`none`) or possibly some (`unknown`).
   * After `none` is reported, the work must have no effect.
   */
  outcome: Outcome = 'none';
  /**
   * The time at which the request's Paxos rounds are canceled. It is Infinity until `cancel` is
   * called.
   */
  abandonAtMs = Infinity;
  /** For a commit that has begun to run, its items. running-commits.ts lists their keys. */
  committing: readonly TransactionItem[] | undefined;
  /** Called just before the request responds. */
  onEnd: (() => void) | undefined;
  /**
   * Lets the next queued commit on the same keys begin. If this commit is still writing then, the
   * two may abort each other.
   */
  releaseKeys: (() => void) | undefined;

  constructor(
    private readonly context: Pick<CoordinatorContext, 'inFlight' | 'clock'>,
    override readonly operation: Operation,
  ) {
    super();
    this.deadlineMs = operation.deadlineMs;
    this.traceparent = operation.options.traceparent;
    this.bytes = operation.key.length + operation.record.length;
  }

  /** False, because this request hedges nothing itself, and so needs no periodic `onTick`. */
  override get needsTicks(): boolean {
    return false;
  }

  async run(work: (request: this) => Promise<NodeResponse>): Promise<void> {
    this.context.inFlight.add(this);
    try {
      this.#respond(await work(this));
    } catch (error) {
      const { code, message } = asKvError(error);
      this.#fail(code, message);
    }
  }

  expire(): void {
    this.#fail('TIMED_OUT', 'the replicas of a key or of a transaction did not answer in time');
  }

  /**
   * Responds with CANCELLED. The work continues for a while, so that it usually leaves no keys
   * locked. It does not continue until the deadline, because if its calls were lost, its rounds
   * would block all other requests for their keys.
   */
  cancel(): void {
    this.abandonAtMs = this.context.clock.monotonicMs() + LONG_SILENCE_MS;
    this.#fail('CANCELLED', 'the caller canceled the request');
  }

  #fail(code: ErrorCode, message: string): void {
    this.#respond(buildFailureResponse(code, this.outcome, message));
  }

  #respond(response: NodeResponse): void {
    if (!this.isInFlight) return;
    this.context.inFlight.remove(this);
    this.onEnd?.();
    this.operation.onResponse(response);
  }
}

/**
 * Returns a KvError unchanged. Rethrows any other error, because that is a bug and not a failed
 * request.
 */
export function asKvError(error: unknown): KvError {
  if (error instanceof KvError) return error;
  throw error;
}

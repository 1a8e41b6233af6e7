import { KvError, type ErrorCode, type Outcome } from '../../core/errors.js';
import type { NodeAnswer } from '../../io/link.js';
import { failure } from '../answers.js';
import type { Scope } from '../context.js';
import { UnderWay, type InFlight } from '../in-flight.js';
import type { Operation } from '../request.js';

/** A request of several reads and rounds. It is answered once: by its work, deadline or caller. */
export class StepwiseRequest extends UnderWay implements Scope {
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly bytes: number;
  /** What a failure says from now on. After an answer of `none`, the work must have no effect. */
  outcome: Outcome = 'none';

  constructor(
    private readonly inFlight: InFlight,
    readonly operation: Operation,
  ) {
    super();
    this.deadlineMs = operation.deadlineMs;
    this.traceparent = operation.options.traceparent;
    this.bytes = operation.key.length + operation.record.length;
  }

  override get needsTicks(): boolean {
    return false;
  }

  async run(work: (request: this) => Promise<NodeAnswer>): Promise<void> {
    this.inFlight.add(this);
    try {
      this.#answer(await work(this));
    } catch (error) {
      const { code, message } = asKvError(error);
      this.#fail(code, message);
    }
  }

  expire(): void {
    this.#fail('TIMED_OUT', 'the replicas of a key or of a transaction did not answer in time');
  }

  cancel(): void {
    this.#fail('CANCELLED', 'the caller cancelled it');
  }

  serves(operation: object): boolean {
    return operation === this.operation;
  }

  #fail(code: ErrorCode, message: string): void {
    this.#answer(failure(code, this.outcome, message));
  }

  #answer(answer: NodeAnswer): void {
    if (!this.isUnderWay) return;
    this.inFlight.remove(this);
    this.operation.onAnswer(answer);
  }
}

/** Throws anything else: that would be a defect, and not the failure of a request. */
export function asKvError(error: unknown): KvError {
  if (error instanceof KvError) return error;
  throw error;
}

import type { CoordinatorContext } from '../../context.js';
import { InFlightRequest } from '../../in-flight.js';

/**
 * Batches background tasks: the first task starts a delay, at the end of which all queued tasks
 * start together. Commits use it to delete their decision records.
 *
 * It registers as a request in flight, whose deadline is the end of the delay, so that a stopping
 * node waits for it.
 */
export class DelayedBatch extends InFlightRequest {
  /** The batch adds nothing to the coordinator's count of bytes in flight. */
  readonly bytes = 0;
  deadlineMs = 0;
  readonly #tasks: (() => void)[] = [];

  constructor(
    private readonly context: CoordinatorContext,
    private readonly delayMs: number,
  ) {
    super();
  }

  add(start: () => void): void {
    this.#tasks.push(start);
    if (this.isInFlight) return;
    this.deadlineMs = this.context.clock.monotonicMs() + this.delayMs;
    this.context.inFlight.add(this);
  }

  /** Starts all queued tasks. It is called when the delay is over. */
  expire(): void {
    for (const start of this.#tasks.splice(0)) start();
    this.context.inFlight.remove(this);
  }

  /** Canceling only cuts the delay short. The tasks still run. */
  cancel(): void {
    this.expire();
  }
}

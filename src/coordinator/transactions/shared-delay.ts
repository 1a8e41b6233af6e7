import type { Context } from '../context.js';
import { InFlightRequest } from '../in-flight.js';

/** Holds back work, and then starts all of it at once. It is in flight, so a stopping node waits for it. */
export class SharedDelay extends InFlightRequest {
  readonly bytes = 0;
  deadlineMs = 0;
  readonly #waiting: (() => void)[] = [];

  constructor(
    private readonly context: Context,
    private readonly delayMs: number,
  ) {
    super();
  }

  add(start: () => void): void {
    this.#waiting.push(start);
    if (this.isInFlight) return;
    this.deadlineMs = this.context.clock.monotonicMs() + this.delayMs;
    this.context.inFlight.add(this);
  }

  expire(): void {
    for (const start of this.#waiting.splice(0)) start();
    this.context.inFlight.remove(this);
  }

  cancel(): void {
    this.expire();
  }
}

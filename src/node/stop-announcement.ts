import type { Clock } from '../io/ports/clock.js';
import type { StopIntent } from '../wire/messages/reports.js';

/** An intent expires so that a caller that died, or never stopped the node, blocks nobody for long. */
export const STOP_INTENT_TTL_MS = 30_000;

/**
 * Holds the intent that `kvctl cluster prepare-stop` announced for this node. The node only reports
 * it in its status, where callers for other nodes read it.
 */
export class StopAnnouncement {
  #intent: StopIntent = 'none';
  #expiresAtMs = 0;

  constructor(private readonly clock: Pick<Clock, 'monotonicMs'>) {}

  get intent(): StopIntent {
    return this.clock.monotonicMs() < this.#expiresAtMs ? this.#intent : 'none';
  }

  /** Sets or renews the intent, and returns the previous one. */
  replace(intent: StopIntent): StopIntent {
    const previous = this.intent;
    this.#intent = intent;
    this.#expiresAtMs = this.clock.monotonicMs() + STOP_INTENT_TTL_MS;
    return previous;
  }
}

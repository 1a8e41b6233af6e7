import type { Clock } from '../io/ports/clock.js';
import type { StopIntent } from '../wire/messages/reports.js';

/**
 * Announcements expire, so that a caller that crashed or never stopped the node does not block
 * others for long.
 */
export const STOP_INTENT_TTL_MS = 30_000;

/**
 * Stores the announcements with which `kvctl cluster prepare-stop` coordinates planned node stops:
 * whether this node is waiting to stop or is stopping (its "intent"), and which other members were
 * cleared to stop. The node does not act on them. It only reports them in its status, where other
 * `prepare-stop` callers read them.
 */
export class StopAnnouncement {
  #intent: StopIntent = 'none';
  #expiresAtMs = 0;
  /** For each member that was cleared to stop, when that clearance expires. */
  readonly #peerExpiries = new Map<string, number>();

  constructor(private readonly clock: Pick<Clock, 'monotonicMs'>) {}

  get intent(): StopIntent {
    return this.clock.monotonicMs() < this.#expiresAtMs ? this.#intent : 'none';
  }

  get stoppingPeers(): string[] {
    const nowMs = this.clock.monotonicMs();
    return [...this.#peerExpiries]
      .filter(([, expiresAtMs]) => nowMs < expiresAtMs)
      .map(([id]) => id);
  }

  /**
   * Records that another member was cleared to stop. Its peers must remember this, because its own
   * intent is lost once it has stopped.
   */
  recordStoppingPeer(peerId: string): void {
    this.#peerExpiries.set(peerId, this.clock.monotonicMs() + STOP_INTENT_TTL_MS);
  }

  /** Sets or renews the intent, and returns the previous one. */
  setIntent(intent: StopIntent): StopIntent {
    const previous = this.intent;
    this.#intent = intent;
    this.#expiresAtMs = this.clock.monotonicMs() + STOP_INTENT_TTL_MS;
    return previous;
  }
}

import type { Clock } from '../../io/ports/clock.js';

/** Delivery counts as stalled if the number of pending hints has not fallen for this long. */
const STALL_TIMEOUT_MS = 2_000;
/** After this long, anti-entropy starts anyway, because new hints may keep arriving. */
const MAX_CATCH_UP_MS = 30_000;

interface DeliveryProgress {
  /** The number of pending hints at the last check. */
  pendingHints: number;
  /** When the number of hints was last seen to fall. */
  lastProgressAtMs: number;
  readonly startedAtMs: number;
}

/**
 * Tracks whether hinted handoff is still bringing a reconnected node up to date. A hint is a note
 * that the node missed a write. Anti-entropy skips the node while its hints are delivered, because
 * running both would copy the same keys twice.
 */
export class HintCatchUpTracker {
  readonly #deliveries = new Map<string, DeliveryProgress>();

  constructor(
    private readonly clock: Clock,
    private readonly countPendingHints: (nodeId: string) => number,
  ) {}

  /** Restarts the tracking of a node that has reconnected, since hint delivery starts again. */
  onConnected(nodeId: string): void {
    this.#deliveries.delete(nodeId);
  }

  /**
   * Whether the node has pending hints, and their delivery has neither stalled nor run too long.
   */
  isCatchingUp(nodeId: string): boolean {
    const pendingHints = this.countPendingHints(nodeId);
    const nowMs = this.clock.monotonicMs();
    if (pendingHints === 0) {
      this.#deliveries.delete(nodeId);
      return false;
    }
    let delivery = this.#deliveries.get(nodeId);
    if (delivery === undefined) {
      delivery = { pendingHints, lastProgressAtMs: nowMs, startedAtMs: nowMs };
      this.#deliveries.set(nodeId, delivery);
    }
    if (pendingHints < delivery.pendingHints) delivery.lastProgressAtMs = nowMs;
    delivery.pendingHints = pendingHints;
    return (
      nowMs - delivery.lastProgressAtMs < STALL_TIMEOUT_MS &&
      nowMs - delivery.startedAtMs < MAX_CATCH_UP_MS
    );
  }
}

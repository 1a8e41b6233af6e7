import type { Clock } from '../../io/ports/clock.js';

/** Delivery counts as stalled if the number of pending hints has not fallen for this long. */
const PROGRESS_MS = 2_000;
/** After this long, anti-entropy starts anyway, because new hints may keep arriving. */
const LIMIT_MS = 30_000;

interface Flow {
  /** The number of pending hints at the last check. */
  hinted: number;
  /** When the number of hints was last seen to fall. */
  progressMs: number;
  readonly sinceMs: number;
}

/**
 * Tracks whether hinted handoff is still bringing a reconnected node up to date. Anti-entropy skips
 * that node in the meantime, because running both would copy the same keys twice.
 */
export class CatchUp {
  readonly #flows = new Map<string, Flow>();

  /** `hintedTo` returns the number of pending hints for a node. */
  constructor(
    private readonly clock: Clock,
    private readonly hintedTo: (nodeId: string) => number,
  ) {}

  /** Restarts the tracking of a node that has reconnected, since hint delivery starts again. */
  connected(nodeId: string): void {
    this.#flows.delete(nodeId);
  }

  /**
   * Whether the node has pending hints, and their delivery has neither stalled nor run too long.
   */
  isUnderWay(nodeId: string): boolean {
    const hinted = this.hintedTo(nodeId);
    const nowMs = this.clock.monotonicMs();
    if (hinted === 0) {
      this.#flows.delete(nodeId);
      return false;
    }
    let flow = this.#flows.get(nodeId);
    if (flow === undefined) {
      flow = { hinted, progressMs: nowMs, sinceMs: nowMs };
      this.#flows.set(nodeId, flow);
    }
    if (hinted < flow.hinted) flow.progressMs = nowMs;
    flow.hinted = hinted;
    return nowMs - flow.progressMs < PROGRESS_MS && nowMs - flow.sinceMs < LIMIT_MS;
  }
}

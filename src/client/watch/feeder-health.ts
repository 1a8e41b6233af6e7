import { nodeHashOf, type Cursor } from '../../core/watch/resume-token.js';
import type { Connection } from '../connection.js';
import type { NodeState } from '../routing/node-state.js';

/** With the time to notice the lag, watches leave a silent node within a second. */
const PATIENCE_MS = 500;

/**
 * Decides when watches leave a feeder that lags. Lag alone is not enough: the node that serves
 * thousands of watches is slower than its idle peers, and so would be the next one.
 */
export class FeederHealth {
  /** When the node was first found to lag after its last page; Infinity if it was not. */
  #laggingSinceMs = Infinity;
  #notedLagAtMs = -Infinity;

  constructor(
    private readonly connection: Connection,
    private readonly feeder: NodeState,
  ) {}

  notePage(): void {
    this.#laggingSinceMs = Infinity;
  }

  /** Notes that the node lags. Returns whether it has also sent no page for too long. */
  noteLag(): boolean {
    const nowMs = this.connection.nowMs();
    // A lasting lag is noted at every heartbeat. After a gap, this is a new one, or this process was blocked.
    const isContinued = nowMs - this.#notedLagAtMs < PATIENCE_MS;
    this.#laggingSinceMs = isContinued ? Math.min(this.#laggingSinceMs, nowMs) : nowMs;
    this.#notedLagAtMs = nowMs;
    return nowMs - this.#laggingSinceMs >= PATIENCE_MS;
  }

  /** Whether a healthy node could continue from this cursor. If not, leaving means a reset. */
  hasSuccessor({ positions }: Cursor): boolean {
    const nowMs = this.connection.nowMs();
    return this.connection.map.nodes.some(
      (node) =>
        node !== this.feeder &&
        node.open &&
        !node.isAvoided(nowMs) &&
        (positions.size === 0 || positions.has(nodeHashOf(node.name))),
    );
  }
}

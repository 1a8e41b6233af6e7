// Decides when a connection's watches fail over from their feeder.

import { hashNodeId, type WatchCursor } from '../../../core/watch/resume-token.js';
import type { Connection } from '../../connection/connection.js';
import type { NodeState } from '../../connection/nodes/node-state.js';

/**
 * How long a feeder may lag without sending a page. Including the time to detect the lag, watches
 * leave a frozen node within a second.
 */
const MAX_LAG_MS = 500;

/**
 * Tracks the health of one feeder. Lag alone does not justify a failover: a node that serves
 * thousands of watches is slower than its idle peers, and the next feeder would be too. The node
 * must also have stopped sending pages.
 */
export class FeederHealth {
  /**
   * When the node was first found to lag after its last page, or Infinity if it has not lagged
   * since.
   */
  #laggingSinceMs = Infinity;
  #lastLagAtMs = -Infinity;

  constructor(
    private readonly connection: Connection,
    private readonly feeder: NodeState,
  ) {}

  recordPage(): void {
    this.#laggingSinceMs = Infinity;
  }

  /**
   * Records that the node is lagging. Returns true if it has now lagged for `MAX_LAG_MS` without
   * sending a page, so that its watches should fail over.
   */
  recordLag(): boolean {
    const nowMs = this.connection.nowMs();
    // While the node lags, this method is called at every heartbeat. After a longer gap between
    // calls, the timing starts again: either the node had recovered, or this process was blocked.
    const isContinued = nowMs - this.#lastLagAtMs < MAX_LAG_MS;
    this.#laggingSinceMs = isContinued ? Math.min(this.#laggingSinceMs, nowMs) : nowMs;
    this.#lastLagAtMs = nowMs;
    return nowMs - this.#laggingSinceMs >= MAX_LAG_MS;
  }

  /**
   * Returns whether another healthy node could take over the watch with this cursor. If none can, a
   * failover would make the watch start from scratch. `positions` has an entry for each node that
   * can resume the watch, by the hash of the node's id. It is empty if the watch has not started,
   * and then any node will do.
   */
  hasSuccessor({ positions }: WatchCursor): boolean {
    const nowMs = this.connection.nowMs();
    return this.connection.map.nodes.some(
      (node) =>
        node !== this.feeder &&
        node.open &&
        !node.health.isLaggingOrFailing(nowMs) &&
        (positions.size === 0 || positions.has(hashNodeId(node.name))),
    );
  }
}

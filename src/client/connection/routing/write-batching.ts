import { SMALL_BYTES } from '../../../core/byte-budget.js';
import { FRAME_CUT_BYTES } from '../../../core/limits.js';
import type { Timers } from '../../../io/ports/timers.js';
import type { NodeState } from '../nodes/node-state.js';

/**
 * Helps the SDK route the writes that are made in one event loop turn to the same node.
 *
 * A message, a wakeup and a group commit cost about the same for one write as for many, and any
 * node can coordinate a write. The writes of one event loop turn therefore go to one node until its
 * message is full, and that node sends them to the replicas together. To balance the load, each
 * turn starts with the replica that has received the fewest bytes.
 */
export class WriteBatching {
  /** The number of the current event loop turn. Only turns with writes are counted. */
  #turn = 1;
  #isTurnEndScheduled = false;
  /** The node that was sent the most recent write. */
  #latest: NodeState | undefined;
  /** The total bytes sent to the busiest node so far. */
  #maxNodeBytes = 0;

  constructor(private readonly timers: Timers) {}

  /** Whether to prefer `node` to `other` if both are equally good. */
  prefers(node: NodeState, other: NodeState): boolean {
    return this.#rank(node) < this.#rank(other);
  }

  /**
   * Returns the node whose current batch a write of this size may join, even if that node is not a
   * replica of the key. A non-replica must send one extra copy, which is cheaper than an extra
   * message only for a small write.
   */
  findJoinableNode(bytes: number): NodeState | undefined {
    const node = this.#latest;
    // A negative rank means that the node's batch in this turn is not full yet.
    return bytes > 0 && bytes <= SMALL_BYTES && node && this.#rank(node) < 0 ? node : undefined;
  }

  /**
   * Records that a write of this size is sent to `node`, so that later writes in this turn follow
   * it.
   */
  add(node: NodeState, bytes: number): void {
    const { writes } = node;
    if (writes.turn !== this.#turn) {
      writes.turn = this.#turn;
      writes.turnBytes = 0;
      // Let the node's total trail the busiest node's by at most one full message
      // (`FRAME_CUT_BYTES`). Otherwise a node that was down would get all writes until it caught
      // up.
      writes.totalBytes = Math.max(writes.totalBytes, this.#maxNodeBytes - FRAME_CUT_BYTES);
    }
    this.#latest = node;
    writes.turnBytes += bytes;
    writes.totalBytes += bytes;
    this.#maxNodeBytes = Math.max(this.#maxNodeBytes, writes.totalBytes);
    if (this.#isTurnEndScheduled) return;
    this.#isTurnEndScheduled = true;
    this.timers.turn(this.#endTurn);
  }

  /**
   * Lower is better: -1 for a node whose batch in this turn is not full yet, and otherwise the
   * node's total bytes.
   */
  #rank({ writes }: NodeState): number {
    const hasOpenBatch = writes.turn === this.#turn && writes.turnBytes < FRAME_CUT_BYTES;
    return hasOpenBatch ? -1 : writes.totalBytes;
  }

  readonly #endTurn = (): void => {
    this.#isTurnEndScheduled = false;
    this.#turn++;
  };
}

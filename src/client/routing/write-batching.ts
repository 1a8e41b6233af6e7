import { SMALL_BYTES } from '../../core/byte-budget.js';
import { FRAME_CUT_BYTES } from '../../core/limits.js';
import type { Timers } from '../../io/ports/timers.js';
import type { NodeState } from './node-state.js';

/**
 * Chooses the node for writes that are made in the same turn of the event loop.
 *
 * A message, a wakeup and a group commit cost about the same for one write as for many, and any node
 * may coordinate a write. So the writes of a turn go to one node, up to a full message, and from
 * there together to the replicas. A turn starts with the replica that has had the fewest bytes.
 */
export class WriteBatching {
  #turn = 1;
  #ending = false;
  #latest: NodeState | undefined;
  /** The bytes that the busiest node has had so far. */
  #mostBytes = 0;

  constructor(private readonly timers: Timers) {}

  /** Whether to prefer `node` to `other` if both are equally good. */
  prefers(node: NodeState, other: NodeState): boolean {
    return this.#rank(node) < this.#rank(other);
  }

  /**
   * The node whose message a write of this size may join, even if it is no replica of the key. Such
   * a node must send one more copy, which is cheaper than more messages only for a small write.
   */
  joinable(bytes: number): NodeState | undefined {
    const node = this.#latest;
    return bytes > 0 && bytes <= SMALL_BYTES && node && this.#rank(node) < 0 ? node : undefined;
  }

  /** Notes that a write of this size is sent to `node`, so that others of this turn follow it. */
  add(node: NodeState, bytes: number): void {
    if (node.batchedTurn !== this.#turn) {
      node.batchedTurn = this.#turn;
      node.turnBytes = 0;
      // A node that was away must not get all the writes until it has caught up.
      node.batchedBytes = Math.max(node.batchedBytes, this.#mostBytes - FRAME_CUT_BYTES);
    }
    this.#latest = node;
    node.turnBytes += bytes;
    node.batchedBytes += bytes;
    this.#mostBytes = Math.max(this.#mostBytes, node.batchedBytes);
    if (this.#ending) return;
    this.#ending = true;
    this.timers.turn(this.#end);
  }

  /** Nodes that already get writes of this turn come first, as long as their message has room. */
  #rank(node: NodeState): number {
    const hasRoom = node.batchedTurn === this.#turn && node.turnBytes < FRAME_CUT_BYTES;
    return hasRoom ? -1 : node.batchedBytes;
  }

  readonly #end = (): void => {
    this.#ending = false;
    this.#turn++;
  };
}

// Tracks completed anti-entropy comparisons on behalf of watches. A watch reads the change buffer
// (the list of recently changed keys) of one replica, which may have missed writes. Comparisons
// prove up to what time the watch has seen every write, and where it can resume on another replica.

import type { ReplicaGroup } from '../cluster/replica-groups.js';
import { majority } from '../quorums/consistency.js';
import type { BufferPosition } from './resume-token.js';

/**
 * The number of comparisons kept for each other replica. A watch that is behind needs older
 * comparisons than the latest.
 */
const MAX_COMPARISONS_PER_PEER = 64;

/**
 * An anti-entropy pass with a peer that covered all shared partitions and left no difference.
 *
 * It proves that this replica has every write that the peer had at `startedAtMs`. A watch that has
 * read this replica's buffer up to `ownPosition` has therefore seen those writes, and can resume on
 * the peer at `peerPosition`.
 */
export interface Comparison {
  /** On the monotonic clock. */
  readonly startedAtMs: number;
  /** Undefined if the other node keeps no change buffer. */
  readonly peerPosition: BufferPosition | undefined;
  readonly ownPosition: number;
}

/**
 * The comparisons of one epoch (an uninterrupted period) of the change buffer. In all methods,
 * `watchPosition` is the position up to which a watch has read this replica's buffer.
 */
export class ComparisonHistory {
  readonly #byNode = new Map<string, Comparison[]>();

  add(nodeId: string, comparison: Comparison): void {
    this.#byNode.set(
      nodeId,
      [...(this.#byNode.get(nodeId) ?? []), comparison].slice(-MAX_COMPARISONS_PER_PEER),
    );
  }

  /**
   * Called when the member list changes, because earlier comparisons may not cover the partitions
   * that the nodes now share.
   */
  clear(): void {
    this.#byNode.clear();
  }

  /** Returns the position in the given node's buffer from which it can resume the watch. */
  findResumePosition(nodeId: string, watchPosition: number): BufferPosition | undefined {
    return this.#findLatest(nodeId, watchPosition)?.peerPosition;
  }

  /**
   * Computes the watch's resolved timestamp: the time before which the watch has seen every write
   * that reached a majority, or a newer write to the same key.
   *
   * Such a write may have missed this replica. But with N replicas and a majority of M, it has
   * reached this replica or one of any N - M peers. So the watch is complete up to the time since
   * which N - M peers have been compared. For example, five replicas need two peers. If the peers
   * were last compared at 40, 30, 20 and 10, the result is 30. It is -Infinity if too few peers
   * were compared.
   *
   * Each of `groups` is a set of partitions that have the same peers (`others`). The result is the
   * earliest time of any group. `caughtUpAtMs` is a time at which the watch had read the entire
   * buffer.
   */
  resolvedMs(groups: readonly ReplicaGroup[], watchPosition: number, caughtUpAtMs: number): number {
    let resolvedMs = Infinity;
    for (const { others } of groups) {
      // N - M, where N includes this replica.
      const needed = others.length + 1 - majority(others.length + 1);
      const times = others.map(
        (id) => this.#findLatest(id, watchPosition)?.startedAtMs ?? -Infinity,
      );
      times.sort((a, b) => b - a);
      // With one or two replicas, no peer is needed, because this replica is in every majority.
      resolvedMs = Math.min(resolvedMs, times[needed - 1] ?? Math.max(caughtUpAtMs, ...times));
    }
    return resolvedMs;
  }

  /** Returns the latest comparison with the node whose `ownPosition` the watch has reached. */
  #findLatest(nodeId: string, watchPosition: number): Comparison | undefined {
    return this.#byNode.get(nodeId)?.findLast(({ ownPosition }) => ownPosition <= watchPosition);
  }
}

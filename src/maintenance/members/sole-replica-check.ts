import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import { StoreError } from '../../io/ports/store.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import type { BlockedReason } from '../loop.js';

export const TREES_NOT_READY: BlockedReason = { blocked: 'it is building its hash trees' };

/**
 * Verifies this node's data before a membership change makes it the only replica of a partition.
 * Hash trees do not reveal records that the disk has damaged or lost since they were stored, so the
 * node reads all of them while the other replicas can still repair them.
 */
export class SoleReplicaCheck {
  /**
   * The verified partitions, by the caller's abort signal. The caller uses a new signal whenever
   * the member list or serving state changes, so the check then starts over.
   */
  readonly #checked = new WeakMap<AbortSignal, Set<number>>();

  constructor(private readonly replica: LocalReplica) {}

  /**
   * Reads the partitions of which this node will be the only replica. The record repair task fixes
   * any damage that this finds. Returns why the change must wait, or undefined if it may proceed.
   */
  async check(layout: Layout, signal: AbortSignal): Promise<BlockedReason | undefined> {
    const { memberList, sweeper, nodeId } = this.replica;
    const checked = this.#checked.get(signal) ?? new Set();
    this.#checked.set(signal, checked);
    // 'held' means that this node has the partition's data, and serves it.
    const unchecked = memberList.partitions(
      (state, candidate) =>
        state === 'held' && !checked.has(candidate) && willBeSoleReplica(layout, candidate, nodeId),
    );
    try {
      for (const partition of unchecked) {
        // The sweep returns undefined if the hash trees are not ready. If any segments differ from
        // the disk, the trees are rebuilt from the disk.
        const swept = await sweeper.sweep(partition, { isThrottled: true, signal });
        if (swept === undefined) return TREES_NOT_READY;
        if (swept.differing > 0) {
          await sweeper.rebuild(signal);
          return TREES_NOT_READY;
        }
        checked.add(partition);
      }
      return undefined;
    } catch (error) {
      if (!(error instanceof StoreError)) throw error;
      return {
        blocked: `it would be the only replica, but cannot read its disk (${error.message}); abort the change`,
      };
    }
  }
}

/**
 * Whether the node will be the partition's only replica after the change, and another replica
 * exists now that was not declared dead.
 */
function willBeSoleReplica(layout: Layout, partition: number, nodeId: string): boolean {
  const planned = idsOf(layout.plannedReplicasOf(partition));
  return (
    planned.length === 1 &&
    planned[0] === nodeId &&
    layout.replicasOf(partition).some(({ id }) => id !== nodeId && layout.mustWaitFor(id))
  );
}

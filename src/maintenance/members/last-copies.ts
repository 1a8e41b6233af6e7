import type { Layout } from '../../core/members/layout.js';
import { idsOf } from '../../core/members/member-list.js';
import { StoreError } from '../../io/ports/store.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import type { Obstacle } from '../loop.js';

export const NO_TREES: Obstacle = { blocked: 'it is building its hash trees' };

/**
 * Hash trees do not show what a disk has damaged or lost since it was stored. So a replica that will
 * be the only one reads all its records before the switch, while others can still repair them.
 */
export class LastCopies {
  /** The partitions that are checked, by the signal of the step. */
  readonly #checked = new WeakMap<AbortSignal, Set<number>>();

  constructor(private readonly replica: LocalReplica) {}

  /**
   * Reads the partitions in which this replica will be alone. Record repair mends what is found.
   */
  async check(layout: Layout, signal: AbortSignal): Promise<Obstacle | undefined> {
    const { list, sweeper, nodeId } = this.replica;
    const checked = this.#checked.get(signal) ?? new Set();
    this.#checked.set(signal, checked);
    const open = list.partitions(
      (state, at) => state === 'held' && !checked.has(at) && willBeAlone(layout, at, nodeId),
    );
    try {
      for (const partition of open) {
        const swept = await sweeper.sweep(partition, { rests: true, signal });
        if (swept === undefined) return NO_TREES;
        if (swept.differing > 0) {
          await sweeper.rebuild(signal);
          return NO_TREES;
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

/** Whether the node will be the only replica, and has a living one beside it now. */
function willBeAlone(layout: Layout, partition: number, nodeId: string): boolean {
  const planned = idsOf(layout.plannedOf(partition));
  return (
    planned.length === 1 &&
    planned[0] === nodeId &&
    layout.replicasOf(partition).some(({ id }) => id !== nodeId && layout.awaits(id))
  );
}

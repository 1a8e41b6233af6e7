import { PARTITIONS } from '../core/cluster/placement.js';
import { formatRebuildAdvice } from '../core/rebuild-advice.js';
import { Loop } from './loop.js';
import type { PickDeps } from './maintenance-deps.js';

export interface ScrubOptions extends PickDeps<'replica' | 'timers' | 'random' | 'log'> {
  /** The pause between two partitions. */
  readonly everyMs: number;
}

/**
 * A background task that rereads all records, one partition at a time, and compares them with the
 * hash trees. This finds disk corruption while other replicas still have the lost data, and
 * rebuilds a tree that is wrong. With each partition, it also checks a share of the store's files,
 * whose own metadata no record checksum covers.
 *
 * It starts at a random partition, since a node that restarts often would otherwise never reach the
 * last one. It reads no records while the replica is being rebuilt, because the replica's key index
 * may lack entries meanwhile.
 */
export class Scrub extends Loop<ScrubOptions> {
  protected readonly name = 'the scrub';
  #nextPartition = Math.floor(this.options.random.fraction() * PARTITIONS);
  /** Which of the `PARTITIONS` shares of the store's files was checked last. */
  #fileShare = this.#nextPartition;

  protected pauseMs(): number {
    return this.options.everyMs;
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { replica, log } = this.options;
    const { sweeper, trees, servingState } = replica;
    // If loading the in-memory key index ran into unreadable data, try to load it again.
    if (sweeper.needsIndexReload) await sweeper.reloadIndex();
    this.#fileShare = (this.#fileShare + 1) % PARTITIONS;
    await replica.checkFiles(this.#fileShare, PARTITIONS);
    if (!trees.ready || servingState.state !== 'serving') return;
    const partition = this.#nextPartition;
    // Advance first, so that an unreadable partition does not block the others.
    this.#nextPartition = (partition + 1) % PARTITIONS;
    try {
      const sweepResult = await sweeper.sweep(partition, { isThrottled: true, signal });
      // The result is undefined if the trees are not ready. `differing` counts the segments whose
      // digest differs from the disk.
      if (sweepResult === undefined || sweepResult.differing === 0) return;
      const message = 'the hash trees differ from the disk and will be rebuilt';
      log.error({ event: 'trees.differ', partition, ...sweepResult }, message);
      await sweeper.rebuild(signal);
    } catch (error) {
      if (signal.aborted) return;
      log.warn(
        { event: 'disk.unreadable', err: error, partition },
        `a partition could not be checked against the disk; if this persists and the disk is healthy, and ${formatRebuildAdvice(replica.nodeId)}`,
      );
    }
  }
}

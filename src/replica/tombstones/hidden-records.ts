import { isHidden } from '../../core/records/horizon.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { readWallMs } from '../../core/records/version.js';
import type { Log } from '../../io/ports/log.js';
import { StoreError } from '../../io/ports/store.js';
import type { HorizonTable } from './horizon-table.js';
import type { Sweeper } from '../store/sweep.js';
import type { Trees } from '../merkle/trees.js';

export interface HiddenRecordsOptions {
  readonly table: HorizonTable;
  readonly trees: Trees;
  readonly sweeper: Sweeper;
  readonly log: Log;
}

/**
 * Removes the records that committed horizons hide. Nobody can see them any more, so this only
 * frees space. It is done in the background, in small steps. If a crash or a failing disk
 * interrupts it, it goes on later with all partitions whose counts show that records may be left.
 */
export class HiddenRecords {
  readonly #waiting = new Set<number>();
  /** Partitions for which a read error has been logged. */
  readonly #unreadable = new Set<number>();
  #work: Promise<void> | undefined;
  #stopping = false;
  #dropped = 0;

  constructor(private readonly options: HiddenRecordsOptions) {}

  /** How many records have been removed since the start. */
  get dropped(): number {
    return this.#dropped;
  }

  /** Removes soon what the committed horizon of the partition hides. */
  drop(partition: number): void {
    if (!this.#mayHide(partition)) return;
    this.#waiting.add(partition);
    this.#work ??= this.#dropWaiting();
  }

  /** Resolves when no hidden records are left, or the disk failed. */
  async dropAll(): Promise<void> {
    for (let partition = 0; partition < PARTITIONS; partition++) this.drop(partition);
    await this.#work;
  }

  /** Starts no further sweep. One in progress ends when the group commit stops. */
  stop(): void {
    this.#stopping = true;
  }

  /** The trees know the lowest horizon at which there is something to remove. */
  #mayHide(partition: number): boolean {
    const { table, trees } = this.options;
    const { committed } = table.of(partition);
    if (committed.length === 0 || !trees.ready || this.#stopping) return false;
    return trees.counts(partition).droppableFromMs <= readWallMs(committed, 0);
  }

  async #dropWaiting(): Promise<void> {
    const { table, sweeper, log } = this.options;
    // This loop also reaches partitions that are added while it runs.
    for (const partition of this.#waiting) {
      this.#waiting.delete(partition);
      if (!this.#mayHide(partition)) continue;
      const { committed } = table.of(partition);
      try {
        const swept = await sweeper.sweep(partition, {
          drop: (record) => isHidden(record, committed),
          trustsMemory: true,
        });
        this.#dropped += swept?.dropped ?? 0;
        this.#unreadable.delete(partition);
      } catch (error) {
        // If writing fails, it fails for all partitions. If reading fails, other partitions may
        // be readable.
        if (!(error instanceof StoreError)) this.#waiting.clear();
        if (this.#stopping) break;
        if (this.#unreadable.has(partition)) continue;
        if (error instanceof StoreError) this.#unreadable.add(partition);
        const message =
          'deleted records could not be removed from the disk yet; it will be tried again';
        log.warn({ event: 'task.failed', err: error, partition }, message);
      }
    }
    this.#work = undefined;
  }
}

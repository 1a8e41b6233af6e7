import {
  isTooSmall,
  keyIndexBytes,
  memoryForStore,
  type MemoryPlan,
} from '../../core/memory-plan.js';
import type { Log } from '../../io/ports/log.js';
import type { Store } from '../../io/ports/store.js';
import type { Trees } from '../merkle/trees.js';
import type { KeyIndex } from './key-index.js';

const MIB = 1024 * 1024;

/**
 * Divides one memory budget between LevelDB's tables and the key index. Each open table keeps its
 * block index and filter in memory, so the key index must shrink as the tables grow.
 *
 * The key index does not grow back until a restart. The next compaction or backup needs the tables'
 * memory again, and the allocator does not return it to the system meanwhile.
 */
export class TableShare {
  /** The most memory that the tables have used since the start. */
  peakBytes = 0;

  constructor(
    private readonly store: Pick<Store, 'tableMemory'>,
    private readonly plan: MemoryPlan,
    private readonly index: KeyIndex,
    private readonly trees: Trees,
    private readonly log: Log,
  ) {}

  /** Shrinks the index if the tables have grown. Warns once if they no longer fit. */
  update(): void {
    const bytes = this.store.tableMemory?.bytes ?? 0;
    if (bytes <= this.peakBytes) return;
    const hasWarned = isTooSmall(this.plan, this.peakBytes);
    this.peakBytes = bytes;
    this.index.shrink(keyIndexBytes(this.plan, bytes));
    if (hasWarned || !isTooSmall(this.plan, bytes)) return;
    // The trees count the records. After a crash, that count is unknown until they are ready.
    const { ready } = this.trees;
    const neededBytes = memoryForStore(ready ? this.trees.totals().records : 0, bytes);
    this.log.warn(
      { event: 'node.memory-small', tableMemoryBytes: bytes, neededBytes },
      `the memory budget of ${Math.round(this.plan.totalBytes / MIB)} MiB is too small for this store, whose block indexes and filters take ${Math.ceil(bytes / MIB)} MiB. The process and its buffers need nearly all the rest under load. The node serves, but may exceed its budget. Start it with --memory ${neededBytes / MIB}MiB${ready ? '' : ', or more if kvctl doctor says so'}, and give its container twice as much`,
    );
  }
}

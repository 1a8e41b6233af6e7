import { setTimeout as sleep } from 'node:timers/promises';
import { createMemoryStoreOpener } from '../../src/io/memory-store.js';
import { StoreError, type StoreBatch, type StoreOpener } from '../../src/io/ports/store.js';

/** A store in memory that can be made slow, hung or full. */
export class MemoryDisk {
  syncMs = 0;
  isFull = false;
  isHung = false;
  #contents = createMemoryStoreOpener();

  /** Loses all data. Call it while the node is stopped. */
  wipe(): void {
    this.#contents = createMemoryStoreOpener();
  }

  opener(): StoreOpener {
    const open: StoreOpener['open'] = async () => {
      const store = await this.#contents.open();
      const batch = store.batch.bind(store);
      return Object.assign(store, { batch: () => this.#withFaults(batch()) });
    };
    return { ...this.#contents, open, hasSpaceToOpen: async () => !this.isFull };
  }

  #withFaults(batch: StoreBatch): StoreBatch {
    const commit = batch.commit.bind(batch);
    batch.commit = async (options) => {
      if (this.isFull) throw new StoreError('full', 'no space left on device');
      if (this.syncMs > 0) await sleep(this.syncMs);
      while (this.isHung) await sleep(50);
      await commit(options);
    };
    return batch;
  }
}

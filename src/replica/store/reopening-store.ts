import {
  StoreError,
  type ExpectedPrefix,
  type StoreSpace,
  type Store,
  type StoreBatch,
  type StoreCursor,
  type StoreOpener,
  type StoreRange,
  type StoreView,
} from '../../io/ports/store.js';
import type { DiskMeter } from '../../io/observations.js';

/**
 * Wraps the replica's store so that it can be reopened while other components hold references to
 * it. The group commit reopens it after a failed sync, because the disk's contents are unknown
 * until LevelDB has replayed its log. While the store is closed, every call fails with a
 * {@link StoreError}.
 */
export class ReopeningStore implements Store {
  /** Measures the latency of lookups. The group commit also reports its phases to this meter. */
  meter: DiskMeter | undefined;
  /**
   * Returns the first bytes that a key's value should have, if the replica has them in memory.
   * Every {@link getMany} passes this function to the store, which can then choose a cheaper way to
   * read.
   */
  expected: ExpectedPrefix | undefined;
  readonly #opener: StoreOpener;
  #store: Store | undefined;
  /** How many keys have been looked up and cursors opened. */
  reads = 0;

  private constructor(opener: StoreOpener, store: Store) {
    this.#opener = opener;
    this.#store = store;
  }

  static async open(opener: StoreOpener): Promise<ReopeningStore> {
    return new ReopeningStore(opener, await opener.open());
  }

  /**
   * Closes and reopens the store, which is used again once `verify` has confirmed that it has the
   * same data. Returns false, and changes nothing, if the disk lacks the space to reopen it. Reads
   * then continue on the old handle, which never shows a batch whose sync has failed. Rejects if
   * opening or verifying fails, in which case the call can be retried.
   */
  async reopen(verify: (store: Store) => Promise<void>): Promise<boolean> {
    if (this.#store !== undefined) {
      if (!(await this.#opener.hasSpaceToOpen())) return false;
      const store = this.#store;
      this.#store = undefined;
      await store.close();
    }
    // The opener checks the files before they are opened. The callback then checks the contents.
    if ((await this.#opener.verify()) === 'damaged') {
      throw new StoreError('corrupt', 'its write-ahead log has lost writes');
    }
    const store = await this.#opener.open();
    try {
      await verify(store);
    } catch (error) {
      await store.close();
      throw error;
    }
    this.#store = store;
    return true;
  }

  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    this.reads += 1;
    const reading = this.#requireOpen().get(key);
    return this.meter?.timeRead(reading) ?? reading;
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    this.reads += keys.length;
    const found = await this.#requireOpen().getMany(keys, this.expected);
    // Callers treat undefined as an absent key, so a short result would make stored keys look new.
    if (found.length === keys.length) return found;
    throw new StoreError('failed', `it gave ${found.length} values for ${keys.length} keys`);
  }

  batch(): StoreBatch {
    return this.#requireOpen().batch();
  }

  cursor(range: StoreRange): StoreCursor {
    this.reads += 1;
    return this.#requireOpen().cursor(range);
  }

  view(end?: Uint8Array): StoreView {
    return this.#requireOpen().view(end);
  }

  async sizeBytes(): Promise<number> {
    return this.#requireOpen().sizeBytes();
  }

  async compact(from?: Uint8Array): Promise<Uint8Array | undefined> {
    return this.#requireOpen().compact(from);
  }

  /**
   * Verifies the checksums of all files, or of subset number `slice` out of `sliceCount`. Does
   * nothing while closed.
   */
  async checkFiles(slice?: number, sliceCount?: number): Promise<void> {
    await this.#store?.checkFiles?.(slice, sliceCount);
  }

  /**
   * Verifies the next unchecked file that begins at or before the key `upTo`. Returns false if
   * there is none, or the store is closed.
   */
  async checkNextFile(upTo?: Uint8Array): Promise<boolean> {
    return this.#store?.checkNextFile?.(upTo) ?? false;
  }

  get space(): StoreSpace | undefined {
    return this.#store?.space;
  }

  get tableMemory(): Store['tableMemory'] {
    return this.#store?.tableMemory;
  }

  async close(): Promise<void> {
    const store = this.#store;
    this.#store = undefined;
    await store?.close();
  }

  #requireOpen(): Store {
    if (this.#store === undefined) {
      throw new StoreError(
        'failed',
        'the store is closed after a failed write, and will be reopened',
      );
    }
    return this.#store;
  }
}

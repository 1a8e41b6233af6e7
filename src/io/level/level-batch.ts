/* oxlint-disable no-underscore-dangle -- The library names these methods. */
import { invariant } from '../../core/invariant.js';
import { StoreError, type StoreBatch } from '../ports/store.js';
import type { Database } from './level-database.js';
import type { WalMonitor } from './wal-monitor.js';
import type { SnapshotGate } from './reads/snapshot-gate.js';

// Atomic write batches for the LevelDB store. `LevelStore.batch` returns them.

/** The overhead of one entry in LevelDB's write buffer, in addition to its key and value. */
const ENTRY_OVERHEAD_BYTES = 32;
/** A native batch retains its memory when it is cleared, so larger batches are not reused. */
const MAX_SPARE_BYTES = 8 * 1024 * 1024;

/**
 * A chained batch, with the private methods that abstract-level specifies for its implementations.
 */
interface NativeBatch {
  _put(key: Uint8Array, value: Uint8Array): void;
  _del(key: Uint8Array): void;
  _clear(): void;
  _write(options: { readonly sync: boolean }): Promise<void>;
  close(): Promise<void>;
}

/**
 * Creates and writes a store's batches. The native binding frees a batch's memory only on garbage
 * collection, and V8 is unaware of that memory, so hundreds of megabytes can pile up under load.
 * This class therefore reuses one native batch. It calls the private `_write`, because the public
 * `write` would close the batch.
 */
export class LevelBatches {
  /** A cleared native batch that is ready for reuse. */
  #spare: NativeBatch | undefined;

  /**
   * `onWritten` is called after each batch, with the bytes that it takes in the write buffer.
   * `onFailed` is called if a write fails, and returns the error to throw.
   */
  constructor(
    private readonly database: Database,
    private readonly gate: SnapshotGate,
    private readonly walMonitor: WalMonitor,
    private readonly onWritten: (bytes: number, entries: number) => void,
    private readonly onFailed: (error: unknown) => StoreError,
  ) {}

  begin(): StoreBatch {
    this.#checkOpen();
    const native = this.#spare ?? (this.database.batch() as unknown as NativeBatch);
    this.#spare = undefined;
    return new LevelBatch(native, this);
  }

  /** Writes a batch, and then releases it. `LevelBatch.commit` calls this. */
  write(native: NativeBatch, bytes: number, entries: number, sync: boolean): Promise<void> {
    // A LevelDB bug can return stale values if a write starts a memtable flush while an older read
    // is still running. So the gate runs one write at a time, and first waits for such reads.
    return this.gate.write(async () => {
      try {
        this.#checkOpen();
        await native._write({ sync });
        // LevelDB may have started a new write-ahead log file for this write. If so, `afterWrite`
        // syncs the folder, so that the new file survives a crash.
        const folderSync = entries > 0 ? this.walMonitor.afterWrite() : undefined;
        if (folderSync !== undefined) await folderSync;
      } catch (error) {
        throw this.onFailed(error);
      } finally {
        this.release(native, bytes);
      }
      this.onWritten(bytes, entries);
    });
  }

  /** Clears a native batch that held `bytes`, and either keeps it for reuse or closes it. */
  release(native: NativeBatch, bytes: number): void {
    native._clear();
    if (this.#spare === undefined && bytes <= MAX_SPARE_BYTES) this.#spare = native;
    else void native.close();
  }

  /** The native binding would crash on a closed database, because it does not check this itself. */
  #checkOpen(): void {
    if (this.database.status !== 'open') throw new StoreError('failed', 'the store is closed');
  }
}

class LevelBatch implements StoreBatch {
  length = 0;
  #bytes = 0;
  /**
   * Undefined once this batch is committed or discarded, because another batch may then reuse it.
   */
  #native: NativeBatch | undefined;

  constructor(
    native: NativeBatch,
    private readonly batches: LevelBatches,
  ) {
    this.#native = native;
  }

  put(key: Uint8Array, value: Uint8Array): this {
    invariant(value.length > 0, 'an empty value would be stored');
    this.#requireNative()._put(key, value);
    return this.#recordEntry(key.length + value.length);
  }

  del(key: Uint8Array): this {
    this.#requireNative()._del(key);
    return this.#recordEntry(key.length);
  }

  commit({ sync }: { readonly sync: boolean }): Promise<void> {
    const native = this.#native;
    if (native === undefined) return Promise.reject(batchEnded());
    this.#native = undefined;
    return this.batches.write(native, this.#bytes, this.length, sync);
  }

  async discard(): Promise<void> {
    if (this.#native !== undefined) this.batches.release(this.#native, this.#bytes);
    this.#native = undefined;
  }

  #recordEntry(bytes: number): this {
    this.length += 1;
    this.#bytes += ENTRY_OVERHEAD_BYTES + bytes;
    return this;
  }

  #requireNative(): NativeBatch {
    if (this.#native === undefined) throw batchEnded();
    return this.#native;
  }
}

function batchEnded(): StoreError {
  return new StoreError('failed', 'the batch has ended');
}

/* oxlint-disable no-underscore-dangle -- The library names these methods. */
import { invariant } from '../../core/invariant.js';
import { StoreError, type StoreBatch } from '../ports/store.js';
import type { Database } from './level-database.js';
import { storeErrorOf } from './level-error.js';
import type { LogWatch } from './log-watch.js';
import type { SnapshotGate } from './snapshot-gate.js';

/** What an entry takes in the write buffer besides its key and value. */
const ENTRY_BYTES = 32;
/** A native batch keeps its memory when it is cleared, so larger ones are not used again. */
const MAX_SPARE_BYTES = 8 * 1024 * 1024;

/** A chained batch, with the methods that abstract-level specifies for its implementations. */
interface NativeBatch {
  _put(key: Uint8Array, value: Uint8Array): void;
  _del(key: Uint8Array): void;
  _clear(): void;
  _write(options: { readonly sync: boolean }): Promise<void>;
  close(): Promise<void>;
}

/**
 * Makes the batches of a store. The binding frees the bytes of a batch only when the garbage
 * collector gets to it, which does not know of them. Under load that is hundreds of megabytes. So
 * one native batch is used again and again. Its public `write` would close it.
 */
export class LevelBatches {
  #spare: NativeBatch | undefined;

  /** `onWritten` is told how much of the write buffer a batch has taken. */
  constructor(
    private readonly database: Database,
    private readonly gate: SnapshotGate,
    private readonly logs: LogWatch,
    private readonly onWritten: (bytes: number, entries: number) => void,
  ) {}

  begin(): StoreBatch {
    this.#checkOpen();
    const native = this.#spare ?? (this.database.batch() as unknown as NativeBatch);
    this.#spare = undefined;
    return new LevelBatch(native, this);
  }

  async write(native: NativeBatch, bytes: number, entries: number, sync: boolean): Promise<void> {
    try {
      await this.gate.write(async () => {
        this.#checkOpen();
        await native._write({ sync });
        return entries > 0 ? this.logs.afterWrite() : undefined;
      });
    } catch (error) {
      throw storeErrorOf(error, 'a write failed');
    } finally {
      this.release(native, bytes);
    }
    this.onWritten(bytes, entries);
  }

  release(native: NativeBatch, bytes: number): void {
    native._clear();
    if (this.#spare === undefined && bytes <= MAX_SPARE_BYTES) this.#spare = native;
    else void native.close();
  }

  /** The binding does not check this, and would crash. */
  #checkOpen(): void {
    if (this.database.status !== 'open') throw new StoreError('failed', 'the store is closed');
  }
}

class LevelBatch implements StoreBatch {
  length = 0;
  #bytes = 0;
  /** Undefined once the batch is committed or discarded: another one may have it by then. */
  #native: NativeBatch | undefined;

  constructor(
    native: NativeBatch,
    private readonly batches: LevelBatches,
  ) {
    this.#native = native;
  }

  put(key: Uint8Array, value: Uint8Array): this {
    invariant(value.length > 0, 'an empty value would be stored');
    this.#open()._put(key, value);
    return this.#added(key.length + value.length);
  }

  del(key: Uint8Array): this {
    this.#open()._del(key);
    return this.#added(key.length);
  }

  async commit({ sync }: { readonly sync: boolean }): Promise<void> {
    const native = this.#open();
    this.#native = undefined;
    await this.batches.write(native, this.#bytes, this.length, sync);
  }

  async discard(): Promise<void> {
    if (this.#native !== undefined) this.batches.release(this.#native, this.#bytes);
    this.#native = undefined;
  }

  #added(bytes: number): this {
    this.length += 1;
    this.#bytes += ENTRY_BYTES + bytes;
    return this;
  }

  #open(): NativeBatch {
    if (this.#native === undefined) throw new StoreError('failed', 'the batch has ended');
    return this.#native;
  }
}

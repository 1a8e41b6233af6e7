import { invariant } from '../../../src/core/invariant.js';
import {
  StoreError,
  type Store,
  type StoreBatch,
  type StoreCursor,
  type StoreRange,
  type StoreView,
} from '../../../src/io/ports/store.js';
import type { Change, DiskUser, SimDisk } from './disk.js';
import { textOf, type SortedEntries } from './sorted-entries.js';

/** The `Store` port on a simulated disk, from one `open` until its `close`. */
export class SimStore implements Store {
  readonly #disk: SimDisk;
  readonly #user: DiskUser;
  #closed = false;

  constructor(disk: SimDisk, user: DiskUser) {
    this.#disk = disk;
    this.#user = user;
  }

  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    this.#assertOpen();
    return this.#disk.get(key, this.#user);
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    this.#assertOpen();
    return this.#disk.getMany(keys, this.#user);
  }

  batch(): StoreBatch {
    this.#assertOpen();
    return new SimBatch((changes, sync) => {
      this.#assertOpen();
      return this.#disk.commit(changes, sync, this.#user);
    });
  }

  view(): StoreView {
    this.#assertOpen();
    const entries = this.#disk.backup();
    return { cursor: (range) => this.cursor(range, entries), close: async () => {} };
  }

  cursor(range: StoreRange, entries?: SortedEntries): StoreCursor {
    this.#assertOpen();
    const cursor = this.#disk.snapshot(range, this.#user, entries);
    let closed = false;
    return {
      next: async (count) => {
        this.#assertOpen();
        if (closed) throw new StoreError('failed', 'the cursor is closed');
        return cursor.next(count);
      },
      close: async () => {
        closed = true;
      },
    };
  }

  async sizeBytes(): Promise<number> {
    this.#assertOpen();
    return this.#disk.sizeBytes();
  }

  async compact(): Promise<undefined> {
    this.#assertOpen();
  }

  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    await this.#disk.close(this.#user);
  }

  #assertOpen(): void {
    if (this.#closed) throw new StoreError('failed', 'the store is closed');
  }
}

class SimBatch implements StoreBatch {
  readonly #commit: (changes: readonly Change[], sync: boolean) => Promise<void>;
  readonly #changes: (readonly [Uint8Array, Uint8Array | undefined])[] = [];
  #ended = false;

  constructor(commit: (changes: readonly Change[], sync: boolean) => Promise<void>) {
    this.#commit = commit;
  }

  get length(): number {
    return this.#changes.length;
  }

  put(key: Uint8Array, value: Uint8Array): this {
    this.#assertOpen();
    invariant(value.length > 0, 'an empty value would be stored');
    this.#changes.push([key, value]);
    return this;
  }

  del(key: Uint8Array): this {
    this.#assertOpen();
    this.#changes.push([key, undefined]);
    return this;
  }

  async commit(options: { readonly sync: boolean }): Promise<void> {
    this.#assertOpen();
    this.#ended = true;
    const changes = this.#changes.map<Change>(([key, value]) => [
      textOf(key),
      value === undefined ? undefined : Uint8Array.from(value),
    ]);
    await this.#commit(changes, options.sync);
  }

  async discard(): Promise<void> {
    this.#ended = true;
  }

  #assertOpen(): void {
    if (this.#ended) throw new StoreError('failed', 'the batch has ended');
  }
}

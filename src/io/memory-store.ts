import { NO_BYTES } from '../core/bytes.js';
import { invariant } from '../core/invariant.js';
import { compareKeys, lowerBound } from '../core/scans/key-range.js';
import {
  StoreError,
  type Store,
  type StoreBatch,
  type StoreCursor,
  type StoreEntry,
  type StoreOpener,
  type StoreRange,
  type StoreView,
} from './ports/store.js';

/**
 * Creates an opener for an in-memory store, which replaces LevelDB in tests and in the in-process
 * test cluster. Like data on a disk, committed data is still there when the store is reopened.
 */
export function createMemoryStoreOpener(): StoreOpener {
  let entries = new SortedEntries();
  let open = false;
  // True from `setAside`, which empties the store, until `acceptDamage` acknowledges that loss.
  let isDamaged = false;
  return {
    async open() {
      if (open) throw new StoreError('locked', 'cannot open the memory store: it is open already');
      open = true;
      return new MemoryStore(entries, () => {
        open = false;
      });
    },
    hasSpaceToOpen: async () => true,
    verify: async () => (isDamaged ? 'damaged' : 'intact'),
    async acceptDamage() {
      isDamaged = false;
    },
    async setAside() {
      entries = new SortedEntries();
      isDamaged = true;
      // The result names where the old data was moved, but this store discards it.
      return 'nowhere';
    },
    salvage: async () => {},
  };
}

/**
 * A sorted array of entries. Snapshots are copy-on-write: the next change copies the array first.
 */
class SortedEntries {
  #entries: StoreEntry[] = [];
  /** Whether a snapshot refers to the current array. */
  #shared = false;

  snapshot(): readonly StoreEntry[] {
    this.#shared = true;
    return this.#entries;
  }

  get(key: Uint8Array): Uint8Array | undefined {
    const index = lowerBound(this.#entries, key, keyOf);
    const entry = this.#entries[index];
    return entry !== undefined && compareKeys(entry[0], key) === 0 ? entry[1] : undefined;
  }

  /** Stores the value, or deletes the key if `value` is undefined. */
  set(key: Uint8Array, value: Uint8Array | undefined): void {
    if (this.#shared) {
      this.#entries = [...this.#entries];
      this.#shared = false;
    }
    const index = lowerBound(this.#entries, key, keyOf);
    const entry = this.#entries[index];
    const deleteCount = entry !== undefined && compareKeys(entry[0], key) === 0 ? 1 : 0;
    if (value === undefined) this.#entries.splice(index, deleteCount);
    else this.#entries.splice(index, deleteCount, [key, value]);
  }

  sizeBytes(): number {
    return this.#entries.reduce((sum, [key, value]) => sum + key.length + value.length, 0);
  }
}

const keyOf = ([key]: StoreEntry): Uint8Array => key;

class MemoryStore implements Store {
  #closed = false;

  constructor(
    private readonly entries: SortedEntries,
    private readonly onClose: () => void,
  ) {}

  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    this.#assertOpen();
    return this.entries.get(key)?.slice();
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    this.#assertOpen();
    return keys.map((key) => this.entries.get(key)?.slice());
  }

  batch(): StoreBatch {
    this.#assertOpen();
    return new MemoryBatch((changes) => {
      this.#assertOpen();
      for (const [key, value] of changes) this.entries.set(key, value);
    });
  }

  view(): StoreView {
    this.#assertOpen();
    const snapshot = this.entries.snapshot();
    return { cursor: (range) => this.cursor(range, snapshot), close: async () => {} };
  }

  cursor(range: StoreRange, snapshot = this.entries.snapshot()): StoreCursor {
    this.#assertOpen();
    const from = lowerBound(snapshot, range.gte, keyOf);
    const to = Math.max(from, lowerBound(snapshot, range.lt, keyOf));
    const step = range.reverse === true ? -1 : 1;
    const withValues = range.values !== false;
    let index = range.reverse === true ? to - 1 : from;
    let closed = false;
    return {
      next: async (count) => {
        this.#assertOpen();
        if (closed) throw new StoreError('failed', 'a scan failed: the cursor is closed');
        const entries: StoreEntry[] = [];
        while (entries.length < count && index >= from && index < to) {
          const [key, value] = snapshot[index] as StoreEntry;
          entries.push([key.slice(), withValues ? value.slice() : NO_BYTES]);
          index += step;
        }
        return entries;
      },
      close: async () => {
        closed = true;
      },
    };
  }

  async sizeBytes(): Promise<number> {
    this.#assertOpen();
    return this.entries.sizeBytes();
  }

  async compact(): Promise<undefined> {
    this.#assertOpen();
  }

  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    this.onClose();
  }

  #assertOpen(): void {
    if (this.#closed) throw new StoreError('failed', 'the memory store is closed');
  }
}

type Change = readonly [key: Uint8Array, value: Uint8Array | undefined];

class MemoryBatch implements StoreBatch {
  #changes: Change[] = [];
  #ended = false;

  constructor(private readonly apply: (changes: readonly Change[]) => void) {}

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

  async commit(): Promise<void> {
    this.#assertOpen();
    this.#ended = true;
    // `Uint8Array.from` copies the bytes. `slice` of a Buffer would share its memory.
    this.apply(
      this.#changes.map(([key, value]) => [
        Uint8Array.from(key),
        value === undefined ? undefined : Uint8Array.from(value),
      ]),
    );
  }

  async discard(): Promise<void> {
    this.#ended = true;
  }

  #assertOpen(): void {
    if (this.#ended) throw new StoreError('failed', 'the batch has ended');
  }
}

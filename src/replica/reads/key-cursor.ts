// A LevelDB cursor that lists the keys of a range without their records. Scans use it when the
// in-memory key index can supply the rest of what they need.

import { compareKeys } from '../../core/scans/key-range.js';
import type { Store, StoreCursor } from '../../io/ports/store.js';
import type { KeyIndex } from '../cache/key-index.js';
import type { KeyRange } from '../cache/sorted-keys.js';
import { recordRange, userKeyOf } from '../store/layout.js';

/**
 * LevelDB reads through the values even if it returns only keys, and cannot stop by their size.
 * Each read therefore requests only as many keys as would fit in a byte budget if every record were
 * the store's largest. The budget doubles with each read, between these bounds.
 */
const FIRST_READ_BYTES = 2 * 1024 * 1024;
const MAX_READ_BYTES = 64 * 1024 * 1024;

export class KeyCursor {
  readonly #cursor: StoreCursor;
  /** 1 for ascending keys, and -1 for descending keys. */
  readonly #direction: 1 | -1;
  /** The byte budget for the next read. */
  #readBytes = FIRST_READ_BYTES;
  #lastKey: Uint8Array | undefined;

  constructor(
    store: Store,
    private readonly index: KeyIndex,
    { gte, lt, reverse }: KeyRange,
  ) {
    const range = recordRange(gte, lt);
    this.#cursor = store.cursor({
      gte: range.gte,
      lt: range.lt,
      reverse,
      values: false,
      // Without a snapshot, the cursor is cheaper, and may also see later commits.
      snapshot: false,
    });
    this.#direction = reverse ? -1 : 1;
  }

  /**
   * Returns up to `count` keys, or an empty array at the end. Returns undefined if the keys are out
   * of order, which reveals corruption. The caller must then read whole records: a corrupt key may
   * equal another valid key, and only the record's checksum can expose that.
   */
  async next(count: number): Promise<Uint8Array[] | undefined> {
    const maxKeys = Math.ceil(this.#readBytes / this.index.maxEntryBytes);
    this.#readBytes = Math.min(2 * this.#readBytes, MAX_READ_BYTES);
    const entries = await this.#cursor.next(Math.min(count, maxKeys));
    const keys = entries.map((entry) => userKeyOf(entry[0]));
    for (const key of keys) {
      if (this.#lastKey !== undefined && this.#direction * compareKeys(key, this.#lastKey) <= 0)
        return undefined;
      this.#lastKey = key;
    }
    return keys;
  }

  /** Rejects with a StoreError if the cursor has skipped a damaged block. */
  close(): Promise<void> {
    return this.#cursor.close();
  }
}

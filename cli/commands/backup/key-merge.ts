// A streaming merge join of two sequences that are sorted by key. Backups and restores use it to
// compare backup files with each other and with the cluster, in bounded memory.

import { bytesToDisplay } from '../../output/byte-text.js';

export interface Keyed {
  /** One character per byte, so that keys compare as strings in the order of their bytes. */
  readonly latin1Key: string;
}

/** Batches of items, in ascending key order. */
export type SortedBatches<T> = AsyncIterable<readonly T[]> | Iterable<readonly T[]>;

/**
 * The items that two sequences have for one key. A side is undefined if its sequence lacks the key.
 */
export interface KeyedPair<A, B> extends Keyed {
  readonly left: A | undefined;
  readonly right: B | undefined;
}

export function latin1ToKey(latin1Key: string): Uint8Array {
  return Buffer.from(latin1Key, 'latin1');
}

/** Formats a key for a message, in quotes. */
export function quoteKey(latin1Key: string): string {
  return `"${bytesToDisplay(latin1ToKey(latin1Key))}"`;
}

/**
 * Pairs the items of two sequences by key. Buffers one batch of each, and reads both to their ends.
 */
export async function* mergeKeys<A extends Keyed, B extends Keyed>(
  lefts: SortedBatches<A>,
  rights: SortedBatches<B>,
): AsyncGenerator<KeyedPair<A, B>[]> {
  const [leftCursor, rightCursor] = [new BatchCursor(lefts), new BatchCursor(rights)];
  try {
    for (;;) {
      await leftCursor.fill();
      await rightCursor.fill();
      if (leftCursor.isExhausted && rightCursor.isExhausted) return;
      const pairs: KeyedPair<A, B>[] = [];
      // Stop when either batch runs out, because its next batch may hold the smallest key.
      while (!leftCursor.needsFill && !rightCursor.needsFill) {
        const isLeftFirst =
          rightCursor.head === undefined ||
          (leftCursor.head !== undefined && leftCursor.head.latin1Key < rightCursor.head.latin1Key);
        const { latin1Key } = (isLeftFirst ? leftCursor.head : rightCursor.head) as Keyed;
        pairs.push({
          latin1Key,
          left: leftCursor.take(latin1Key),
          right: rightCursor.take(latin1Key),
        });
      }
      yield pairs;
    }
  } finally {
    await leftCursor.close();
    await rightCursor.close();
  }
}

/** Merges two sequences into one. If both have a key, the item from `newer` wins. */
export async function* overlay<T extends Keyed>(
  older: SortedBatches<T>,
  newer: SortedBatches<T>,
): AsyncGenerator<T[]> {
  for await (const pairs of mergeKeys(older, newer))
    yield pairs.map(({ left, right }) => (right ?? left) as T);
}

/** A cursor over the items of a sorted sequence. */
class BatchCursor<T extends Keyed> {
  isExhausted = false;
  readonly #batches: AsyncIterator<readonly T[]> | Iterator<readonly T[]>;
  #batch: readonly T[] = [];
  #index = 0;

  constructor(batches: SortedBatches<T>) {
    this.#batches =
      Symbol.asyncIterator in batches
        ? batches[Symbol.asyncIterator]()
        : batches[Symbol.iterator]();
  }

  /** The next item, without consuming it. Undefined if the current batch is used up. */
  get head(): T | undefined {
    return this.#batch[this.#index];
  }

  /** Whether the current batch is used up and more may follow. */
  get needsFill(): boolean {
    return !this.isExhausted && this.#index === this.#batch.length;
  }

  /** Consumes and returns the next item if it has this key. */
  take(latin1Key: string): T | undefined {
    return this.head?.latin1Key === latin1Key ? this.#batch[this.#index++] : undefined;
  }

  async fill(): Promise<void> {
    while (this.needsFill) {
      const next = await this.#batches.next();
      if (next.done === true) this.isExhausted = true;
      else [this.#batch, this.#index] = [next.value, 0];
    }
  }

  async close(): Promise<void> {
    await this.#batches.return?.();
  }
}

import { bytesToDisplay } from '../../output/byte-text.js';

/** `name` is the key as latin1 text, because such texts sort as their bytes do. */
export interface Keyed {
  readonly name: string;
}

/** Items in ascending order of keys, many at a time. */
export type Sorted<T> = AsyncIterable<readonly T[]> | Iterable<readonly T[]>;

/** What two lists have under one key. */
export interface Pair<A, B> extends Keyed {
  readonly left: A | undefined;
  readonly right: B | undefined;
}

export function keyOf(name: string): Uint8Array {
  return Buffer.from(name, 'latin1');
}

/** A key for a message, in quotes. */
export function shown(name: string): string {
  return `"${bytesToDisplay(keyOf(name))}"`;
}

/** Pairs the items of two lists by key. Holds one batch of each, and reads both to their ends. */
export async function* mergeKeys<A extends Keyed, B extends Keyed>(
  lefts: Sorted<A>,
  rights: Sorted<B>,
): AsyncGenerator<Pair<A, B>[]> {
  const [a, b] = [new Reader(lefts), new Reader(rights)];
  try {
    for (;;) {
      await a.fill();
      await b.fill();
      if (a.isOver && b.isOver) return;
      const pairs: Pair<A, B>[] = [];
      while (!a.isDry && !b.isDry) {
        const isLeftFirst =
          b.head === undefined || (a.head !== undefined && a.head.name < b.head.name);
        const { name } = (isLeftFirst ? a.head : b.head) as Keyed;
        pairs.push({ name, left: a.take(name), right: b.take(name) });
      }
      yield pairs;
    }
  } finally {
    await a.close();
    await b.close();
  }
}

/** One list of both, in which `newer` decides each key that it has. */
export async function* overlay<T extends Keyed>(
  older: Sorted<T>,
  newer: Sorted<T>,
): AsyncGenerator<T[]> {
  for await (const pairs of mergeKeys(older, newer))
    yield pairs.map(({ left, right }) => (right ?? left) as T);
}

class Reader<T extends Keyed> {
  isOver = false;
  readonly #batches: AsyncIterator<readonly T[]> | Iterator<readonly T[]>;
  #batch: readonly T[] = [];
  #at = 0;

  constructor(list: Sorted<T>) {
    this.#batches =
      Symbol.asyncIterator in list ? list[Symbol.asyncIterator]() : list[Symbol.iterator]();
  }

  get head(): T | undefined {
    return this.#batch[this.#at];
  }

  /** The batch is used up, and more may follow. */
  get isDry(): boolean {
    return !this.isOver && this.#at === this.#batch.length;
  }

  take(name: string): T | undefined {
    return this.head?.name === name ? this.#batch[this.#at++] : undefined;
  }

  async fill(): Promise<void> {
    while (this.isDry) {
      const next = await this.#batches.next();
      if (next.done === true) this.isOver = true;
      else [this.#batch, this.#at] = [next.value, 0];
    }
  }

  async close(): Promise<void> {
    await this.#batches.return?.();
  }
}

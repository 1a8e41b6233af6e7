import { hash32 } from '../../core/records/hash.js';

/** A batch that writes, and has items that it has not started yet. */
export interface Backlogged {
  /** The keys of those items, by their index. */
  unstartedKeys(): Iterable<readonly [index: number, key: Uint8Array]>;
  /** Starts an item ahead of its turn. Does nothing if the batch has stopped. */
  startEarly(index: number): void;
}

/**
 * A large batch starts its items little by little, but they were all called at once. So a later call
 * first starts the items that have its key.
 */
export class Backlog {
  /** Batches whose items are not in `#items` yet. They are put there only if another call comes. */
  readonly #unlisted = new Set<Backlogged>();
  /** By the hash of their key, in the order of their calls. */
  readonly #items = new Map<number, { readonly batch: Backlogged; readonly index: number }[]>();

  get isEmpty(): boolean {
    return this.#unlisted.size + this.#items.size === 0;
  }

  add(batch: Backlogged): void {
    this.#unlisted.add(batch);
  }

  /** Called when the batch starts no more items. */
  delete(batch: Backlogged): void {
    if (this.#unlisted.delete(batch)) return;
    for (const [, key] of batch.unstartedKeys()) {
      const hash = hash32(key);
      const others = this.#items.get(hash)?.filter((item) => item.batch !== batch) ?? [];
      if (others.length > 0) this.#items.set(hash, others);
      else this.#items.delete(hash);
    }
  }

  /** Starts the items that come before a call of `key`, or before the item at `index` of `batch`. */
  startBefore(key: Uint8Array, batch?: Backlogged, index?: number): void {
    const unlisted = this.#unlisted;
    if (unlisted.size > 1 || (unlisted.size === 1 && !(batch && unlisted.has(batch)))) this.#list();
    if (this.#items.size === 0) return;
    const hash = hash32(key);
    // Looked up anew each time: starting an item may end its batch.
    for (let items; (items = this.#items.get(hash));) {
      const item = items.shift();
      if (items.length === 0) this.#items.delete(hash);
      if (item?.batch === batch && item?.index === index) return;
      item?.batch.startEarly(item.index);
    }
  }

  #list(): void {
    for (const batch of this.#unlisted) {
      for (const [index, key] of batch.unstartedKeys()) {
        const hash = hash32(key);
        if (this.#items.get(hash)?.push({ batch, index }) === undefined)
          this.#items.set(hash, [{ batch, index }]);
      }
    }
    this.#unlisted.clear();
  }
}

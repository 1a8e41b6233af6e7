import { hash32 } from '../../../core/records/hash.js';

/** A batch of writes (`kv.batch` or `kv.putMany`) that has not started all its items yet. */
export interface BackloggedBatch {
  /** Returns the index and key of each item that has not started. */
  unstartedKeys(): Iterable<readonly [index: number, key: Uint8Array]>;
  /** Starts an item before the batch has reached it. Does nothing if the batch has stopped. */
  startEarly(index: number): void;
}

/**
 * Keeps later calls on a key from overtaking the items of an earlier batch. There is one Backlog
 * per connection.
 *
 * A large batch starts its items gradually. After `putMany(items); get('z')`, the get could thus
 * run before the batch has put 'z'. Every call therefore first calls {@link Backlog.startBefore},
 * which starts the pending batch items that have its key.
 */
export class Backlog {
  /**
   * Batches whose items are not in `#items` yet. Indexing is deferred until another call needs it.
   */
  readonly #unindexed = new Set<BackloggedBatch>();
  /**
   * The items that have not started, by key hash and in call order. A hash collision only starts an
   * item early, which is harmless.
   */
  readonly #items = new Map<
    number,
    { readonly batch: BackloggedBatch; readonly index: number }[]
  >();

  get isEmpty(): boolean {
    return this.#unindexed.size + this.#items.size === 0;
  }

  add(batch: BackloggedBatch): void {
    this.#unindexed.add(batch);
  }

  /** Removes a batch that will start no more items. */
  delete(batch: BackloggedBatch): void {
    if (this.#unindexed.delete(batch)) return;
    for (const [, key] of batch.unstartedKeys()) {
      const hash = hash32(key);
      const others = this.#items.get(hash)?.filter((item) => item.batch !== batch) ?? [];
      if (others.length > 0) this.#items.set(hash, others);
      else this.#items.delete(hash);
    }
  }

  /**
   * Starts the pending items that have `key`, in call order. A batch calls this for its own items
   * too, and passes `batch` and `index`. That item is then removed, and only earlier items are
   * started.
   */
  startBefore(key: Uint8Array, batch?: BackloggedBatch, index?: number): void {
    const unindexed = this.#unindexed;
    // Index the batches only if one of them is not the caller's. A batch needs no index to start
    // its own items in order.
    const ownBatchCount = batch !== undefined && unindexed.has(batch) ? 1 : 0;
    if (unindexed.size > ownBatchCount) this.#indexBatches();
    if (this.#items.size === 0) return;
    const hash = hash32(key);
    // Look the list up again each time, because starting an item may end and remove its batch.
    for (let items = this.#items.get(hash); items !== undefined; items = this.#items.get(hash)) {
      const item = items.shift();
      if (items.length === 0) this.#items.delete(hash);
      // The caller's own item has been reached, and the caller starts it itself.
      if (item?.batch === batch && item?.index === index) return;
      item?.batch.startEarly(item.index);
    }
  }

  #indexBatches(): void {
    for (const batch of this.#unindexed) {
      for (const [index, key] of batch.unstartedKeys()) {
        const hash = hash32(key);
        const items = this.#items.get(hash);
        if (items === undefined) this.#items.set(hash, [{ batch, index }]);
        else items.push({ batch, index });
      }
    }
    this.#unindexed.clear();
  }
}

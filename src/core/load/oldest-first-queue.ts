import { SheddingQueue, type Waiter } from './wait-queue.js';

interface Entry<T> {
  readonly call: T;
  readonly startedMs: number;
  /** Breaks ties between calls that started at the same time. */
  readonly sequence: number;
  /** The position in the heap. */
  index: number;
}

/**
 * A load-shedding queue that serves calls by their `startedMs`, the time at which they began to
 * wait for anything, regardless of when they were added. A call that first waited for something
 * else, such as a commit that waited for its keys, keeps its position instead of waiting through
 * the whole queue again.
 */
export class OldestFirstQueue<T extends Waiter> extends SheddingQueue<T> {
  /** A binary min-heap, because a backlog may hold a million calls. */
  readonly #heap: Entry<T>[] = [];
  readonly #entries = new Map<T, Entry<T>>();
  #sequence = 0;

  get size(): number {
    return this.#heap.length;
  }

  get first(): T | undefined {
    return this.#heap[0]?.call;
  }

  add(call: T): void {
    const { startedMs = call.arrivedMs } = call;
    const entry = { call, startedMs, sequence: this.#sequence++, index: this.#heap.length };
    this.#entries.set(call, entry);
    this.#heap.push(entry);
    this.#restoreOrder(entry);
    this.countArrival();
  }

  delete(call: T): boolean {
    const entry = this.#entries.get(call);
    if (entry === undefined) return false;
    this.#entries.delete(call);
    const last = this.#heap.at(-1) as Entry<T>;
    this.#swap(entry, last);
    this.#heap.pop();
    if (last !== entry) this.#restoreOrder(last);
    return true;
  }

  /** Moves `entry` up or down to its position. */
  #restoreOrder(entry: Entry<T>): void {
    const heap = this.#heap;
    while (entry.index > 0) {
      const parent = heap[(entry.index - 1) >> 1] as Entry<T>;
      if (!isBefore(entry, parent)) break;
      this.#swap(entry, parent);
    }
    for (;;) {
      const left = heap[2 * entry.index + 1];
      const right = heap[2 * entry.index + 2];
      const child = left && right && isBefore(right, left) ? right : left;
      if (child === undefined || !isBefore(child, entry)) return;
      this.#swap(entry, child);
    }
  }

  #swap(a: Entry<T>, b: Entry<T>): void {
    const { index } = a;
    a.index = b.index;
    b.index = index;
    this.#heap[a.index] = a;
    this.#heap[b.index] = b;
  }
}

function isBefore(a: Entry<Waiter>, b: Entry<Waiter>): boolean {
  // Two infinite times give NaN, which also counts as a tie.
  return (a.startedMs - b.startedMs || a.sequence - b.sequence) < 0;
}

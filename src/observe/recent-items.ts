// Bounded collections in which a node retains its recent log lines, spans, and slow or failed
// requests.

/** Retains the last `size` items. */
export class RingBuffer<T> {
  readonly #items: T[] = [];
  #next = 0;

  constructor(private readonly size: number) {}

  add(item: T): void {
    this.#items[this.#next] = item;
    this.#next = (this.#next + 1) % this.size;
  }

  /** Returns the items, oldest first. */
  list(): T[] {
    return [...this.#items.slice(this.#next), ...this.#items.slice(0, this.#next)];
  }
}

const RETAINED_MINUTES = 15;

/**
 * Retains the slowest items of each recent minute separately, so that one bad minute does not hide
 * later ones.
 */
export class SlowestTracker<T extends { readonly tookMs: number }> {
  /**
   * The duration that an item must exceed to be retained, or -1 while this minute's list is not
   * full. Callers check it before `add`, so that fast requests allocate nothing.
   */
  thresholdMs = -1;
  #current: T[] = [];
  readonly #past = new RingBuffer<T[]>(RETAINED_MINUTES);

  constructor(private readonly perMinute: number) {}

  add(item: T): void {
    this.#current.push(item);
    // Keep only the `perMinute` slowest items.
    this.#current.sort((a, b) => b.tookMs - a.tookMs).splice(this.perMinute);
    this.thresholdMs = this.#current[this.perMinute - 1]?.tookMs ?? -1;
  }

  /** Starts a new minute's list. The owner calls this once a minute. */
  startNextMinute(): void {
    this.#past.add(this.#current);
    this.#current = [];
    this.thresholdMs = -1;
  }

  list(): T[] {
    return [...this.#past.list().flat(), ...this.#current];
  }
}

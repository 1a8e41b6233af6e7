/** The last `size` items. */
export class Ring<T> {
  readonly #items: T[] = [];
  #next = 0;

  constructor(private readonly size: number) {}

  add(item: T): void {
    this.#items[this.#next] = item;
    this.#next = (this.#next + 1) % this.size;
  }

  /** The oldest first. */
  list(): T[] {
    return [...this.#items.slice(this.#next), ...this.#items.slice(0, this.#next)];
  }
}

const MINUTES = 15;

/** The slowest items of each of the last minutes. So one bad minute does not hide later ones. */
export class Slowest<T extends { readonly tookMs: number }> {
  /** Only slower items are kept. Callers check this first, so fast requests allocate nothing. */
  barMs = -1;
  #current: T[] = [];
  readonly #past = new Ring<T[]>(MINUTES);

  constructor(private readonly perMinute: number) {}

  add(item: T): void {
    this.#current.push(item);
    this.#current.sort((a, b) => b.tookMs - a.tookMs).splice(this.perMinute);
    this.barMs = this.#current[this.perMinute - 1]?.tookMs ?? -1;
  }

  nextMinute(): void {
    this.#past.add(this.#current);
    this.#current = [];
    this.barMs = -1;
  }

  list(): T[] {
    return [...this.#past.list().flat(), ...this.#current];
  }
}

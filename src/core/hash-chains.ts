const INITIAL_CHAINS = 64;

/** An entry of {@link HashChains}. `next` links the entries of one chain. */
export interface Chained<Entry> {
  readonly keyHash: number;
  next: Entry | undefined;
}

/**
 * An intrusive hash table with separate chaining, for entries that are added and removed with every
 * request, such as the coordinator's per-key latches. Callers look up a key by walking
 * `chain(hash)`.
 *
 * A Map would be slow here. V8 replaces a Map's backing table every few hundred entries. Once the
 * Map is in the old generation, each discarded table keeps its entries from being collected early
 * (see wire/channel/calls-by-id.ts).
 */
export class HashChains<Entry extends Chained<Entry>> {
  #chains: (Entry | undefined)[] = emptyChains<Entry>(INITIAL_CHAINS);
  size = 0;

  /** The first entry of the chain for this hash. The chain also has entries with other hashes. */
  chain(keyHash: number): Entry | undefined {
    return this.#chains[keyHash & (this.#chains.length - 1)];
  }

  /** Adds an entry, which must not be in any table. */
  add(entry: Entry): void {
    if (this.size >= this.#chains.length) this.#grow();
    this.size += 1;
    this.#link(entry);
  }

  /** Removes an entry. Does nothing if it is not in the table. */
  delete(entry: Entry): void {
    const chain = entry.keyHash & (this.#chains.length - 1);
    let previous: Entry | undefined;
    let current = this.#chains[chain];
    while (current !== undefined && current !== entry) {
      previous = current;
      current = current.next;
    }
    if (current === undefined) return;
    if (previous === undefined) this.#chains[chain] = entry.next;
    else previous.next = entry.next;
    entry.next = undefined;
    this.size -= 1;
  }

  /** Iterates over all entries, in no particular order. Do not add or delete any meanwhile. */
  *[Symbol.iterator](): Iterator<Entry> {
    for (const first of this.#chains) {
      for (let entry = first; entry !== undefined; entry = entry.next) yield entry;
    }
  }

  #link(entry: Entry): void {
    const chain = entry.keyHash & (this.#chains.length - 1);
    entry.next = this.#chains[chain];
    this.#chains[chain] = entry;
  }

  #grow(): void {
    const entries = [...this];
    this.#chains = emptyChains(2 * this.#chains.length);
    for (const entry of entries) this.#link(entry);
  }
}

function emptyChains<Entry>(length: number): (Entry | undefined)[] {
  return Array.from({ length }, () => undefined);
}

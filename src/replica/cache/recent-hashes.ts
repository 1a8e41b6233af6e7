/** A direct-mapped set of 32-bit hashes. Each stays until another takes its slot. */
export class RecentHashes {
  readonly #slots: Int32Array;

  /** `size` must be a power of two. */
  constructor(size: number) {
    this.#slots = new Int32Array(size);
  }

  /** Adds the hash, and returns whether it was already present. */
  testAndAdd(hash: number): boolean {
    const slot = hash & (this.#slots.length - 1);
    const wasPresent = this.#slots[slot] === (hash | 0);
    this.#slots[slot] = hash;
    return wasPresent;
  }
}

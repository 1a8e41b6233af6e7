import { compareKeys } from '../../core/scans/key-range.js';

/** How many new keys are remembered. */
const KEPT = 1_024;

/**
 * The keys that were added to the store last. With them one can tell whether a range still has
 * only the keys that a walk has found. Keys that were deleted need no note: a read of them finds
 * nothing.
 */
export class NewKeys {
  readonly #keys: Uint8Array[] = [];
  #count = 0;
  /** How many of the added keys are known to be on disk. */
  #written = 0;

  /** Take this before a walk begins. The walk sees all keys that were added up to it. */
  get moment(): number {
    return this.#written;
  }

  /** Call this before the batch with the key is written. */
  add(key: Uint8Array): void {
    this.#keys[this.#count % KEPT] = Uint8Array.from(key);
    this.#count += 1;
  }

  /** The batch is on disk. */
  wrote(): void {
    this.#written = this.#count;
  }

  /** Forgets the keys: any key may have been added. */
  forget(): void {
    this.#count += KEPT + 1;
    this.#written = this.#count;
  }

  /** Whether a key may have been added to the range after `since`. An empty `lt` has no end. */
  mayBeWithin(gte: Uint8Array, lt: Uint8Array, since: number): boolean {
    if (this.#count - since > KEPT) return true;
    for (let count = since; count < this.#count; count++) {
      const key = this.#keys[count % KEPT] as Uint8Array;
      if (compareKeys(key, gte) >= 0 && (lt.length === 0 || compareKeys(key, lt) < 0)) return true;
    }
    return false;
  }
}

// Finds the keys that a node's clients request most often, for its slow request report.

import { hash32 } from '../core/records/hash.js';
import type { SlowResponse } from '../wire/messages/reports.js';

/**
 * One request in this many is sampled. It is prime, so that if a client cycles through a few keys,
 * the samples do not all hit the same one.
 */
const SAMPLE_EVERY = 61;
const TABLE_SIZE = 64;
const MAX_REPORTED_KEY_BYTES = 64;

/** Copies the first bytes of a key, which is as much as reports show. */
export function copyKeyPrefix(key: Uint8Array): Uint8Array {
  return new Uint8Array(key.subarray(0, MAX_REPORTED_KEY_BYTES));
}

/**
 * Counts frequent keys in a sample of the requests, in constant memory (Misra and Gries, Finding
 * Repeated Elements, 1982). When a new key finds the table full, all counts are decremented, and
 * keys that reach zero are evicted. A count is therefore too low by at most 1 / (TABLE_SIZE + 1) of
 * the sample.
 */
export class HotKeys {
  /**
   * The counts by key hash. `key` stays undefined until a second sample of the key, which saves
   * copying most keys. Until then, the entry is not reported.
   */
  readonly #table = new Map<number, { key: Uint8Array | undefined; count: number }>();
  #untilSample = SAMPLE_EVERY;
  #sampled = 0;

  count(key: Uint8Array): void {
    if (--this.#untilSample === 0) this.#sample(key);
  }

  /** Halves all counts, so that old requests matter less and less. */
  decay(): void {
    this.#sampled = Math.ceil(this.#sampled / 2);
    this.#reduceCounts((count) => Math.floor(count / 2));
  }

  report(): Pick<SlowResponse, 'hotKeys' | 'sampled'> {
    const hotKeys = [...this.#table.values()].flatMap(({ key, count }) =>
      key ? { key, count } : [],
    );
    return { hotKeys, sampled: this.#sampled };
  }

  #sample(key: Uint8Array): void {
    this.#untilSample = SAMPLE_EVERY;
    this.#sampled++;
    const hash = hash32(key) | 0;
    const entry = this.#table.get(hash);
    if (entry !== undefined) {
      entry.count++;
      entry.key ??= copyKeyPrefix(key);
    } else if (this.#table.size < TABLE_SIZE) this.#table.set(hash, { key: undefined, count: 1 });
    else this.#reduceCounts((count) => count - 1);
  }

  #reduceCounts(reduce: (count: number) => number): void {
    for (const [hash, entry] of this.#table) {
      entry.count = reduce(entry.count);
      if (entry.count === 0) this.#table.delete(hash);
    }
  }
}

// Computes the fingerprint by which the in-memory key index (key-index.ts) identifies a key, so
// that the index does not have to store the keys themselves.

import { createHash } from 'node:crypto';
import { DEFAULT_LIMITS } from '../../core/limits.js';

/** The largest primes below 2^32 and 2^23. */
const WIDE_PRIME = 2 ** 32 - 5;
const NARROW_PRIME = 2 ** 23 - 15;
const PART_COUNT = 3;
/**
 * The sums are reduced modulo their primes after this many bytes, so that a double holds them
 * exactly: 16 terms of 16 bits, each times a factor of 32 bits, add up to less than 2^52.
 */
const BYTES_PER_REDUCTION = 32;

/** Longer keys all get a zero fingerprint. Coordinators reject such keys. */
export const MAX_KEY_BYTES = DEFAULT_LIMITS.maxKeyBytes;

export const FINGERPRINT_SEED_BYTES = 16;

/**
 * An 87-bit universal hash of a key (Carter and Wegman 1979).
 *
 * A key is split into *terms*: its length, and each pair of bytes. Each of the three parts is the
 * sum of term × factor, modulo a prime, with a random factor for each position. Two different keys
 * differ in some term. Whatever the other factors are, just one value of that term's factor makes
 * the sums equal. Any two keys therefore collide with a probability of about 2^-87.
 * An attacker cannot raise that probability by choosing keys, because the factors are generated at
 * each start and never leave the process.
 */
export class Fingerprint {
  /** The result of the last {@link compute} call: three parts of 32, 32 and 23 bits. */
  readonly parts = new Int32Array(PART_COUNT);
  /** Integers of 32 bits, stored as doubles to save a conversion for each use. */
  readonly #factors: Float64Array;

  constructor(seed: Uint8Array) {
    const maxTerms = 1 + Math.ceil(MAX_KEY_BYTES / 2);
    const outputLength = PART_COUNT * maxTerms * Uint32Array.BYTES_PER_ELEMENT;
    const bytes = createHash('shake256', { outputLength }).update(seed).digest();
    this.#factors = new Float64Array(new Uint32Array(new Uint8Array(bytes).buffer));
  }

  /**
   * Computes the key's fingerprint into {@link parts}. All parts are zero if the key is too long.
   */
  compute(key: Uint8Array): void {
    const factors = this.#factors;
    const length = key.length > MAX_KEY_BYTES ? 0 : key.length;
    let a = length * (factors[0] as number);
    let b = length * (factors[1] as number);
    let c = length * (factors[2] as number);
    // The outer loop reduces the sums once per chunk. A single loop would call `modulo` in a rare
    // branch. V8 would not inline that call, and would then store every intermediate sum on the
    // heap.
    for (let i = 0, at = PART_COUNT; i < length;) {
      const end = Math.min(i + BYTES_PER_REDUCTION, length);
      for (; i < end; i += 2, at += PART_COUNT) {
        const term = (key[i] as number) | (i + 1 < end ? (key[i + 1] as number) << 8 : 0);
        a += term * (factors[at] as number);
        b += term * (factors[at + 1] as number);
        c += term * (factors[at + 2] as number);
      }
      a = modulo(a, WIDE_PRIME);
      b = modulo(b, WIDE_PRIME);
      c = modulo(c, NARROW_PRIME);
    }
    this.parts[0] = scatter(a);
    this.parts[1] = scatter(b);
    this.parts[2] = c;
  }
}

/** Equivalent to `%` for sums below 2^53. The operator is much slower beyond 32 bits. */
function modulo(sum: number, prime: number): number {
  return sum - Math.floor(sum / prime) * prime;
}

/**
 * Applies the MurmurHash3 finalizer, which is a bijection. Without it, sequential keys would give
 * evenly spaced sums, and crowd some buckets of the key index's hash table.
 */
function scatter(sum: number): number {
  let mixed = Math.imul(sum ^ (sum >>> 16), 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
  return mixed ^ (mixed >>> 16);
}

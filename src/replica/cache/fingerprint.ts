// Computes the fingerprint by which the in-memory key index (key-index.ts) identifies a key, so
// that the index does not have to store the keys themselves.

import { createHash } from 'node:crypto';
import { DEFAULT_LIMITS } from '../../core/limits.js';

/** The largest primes below 2^32 and 2^23. */
const WIDE_PRIME = 2 ** 32 - 5;
const NARROW_PRIME = 2 ** 23 - 15;
const PART_COUNT = 3;

/** Longer keys all get a zero fingerprint. Coordinators reject such keys. */
export const MAX_KEY_BYTES = DEFAULT_LIMITS.maxKeyBytes;

export const FINGERPRINT_SEED_BYTES = 16;

/**
 * An 87-bit universal hash of a key (Carter and Wegman 1979).
 *
 * Each of its three parts is the sum of (byte + 1) × factor over the key, modulo a prime, with a
 * random factor for each position. Two different keys differ at some position, even if only because
 * one of them has ended. Whatever the other factors are, just one value of the factor at that
 * position makes the sums equal. Any two keys therefore collide with a probability of about 2^-87.
 * An attacker cannot raise that probability by choosing keys, because the factors are generated at
 * each start and never leave the process.
 *
 * The sums are exact in a double: 4,096 bytes × 2^8 × 2^32 is 2^52.
 */
export class Fingerprint {
  /** The result of the last {@link compute} call: three parts of 32, 32 and 23 bits. */
  readonly parts = new Int32Array(PART_COUNT);
  readonly #factors: Uint32Array;

  constructor(seed: Uint8Array) {
    const outputLength = PART_COUNT * MAX_KEY_BYTES * Uint32Array.BYTES_PER_ELEMENT;
    const bytes = createHash('shake256', { outputLength }).update(seed).digest();
    this.#factors = new Uint32Array(new Uint8Array(bytes).buffer);
  }

  /**
   * Computes the key's fingerprint into {@link parts}. All parts are zero if the key is too long.
   */
  compute(key: Uint8Array): void {
    const factors = this.#factors;
    let a = 0;
    let b = 0;
    let c = 0;
    const length = key.length > MAX_KEY_BYTES ? 0 : key.length;
    for (let i = 0, factorIndex = 0; i < length; i++, factorIndex += PART_COUNT) {
      const term = (key[i] as number) + 1;
      a += term * (factors[factorIndex] as number);
      b += term * (factors[factorIndex + 1] as number);
      c += term * (factors[factorIndex + 2] as number);
    }
    this.parts[0] = scatter(modulo(a, WIDE_PRIME));
    this.parts[1] = scatter(modulo(b, WIDE_PRIME));
    this.parts[2] = modulo(c, NARROW_PRIME);
  }
}

/** Equivalent to `%` for sums up to 2^52. The operator is much slower beyond 32 bits. */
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

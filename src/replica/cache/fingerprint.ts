import { createHash } from 'node:crypto';
import { DEFAULT_LIMITS } from '../../core/limits.js';

/** The largest primes below 2^32 and 2^23. */
const WIDE_PRIME = 2 ** 32 - 5;
const NARROW_PRIME = 2 ** 23 - 15;
const SUMS = 3;

/** Longer keys have no fingerprint of their own. Coordinators refuse them. */
export const MAX_KEY_BYTES = DEFAULT_LIMITS.maxKeyBytes;

export const FINGERPRINT_SEED_BYTES = 16;

/**
 * 87 bits that stand for a key in memory: a universal hash (Carter and Wegman 1979).
 *
 * Each of three parts is the sum of (byte + 1) × factor over the key, modulo a prime, with a random
 * factor for each position. Two different keys differ at some position, if only in that one has
 * ended. Whatever the other factors are, just one value of the factor there makes the sums equal.
 * So any two keys have the same fingerprint with a chance of about 2^-87. Nobody can choose keys
 * that do worse, because the factors are drawn at each start and never leave the process.
 *
 * The sums are exact in a double: 4,096 bytes × 2^8 × 2^32 is 2^52.
 */
export class Fingerprint {
  /** The parts for the last key: 32, 32 and 23 bits. */
  readonly parts = new Int32Array(SUMS);
  readonly #factors: Uint32Array;

  constructor(seed: Uint8Array) {
    const outputLength = SUMS * MAX_KEY_BYTES * Uint32Array.BYTES_PER_ELEMENT;
    const bytes = createHash('shake256', { outputLength }).update(seed).digest();
    this.#factors = new Uint32Array(new Uint8Array(bytes).buffer);
  }

  /** Sets {@link parts}. They are zero for a key that is too long. */
  take(key: Uint8Array): void {
    const factors = this.#factors;
    let a = 0;
    let b = 0;
    let c = 0;
    const length = key.length > MAX_KEY_BYTES ? 0 : key.length;
    for (let i = 0, at = 0; i < length; i++, at += SUMS) {
      const term = (key[i] as number) + 1;
      a += term * (factors[at] as number);
      b += term * (factors[at + 1] as number);
      c += term * (factors[at + 2] as number);
    }
    this.parts[0] = scatter(modulo(a, WIDE_PRIME));
    this.parts[1] = scatter(modulo(b, WIDE_PRIME));
    this.parts[2] = modulo(c, NARROW_PRIME);
  }
}

/** The same as `%` for sums up to 2^52. Beyond 32 bits, that operator is much slower. */
function modulo(sum: number, prime: number): number {
  return sum - Math.floor(sum / prime) * prime;
}

/**
 * Keys that count up give sums at regular distances, which would crowd some buckets. This is the
 * finalizer of MurmurHash3. It maps different numbers to different ones.
 */
function scatter(sum: number): number {
  let mixed = Math.imul(sum ^ (sum >>> 16), 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
  return mixed ^ (mixed >>> 16);
}

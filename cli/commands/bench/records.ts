import { scatter32, type BenchRandom } from './bench-random.js';

/** Puts cycle through this many pregenerated values. */
const VALUE_POOL_SIZE = 64;
/** Only this many keys are cached, which bounds memory. Others are built on each use. */
const MAX_CACHED_KEYS = 1_000_000;

/**
 * Generates the keys and values that `kvctl bench` writes. Values are random bytes, so that they do
 * not compress.
 */
export class BenchRecords {
  readonly #keys: Uint8Array[] = [];
  readonly #values: readonly Uint8Array[];
  #puts = 0;

  constructor(
    private readonly prefix: string,
    valueBytes: number,
    random: BenchRandom,
  ) {
    this.#values = Array.from({ length: VALUE_POOL_SIZE }, () =>
      Uint8Array.from({ length: valueBytes }, () => random.below(256)),
    );
  }

  /**
   * Returns the key of a record. As in YCSB, it contains a hash of the record number, so
   * consecutive records are not neighbors.
   */
  key(number: number): Uint8Array {
    return number < MAX_CACHED_KEYS
      ? (this.#keys[number] ??= this.#buildKey(number))
      : this.#buildKey(number);
  }

  #buildKey(number: number): Uint8Array {
    return Buffer.from(`${this.prefix}user${scatter32(number).toString(16).padStart(8, '0')}`);
  }

  nextValue(): Uint8Array {
    return this.#values[this.#puts++ % VALUE_POOL_SIZE] as Uint8Array;
  }
}

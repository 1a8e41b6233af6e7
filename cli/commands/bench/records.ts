import { scatter32, type Dice } from './dice.js';

/** Puts cycle through this many pregenerated values. */
const VALUES = 64;
/** Only this many keys are cached, which bounds memory. Others are built on each use. */
const MOST_KEPT = 1_000_000;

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
    dice: Dice,
  ) {
    this.#values = Array.from({ length: VALUES }, () =>
      Uint8Array.from({ length: valueBytes }, () => dice.below(256)),
    );
  }

  /**
   * Returns the key of a record. As in YCSB, it contains a hash of the record number, so
   * consecutive records are not neighbors.
   */
  key(number: number): Uint8Array {
    return number < MOST_KEPT ? (this.#keys[number] ??= this.#made(number)) : this.#made(number);
  }

  #made(number: number): Uint8Array {
    return Buffer.from(`${this.prefix}user${scatter32(number).toString(16).padStart(8, '0')}`);
  }

  nextValue(): Uint8Array {
    return this.#values[this.#puts++ % VALUES] as Uint8Array;
  }
}

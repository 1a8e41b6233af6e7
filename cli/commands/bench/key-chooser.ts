// The random distributions with which `kvctl bench` picks the record for each request. They follow
// the YCSB benchmark.

import { scatter32, type BenchRandom } from './bench-random.js';

export const DISTRIBUTIONS = ['zipfian', 'uniform', 'latest'] as const;
/** `zipfian`: a few records get most requests. `latest`: the newest records get most requests. */
export type Distribution = (typeof DISTRIBUTIONS)[number];

/** Picks the record of a request, from 0 to `count` - 1. */
export type KeyChooser = (count: number) => number;

export function createKeyChooser(distribution: Distribution, random: BenchRandom): KeyChooser {
  switch (distribution) {
    case 'uniform':
      return (count) => random.below(count);
    case 'latest': {
      const zipf = new Zipf(random);
      return (count) => count - 1 - zipf.rank(count);
    }
    case 'zipfian': {
      // As in YCSB, ranks are drawn from a huge constant range and then hashed onto the records. If
      // the range grew with the record count, the set of popular records would change.
      const zipf = new Zipf(random, SCRAMBLED_RANGE, SCRAMBLED_ZETA);
      return (count) => {
        const rank = zipf.rank(SCRAMBLED_RANGE);
        // A rank may exceed 32 bits, so its high bits are folded in before it is hashed.
        return scatter32(rank ^ Math.floor(rank / 0x1_0000_0000)) % count;
      };
    }
  }
}

/** YCSB's constants: ten billion ranks, and the sum of 1/i^0.99 over them. */
const SCRAMBLED_RANGE = 10_000_000_000;
const SCRAMBLED_ZETA = 26.469_028_201_783_02;
/** The skew of the Zipfian distribution. */
const THETA = 0.99;

/**
 * Draws Zipf-distributed ranks, of which 0 is the most likely. The algorithm and the names zeta,
 * eta and theta are from Gray et al. 1994, "Quickly generating billion-record synthetic databases".
 */
export class Zipf {
  #eta = 0;

  /** `zeta` is the sum of 1/i^theta for i from 1 to `count`. */
  constructor(
    private readonly random: BenchRandom,
    private count = 0,
    private zeta = 0,
  ) {
    if (count > 0) this.#setEta();
  }

  /** Draws a rank below `count`. `count` may grow between calls, and must not shrink. */
  rank(count: number): number {
    if (count > this.count) this.#grow(count);
    const drawn = this.random.fraction();
    const scaled = drawn * this.zeta;
    // Ranks 0 and 1 have the weights 1 and 0.5^theta, and are drawn exactly. The formula
    // approximates all others.
    if (scaled < 1) return 0;
    if (scaled < 1 + 0.5 ** THETA) return Math.min(1, count - 1);
    const rank = Math.floor(this.count * (this.#eta * drawn - this.#eta + 1) ** (1 / (1 - THETA)));
    return Math.min(rank, count - 1);
  }

  #grow(count: number): void {
    for (let i = this.count + 1; i <= count; i++) this.zeta += 1 / i ** THETA;
    this.count = count;
    this.#setEta();
  }

  #setEta(): void {
    const zetaOfTwo = 1 + 0.5 ** THETA;
    this.#eta = (1 - (2 / this.count) ** (1 - THETA)) / (1 - zetaOfTwo / this.zeta);
  }
}

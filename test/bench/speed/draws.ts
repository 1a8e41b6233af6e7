// The keys and values of the benchmarks are drawn here, and not by Math.random, which the SDK also
// calls. With the same seed, every build then gets the same requests.

import { createCipheriv, randomInt } from 'node:crypto';

const ZEROS = Buffer.alloc(16);
/** Fixed noise, so large that no store finds anything to compress among neighboring values. */
const POOL = createCipheriv('aes-128-ctr', ZEROS, ZEROS).update(Buffer.alloc(32 * 1024 * 1024));

let state = randomInt(2 ** 32);

export function seedDraws(seed: number): void {
  state = seed;
}

/** Draws a whole number, from the high bits of a linear congruential generator. */
export function below(count: number): number {
  state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
  return Math.floor((state / 2 ** 32) * count);
}

export function someValue(bytes: number): Buffer {
  const at = below(POOL.length - bytes);
  return POOL.subarray(at, at + bytes);
}

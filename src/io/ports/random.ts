import { randomFillSync } from 'node:crypto';

/**
 * The source of randomness for nodes and the SDK. The simulation supplies a seeded one, so that its
 * runs are reproducible.
 */
export interface Random {
  /** Returns a uniformly distributed number in [0, 1), for jitter and sampling. */
  fraction(): number;
  /** Returns `length` unpredictable bytes, for the random ids of writers, nodes and clusters. */
  bytes(length: number): Uint8Array;
}

export const systemRandom: Random = {
  fraction: () => Math.random(),
  bytes: (length) => randomFillSync(new Uint8Array(length)),
};

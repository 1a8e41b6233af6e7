// The latency histogram that nodes record, and the functions with which `kvctl` computes statistics
// from the reported counts (`Durations`).

import type { Durations } from '../wire/messages/reports.js';

/**
 * The buckets' upper bounds, doubling from 0.25 ms to 8.192 s. One more bucket holds all larger
 * values. The bounds must never change, so that the histograms of all nodes can be added up.
 */
export const BUCKETS_MS = Array.from({ length: 16 }, (_, index) => 0.25 * 2 ** index);

export class Histogram {
  readonly #counts = new Float64Array(BUCKETS_MS.length + 1);
  #sumMs = 0;

  observe(ms: number): void {
    // The bucket is ceil(log2(ms / 0.25)), computed without a logarithm: for a whole number n,
    // ceil(log2(n)) is the bit length of n - 1, which is 32 minus its leading zeros. So a duration
    // of 3 ms falls into bucket 4, whose bound is 4 ms. Bucket 16 holds everything above the last
    // bound.
    const bucket = ms <= 0.25 ? 0 : ms > 8_192 ? 16 : 32 - Math.clz32(Math.ceil(ms * 4) - 1);
    (this.#counts[bucket] as number)++;
    this.#sumMs += ms;
  }

  report(): Durations {
    return { counts: [...this.#counts], sumMs: this.#sumMs };
  }
}

export function sum(numbers: readonly number[]): number {
  return numbers.reduce((total, each) => total + each, 0);
}

/**
 * Returns what was observed between two readings: the sum of the histograms `now`, minus the sum of
 * those `before`.
 */
export function subtractHistograms(
  before: readonly Durations[],
  now: readonly Durations[],
): Durations {
  const increase = (pick: (durations: Durations) => number) =>
    sum(now.map(pick)) - sum(before.map(pick));
  return {
    counts: [...BUCKETS_MS, Infinity].map((_, index) =>
      increase(({ counts }) => counts[index] ?? 0),
    ),
    sumMs: increase(({ sumMs }) => sumMs),
  };
}

/** Returns the mean, or 0 if nothing was observed. */
export function meanMs({ counts, sumMs }: Durations): number {
  return sumMs / Math.max(sum(counts), 1);
}

/**
 * Estimates a quantile (0 to 1) by interpolating within its bucket, as Prometheus does. Returns
 * undefined if nothing was observed.
 */
export function quantileMs({ counts }: Durations, quantile: number): number | undefined {
  let rank = sum(counts) * quantile;
  for (const [index, count] of counts.entries()) {
    const lowMs = BUCKETS_MS[index - 1] ?? 0;
    const highMs = BUCKETS_MS[index] ?? lowMs;
    if (count > 0 && rank <= count) return lowMs + ((highMs - lowMs) * rank) / count;
    rank -= count;
  }
  return undefined;
}

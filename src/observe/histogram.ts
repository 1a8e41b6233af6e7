// The latency histogram that nodes record, and the functions with which `kvctl` computes statistics
// from the reported counts (`Durations`).

import type { Durations } from '../wire/messages/reports.js';

/**
 * The buckets' upper bounds, doubling from 0.25 ms to 8.192 s. One more bucket holds all larger
 * values. The bounds must never change, so that the histograms of all nodes can be added up.
 */
export const BUCKETS_MS = Array.from({ length: 16 }, (_, at) => 0.25 * 2 ** at);

export class Histogram {
  readonly #counts = new Float64Array(BUCKETS_MS.length + 1);
  #sumMs = 0;

  observe(ms: number): void {
    // The bucket is ceil(log2(ms / 0.25)), computed by counting leading zeros.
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
export function deltaOf(before: readonly Durations[], now: readonly Durations[]): Durations {
  const grown = (pick: (of: Durations) => number) => sum(now.map(pick)) - sum(before.map(pick));
  return {
    counts: [...BUCKETS_MS, Infinity].map((_, at) => grown(({ counts }) => counts[at] ?? 0)),
    sumMs: grown(({ sumMs }) => sumMs),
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
export function quantileMs({ counts }: Durations, share: number): number | undefined {
  let rank = sum(counts) * share;
  for (const [at, count] of counts.entries()) {
    const lowMs = BUCKETS_MS[at - 1] ?? 0;
    const highMs = BUCKETS_MS[at] ?? lowMs;
    if (count > 0 && rank <= count) return lowMs + ((highMs - lowMs) * rank) / count;
    rank -= count;
  }
  return undefined;
}

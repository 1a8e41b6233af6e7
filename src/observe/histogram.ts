import type { Durations } from '../wire/messages/reports.js';

/** Upper bounds: 0.25 ms, doubled up to 8.192 s. They never change, so that all nodes add up. */
export const BUCKETS_MS = Array.from({ length: 16 }, (_, at) => 0.25 * 2 ** at);

export class Histogram {
  readonly #counts = new Float64Array(BUCKETS_MS.length + 1);
  #sumMs = 0;

  observe(ms: number): void {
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

/** The sum of the histograms `now`, minus the sum of those `before`. */
export function deltaOf(before: readonly Durations[], now: readonly Durations[]): Durations {
  const grown = (pick: (of: Durations) => number) => sum(now.map(pick)) - sum(before.map(pick));
  return {
    counts: [...BUCKETS_MS, Infinity].map((_, at) => grown(({ counts }) => counts[at] ?? 0)),
    sumMs: grown(({ sumMs }) => sumMs),
  };
}

/** 0 if nothing was observed. */
export function meanMs({ counts, sumMs }: Durations): number {
  return sumMs / Math.max(sum(counts), 1);
}

/** Interpolated within its bucket, as Prometheus does. Undefined if nothing was observed. */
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

import { createHistogram } from 'node:perf_hooks';

/** The histogram's upper bound: 10 minutes, in microseconds. Longer latencies are clamped to it. */
const MAX_LATENCY_US = 600_000_000;

/**
 * A histogram of the latencies of one kind of operation, with three significant digits. `kvctl
 * bench` and the staleness probe use it.
 */
export class Latencies {
  /** How long the operations were run. The caller sets this. */
  durationMs = 0;
  readonly #histogram = createHistogram({ lowest: 1, highest: MAX_LATENCY_US, figures: 3 });

  record(latencyMs: number): void {
    this.#histogram.record(Math.min(Math.max(Math.round(latencyMs * 1_000), 1), MAX_LATENCY_US));
  }

  add(other: Latencies): void {
    this.#histogram.add(other.#histogram);
  }

  get count(): number {
    return this.#histogram.count;
  }

  summary() {
    const percentileMs = (percentile: number) => this.#histogram.percentile(percentile) / 1_000;
    return {
      count: this.count,
      // The mean of an empty histogram is NaN.
      meanMs: this.count === 0 ? 0 : Math.round(this.#histogram.mean) / 1_000,
      p50Ms: percentileMs(50),
      p90Ms: percentileMs(90),
      p99Ms: percentileMs(99),
      p999Ms: percentileMs(99.9),
      maxMs: this.#histogram.max / 1_000,
    };
  }
}

export type LatencySummary = ReturnType<Latencies['summary']>;

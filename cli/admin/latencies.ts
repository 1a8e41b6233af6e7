import { createHistogram } from 'node:perf_hooks';
import { KvError } from '../../src/core/errors.js';
import type { Extent } from '../commands/bench/load.js';

const LONGEST_US = 600_000_000;

/** Latencies of one kind of operation, with three significant digits. */
export class Latencies {
  /** For how long the operations were run. */
  durationMs = 0;
  readonly #histogram = createHistogram({ lowest: 1, highest: LONGEST_US, figures: 3 });

  record(latencyMs: number): void {
    this.#histogram.record(Math.min(Math.max(Math.round(latencyMs * 1_000), 1), LONGEST_US));
  }

  add(other: Latencies): void {
    this.#histogram.add(other.#histogram);
  }

  get count(): number {
    return this.#histogram.count;
  }

  summary() {
    const at = (percentile: number) => this.#histogram.percentile(percentile) / 1_000;
    return {
      count: this.count,
      // The mean of an empty histogram is NaN.
      meanMs: this.count === 0 ? 0 : Math.round(this.#histogram.mean) / 1_000,
      p50Ms: at(50),
      p90Ms: at(90),
      p99Ms: at(99),
      p999Ms: at(99.9),
      maxMs: this.#histogram.max / 1_000,
    };
  }
}

export type LatencySummary = ReturnType<Latencies['summary']>;

/** What has been measured of some kinds of operation. */
class Tally<Kind extends string> {
  /** How many operations failed, by error code. */
  readonly errors: Record<string, number> = {};
  firstError: unknown;
  /** Reads that found no record, or compare-and-sets that found another version. */
  misses = 0;
  /** For how long a mix of the kinds was run. */
  durationMs = 0;
  readonly #latencies = new Map<Kind, Latencies>();

  of(kind: Kind): Latencies {
    let latencies = this.#latencies.get(kind);
    if (latencies === undefined) this.#latencies.set(kind, (latencies = new Latencies()));
    return latencies;
  }

  /** Counts an operation that began at `beganMs`. Never rejects. */
  async count(kind: Kind, beganMs: number, operation: Promise<unknown>): Promise<void> {
    try {
      await operation;
      this.of(kind).record(performance.now() - beganMs);
    } catch (error) {
      this.firstError ??= error;
      const code = error instanceof KvError ? error.code : 'INTERNAL';
      this.errors[code] = (this.errors[code] ?? 0) + 1;
    }
  }
}

export abstract class Benchmark<Kind extends string> {
  protected tally = new Tally<Kind>();

  /** Runs the operations for `extent`, and adds to the result. */
  abstract measure(extent: Extent): Promise<void>;

  /** Runs the operations without measuring, so that caches and compiled code are ready. */
  async warmUp(durationMs: number): Promise<void> {
    await this.measure({ operations: Infinity, durationMs });
    this.tally = new Tally();
  }
}

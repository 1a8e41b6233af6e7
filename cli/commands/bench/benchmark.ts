// The base class of the benchmarks that `kvctl bench` runs, and the measurements that they collect.

import { KvError } from '../../../src/core/errors.js';
import type { RunLimit } from './load.js';
import { Latencies } from '../../admin/latencies.js';

/** The latencies, by kind of operation, and the errors of a benchmark. */
class Measurements<Kind extends string> {
  /** How many operations failed, by error code. */
  readonly errors: Record<string, number> = {};
  firstError: unknown;
  /** Reads that found no record, or compare-and-sets that found another version. */
  misses = 0;
  /** The total measuring time, for benchmarks that run all kinds of operation together. */
  durationMs = 0;
  readonly #latencies = new Map<Kind, Latencies>();

  latenciesOf(kind: Kind): Latencies {
    let latencies = this.#latencies.get(kind);
    if (latencies === undefined) this.#latencies.set(kind, (latencies = new Latencies()));
    return latencies;
  }

  /**
   * Awaits an operation that started at `startedAtMs`, and records its latency or error. Never
   * rejects.
   */
  async track(kind: Kind, startedAtMs: number, operation: Promise<unknown>): Promise<void> {
    try {
      await operation;
      this.latenciesOf(kind).record(performance.now() - startedAtMs);
    } catch (error) {
      this.firstError ??= error;
      const code = error instanceof KvError ? error.code : 'INTERNAL';
      this.errors[code] = (this.errors[code] ?? 0) + 1;
    }
  }
}

export abstract class Benchmark<Kind extends string> {
  protected measurements = new Measurements<Kind>();

  /** Runs operations until `limit` is reached, and records their latencies and errors. */
  abstract measure(limit: RunLimit): Promise<void>;

  /** Runs operations and discards the measurements, so that caches and compiled code are warm. */
  async warmUp(durationMs: number): Promise<void> {
    await this.measure({ operations: Infinity, durationMs });
    this.measurements = new Measurements();
  }
}

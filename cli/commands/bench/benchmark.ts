import { KvError } from '../../../src/core/errors.js';
import type { Extent } from './load.js';
import { Latencies } from '../../admin/latencies.js';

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

import type { Kv, Version } from '../../../src/index.js';
import { BenchRandom } from './bench-random.js';
import { runClosedLoop, type RunLimit } from './load.js';
import { BenchRecords } from './records.js';
import { computeRatePerSecond } from '../../output/format.js';
import { Benchmark } from './benchmark.js';
import type { BenchOptions } from './bench-run.js';

/** While records are loaded, progress is reported after this many. */
const PROGRESS_STEP = 1_000;

/** The kinds of operation that are measured, one after another in this order. */
const KINDS = ['QUORUM put', 'compare-and-set', 'QUORUM get', 'LINEARIZABLE get'] as const;
type CasOperation = (typeof KINDS)[number];

const QUORUM = { consistency: 'QUORUM' } as const;
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

/**
 * The benchmark behind `kvctl bench --workload cas`. It compares uncontended compare-and-sets and
 * LINEARIZABLE gets with QUORUM puts and gets.
 *
 * At most one operation per record is in flight, so `records` must be at least `inFlight`. Each
 * compare-and-set expects the version that the previous one wrote to its record.
 */
export class CasRun extends Benchmark<CasOperation> {
  readonly #quorumRecords: BenchRecords;
  readonly #casRecords: BenchRecords;
  /** The last known version of each record in `#casRecords`, by record number. */
  readonly #versions: Version[] = [];
  /** A ring buffer of the numbers of the records that have no operation in flight. */
  readonly #freeRecords: number[];
  #readPosition = 0;
  #writePosition = 0;

  constructor(
    private readonly kv: Kv<Uint8Array>,
    private readonly options: BenchOptions,
  ) {
    super();
    const random = new BenchRandom(options.seed);
    const { prefix, valueBytes } = options;
    this.#quorumRecords = new BenchRecords(`${prefix}quorum/`, valueBytes, random);
    this.#casRecords = new BenchRecords(`${prefix}cas/`, valueBytes, random);
    this.#freeRecords = Array.from({ length: options.records }, (_, number) => number);
  }

  /** Stores all records of both kinds. Throws the first failure. */
  async load(onProgress: (stored: number) => void): Promise<void> {
    let next = 0;
    const store = async () => {
      const number = next++;
      const value = this.#quorumRecords.nextValue();
      await this.kv.put(this.#quorumRecords.key(number), value, QUORUM);
      const { version } = await this.kv.put(this.#casRecords.key(number), value, LINEARIZABLE);
      this.#versions[number] = version;
      if (next % PROGRESS_STEP === 0) onProgress(next);
    };
    const { records, inFlight } = this.options;
    await runClosedLoop(store, inFlight, { operations: records, durationMs: Infinity });
    onProgress(records);
  }

  /** Measures each kind of operation up to `limit`, and adds to the result. */
  async measure(limit: RunLimit): Promise<void> {
    const { inFlight } = this.options;
    for (const operation of KINDS) {
      const run = (startedAtMs: number) => this.#runOnFreeRecord(operation, startedAtMs);
      this.measurements.latenciesOf(operation).durationMs += await runClosedLoop(
        run,
        inFlight,
        limit,
      );
    }
  }

  /**
   * Returns the measurements, the number of compare-and-sets that found another version (`lost`),
   * and two throughput ratios. Throws the first failure if some kind of operation never succeeded.
   */
  result() {
    const ratio = (a: CasOperation, b: CasOperation) =>
      Math.round((this.#summarize(a).perSecond / this.#summarize(b).perSecond) * 100) / 100;
    return {
      measures: Object.fromEntries(KINDS.map((kind) => [kind, this.#summarize(kind)])),
      lost: this.measurements.misses,
      errors: this.measurements.errors,
      casOfPuts: ratio('compare-and-set', 'QUORUM put'),
      linearOfQuorumGets: ratio('LINEARIZABLE get', 'QUORUM get'),
    };
  }

  async #runOnFreeRecord(operation: CasOperation, startedAtMs: number): Promise<void> {
    const { records } = this.options;
    const number = this.#freeRecords[this.#readPosition++ % records] as number;
    await this.measurements.track(operation, startedAtMs, this.#execute(operation, number));
    this.#freeRecords[this.#writePosition++ % records] = number;
  }

  #execute(operation: CasOperation, number: number): Promise<unknown> {
    switch (operation) {
      case 'QUORUM put':
        return this.kv.put(
          this.#quorumRecords.key(number),
          this.#quorumRecords.nextValue(),
          QUORUM,
        );
      case 'QUORUM get':
        return this.kv.get(this.#quorumRecords.key(number), QUORUM);
      case 'LINEARIZABLE get':
        return this.kv.get(this.#casRecords.key(number), LINEARIZABLE);
      case 'compare-and-set':
        return this.#compareAndSet(number);
    }
  }

  async #compareAndSet(number: number): Promise<void> {
    const version = this.#versions[number] as Version;
    const value = this.#casRecords.nextValue();
    const result = await this.kv.cas(this.#casRecords.key(number), { expect: { version } }, value);
    if (result.swapped) {
      this.#versions[number] = result.version;
    } else {
      // The record has another version. Even without contention, that happens if an earlier
      // compare-and-set took effect although it reported an error.
      this.measurements.misses++;
      if (result.found !== undefined) this.#versions[number] = result.found.version;
    }
  }

  #summarize(operation: CasOperation) {
    const latencies = this.measurements.latenciesOf(operation);
    if (latencies.count === 0 && this.measurements.firstError !== undefined)
      throw this.measurements.firstError;
    return {
      ...latencies.summary(),
      perSecond: computeRatePerSecond(latencies.count, latencies.durationMs),
    };
  }
}

// Runs one YCSB-style workload against the cluster for `kvctl bench`: loads the records, issues a
// random mix of operations, and collects their latencies.

import { prefixEnd } from '../../../src/core/scans/key-range.js';
import { sum } from '../../../src/observe/histogram.js';
import type { Codec, Kv } from '../../../src/index.js';
import { AcknowledgedPrefix } from '../import/acknowledged-prefix.js';
import { BenchRandom } from './bench-random.js';
import { createKeyChooser, type KeyChooser } from './key-chooser.js';
import { runClosedLoop, runOpenLoop, type RunLimit } from './load.js';
import { BenchRecords } from './records.js';
import {
  createOperationChooser,
  OPERATIONS,
  type OperationKind,
  type Workload,
} from './workloads.js';
import { Benchmark } from './benchmark.js';
import { computeRatePerSecond } from '../../output/format.js';

/** While records are loaded, progress is reported after this many. */
const PROGRESS_STEP = 1_000;

export interface BenchOptions {
  readonly records: number;
  readonly valueBytes: number;
  readonly inFlight: number;
  /**
   * The number of operations to start per second (open loop). If undefined, `inFlight` operations
   * are kept running (closed loop).
   */
  readonly rate?: number;
  readonly prefix: string;
  readonly seed: number;
}

const LOAD_IN_FLIGHT = 512;
/**
 * Limits concurrent puts while large values are loaded. Otherwise the last ones would miss their
 * deadline.
 */
const LOAD_BYTES_IN_FLIGHT = 16 * 1024 * 1024;
const MAX_SCAN_KEYS = 100;

/** Passes values on without a copy. This is safe because the benchmark never changes a value. */
export const sharedBytesCodec: Codec<Uint8Array> = {
  name: 'shared bytes',
  encode: (value) => value,
  decode: (bytes) => bytes,
};

export class BenchRun extends Benchmark<OperationKind> {
  readonly #random: BenchRandom;
  readonly #records: BenchRecords;
  readonly #chooseOperation: () => OperationKind;
  readonly #chooseRecord: KeyChooser;
  /** The exclusive upper bound of scans. */
  readonly #scanEnd: Uint8Array | undefined;
  /** The number of the next record to insert. */
  #nextRecord: number;
  /**
   * Counts the leading records whose inserts have all finished. Operations choose only among those.
   */
  readonly #inserted: AcknowledgedPrefix;

  constructor(
    private readonly kv: Kv<Uint8Array>,
    private readonly options: BenchOptions,
    { shares, distribution }: Workload,
  ) {
    super();
    this.#random = new BenchRandom(options.seed);
    this.#records = new BenchRecords(options.prefix, options.valueBytes, this.#random);
    this.#chooseOperation = createOperationChooser(shares, this.#random);
    this.#chooseRecord = createKeyChooser(distribution, this.#random);
    this.#scanEnd = prefixEnd(Buffer.from(options.prefix));
    this.#nextRecord = options.records;
    this.#inserted = new AcknowledgedPrefix(options.records);
  }

  /**
   * Stores the initial records. Throws the first failure, because the workload needs all of them
   * for a valid measurement.
   */
  async load(onProgress: (stored: number) => void): Promise<void> {
    let nextRecord = 0;
    let stored = 0;
    const store = async () => {
      await this.kv.put(this.#records.key(nextRecord++), this.#records.nextValue());
      if (++stored % PROGRESS_STEP === 0) onProgress(stored);
    };
    const maxPutsByBytes = Math.ceil(LOAD_BYTES_IN_FLIGHT / Math.max(1, this.options.valueBytes));
    // The limit of this run: one put per record, however long it takes.
    const runLimit = { operations: this.options.records, durationMs: Infinity };
    await runClosedLoop(store, Math.min(LOAD_IN_FLIGHT, maxPutsByBytes), runLimit);
    onProgress(stored);
  }

  async measure(limit: RunLimit): Promise<void> {
    const { inFlight, rate } = this.options;
    const run = (startedAtMs: number) => {
      const operation = this.#chooseOperation();
      return this.measurements.track(operation, startedAtMs, this.#execute(operation));
    };
    this.measurements.durationMs += await (rate === undefined
      ? runClosedLoop(run, inFlight, limit)
      : runOpenLoop(run, rate, inFlight, limit));
  }

  /** Returns everything measured so far. Throws the first failure if no operation succeeded. */
  result() {
    const { errors, firstError } = this.measurements;
    const summaries = OPERATIONS.map(
      (kind) => [kind, this.measurements.latenciesOf(kind).summary()] as const,
    );
    const operations = sum(summaries.map(([, { count }]) => count));
    if (operations === 0 && firstError !== undefined) throw firstError;
    return {
      seconds: Math.round(this.measurements.durationMs) / 1_000,
      operations,
      perSecond: computeRatePerSecond(operations, this.measurements.durationMs),
      errors,
      firstError: firstError instanceof Error ? firstError.message : undefined,
      missing: this.measurements.misses,
      latencies: Object.fromEntries(summaries.filter(([, { count }]) => count > 0)),
    };
  }

  #execute(operation: OperationKind): Promise<unknown> {
    switch (operation) {
      case 'read':
        return this.#read(this.#chooseKey());
      case 'update':
        return this.kv.put(this.#chooseKey(), this.#records.nextValue());
      case 'insert':
        return this.#insert();
      case 'scan':
        return this.#scan();
      case 'modify':
        return this.#modify();
    }
  }

  async #read(key: Uint8Array): Promise<void> {
    if ((await this.kv.get(key)) === undefined) this.measurements.misses++;
  }

  async #insert(): Promise<void> {
    const number = this.#nextRecord++;
    try {
      await this.kv.put(this.#records.key(number), this.#records.nextValue());
    } finally {
      // A failed insert counts as done too. Otherwise no later record would ever be read. `kvctl
      // import` also tracks file offsets with this class, which are not needed here.
      this.#inserted.markDone(number, /* endByte */ 0);
    }
  }

  async #scan(): Promise<void> {
    const limit = 1 + this.#random.below(MAX_SCAN_KEYS);
    const entries = this.kv.scan({
      gte: this.#chooseKey(),
      lt: this.#scanEnd,
      limit,
      pageSize: limit,
    });
    // Reads and discards the entries.
    for await (const _ of entries);
  }

  async #modify(): Promise<void> {
    const key = this.#chooseKey();
    await this.#read(key);
    await this.kv.put(key, this.#records.nextValue());
  }

  #chooseKey(): Uint8Array {
    return this.#records.key(this.#chooseRecord(this.#inserted.records));
  }
}

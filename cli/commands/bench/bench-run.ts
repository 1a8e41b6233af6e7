// Runs one YCSB-style workload against the cluster for `kvctl bench`: loads the records, issues a
// random mix of operations, and collects their latencies.

import { prefixEnd } from '../../../src/core/scans/key-range.js';
import { sum } from '../../../src/observe/histogram.js';
import type { Codec, Kv } from '../../../src/index.js';
import { AcknowledgedPrefix } from '../import/acknowledged-prefix.js';
import { Dice } from './dice.js';
import { createKeyChooser, type KeyChooser } from './key-chooser.js';
import { runClosedLoop, runOpenLoop, type Extent } from './load.js';
import { BenchRecords } from './records.js';
import { createMix, OPERATIONS, type OperationKind, type Workload } from './workloads.js';
import { Benchmark } from './benchmark.js';
import { perSecondOf } from '../../output/format.js';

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
const LONGEST_SCAN = 100;

/** Passes values on without a copy. This is safe because the benchmark never changes a value. */
export const sharedBytesCodec: Codec<Uint8Array> = {
  name: 'shared bytes',
  encode: (value) => value,
  decode: (bytes) => bytes,
};

export class BenchRun extends Benchmark<OperationKind> {
  readonly #dice: Dice;
  readonly #store: BenchRecords;
  readonly #mix: () => OperationKind;
  readonly #choose: KeyChooser;
  /** The exclusive upper bound of scans. */
  readonly #end: Uint8Array | undefined;
  /** The number of the next record to insert. */
  #next: number;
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
    this.#dice = new Dice(options.seed);
    this.#store = new BenchRecords(options.prefix, options.valueBytes, this.#dice);
    this.#mix = createMix(shares, this.#dice);
    this.#choose = createKeyChooser(distribution, this.#dice);
    this.#end = prefixEnd(Buffer.from(options.prefix));
    this.#next = options.records;
    this.#inserted = new AcknowledgedPrefix(options.records);
  }

  /**
   * Stores the initial records. Throws the first failure, because the workload needs all of them
   * for a valid measurement.
   */
  async load(onProgress: (stored: number) => void): Promise<void> {
    let next = 0;
    let stored = 0;
    const store = async () => {
      await this.kv.put(this.#store.key(next++), this.#store.nextValue());
      if (++stored % 1_000 === 0) onProgress(stored);
    };
    const fitting = Math.ceil(LOAD_BYTES_IN_FLIGHT / Math.max(1, this.options.valueBytes));
    const all = { operations: this.options.records, durationMs: Infinity };
    await runClosedLoop(store, Math.min(LOAD_IN_FLIGHT, fitting), all);
    onProgress(stored);
  }

  async measure(extent: Extent): Promise<void> {
    const { inFlight, rate } = this.options;
    const run = (beganMs: number) => {
      const operation = this.#mix();
      return this.tally.count(operation, beganMs, this.#carryOut(operation));
    };
    this.tally.durationMs += await (rate === undefined
      ? runClosedLoop(run, inFlight, extent)
      : runOpenLoop(run, rate, inFlight, extent));
  }

  /** Returns everything measured so far. Throws the first failure if no operation succeeded. */
  result() {
    const { errors, firstError } = this.tally;
    const all = OPERATIONS.map((kind) => [kind, this.tally.of(kind).summary()] as const);
    const operations = sum(all.map(([, { count }]) => count));
    if (operations === 0 && firstError !== undefined) throw firstError;
    return {
      seconds: Math.round(this.tally.durationMs) / 1_000,
      operations,
      perSecond: perSecondOf(operations, this.tally.durationMs),
      errors,
      firstError: firstError instanceof Error ? firstError.message : undefined,
      missing: this.tally.misses,
      latencies: Object.fromEntries(all.filter(([, { count }]) => count > 0)),
    };
  }

  #carryOut(operation: OperationKind): Promise<unknown> {
    switch (operation) {
      case 'read':
        return this.#read(this.#chosenKey());
      case 'update':
        return this.kv.put(this.#chosenKey(), this.#store.nextValue());
      case 'insert':
        return this.#insert();
      case 'scan':
        return this.#scan();
      case 'modify':
        return this.#modify();
    }
  }

  async #read(key: Uint8Array): Promise<void> {
    if ((await this.kv.get(key)) === undefined) this.tally.misses++;
  }

  async #insert(): Promise<void> {
    const number = this.#next++;
    try {
      await this.kv.put(this.#store.key(number), this.#store.nextValue());
    } finally {
      // A failed insert counts as done too. Otherwise no later record would ever be read.
      this.#inserted.done(number, 0);
    }
  }

  async #scan(): Promise<void> {
    const limit = 1 + this.#dice.below(LONGEST_SCAN);
    const entries = this.kv.scan({ gte: this.#chosenKey(), lt: this.#end, limit, pageSize: limit });
    for await (const _ of entries);
  }

  async #modify(): Promise<void> {
    const key = this.#chosenKey();
    await this.#read(key);
    await this.kv.put(key, this.#store.nextValue());
  }

  #chosenKey(): Uint8Array {
    return this.#store.key(this.#choose(this.#inserted.records));
  }
}

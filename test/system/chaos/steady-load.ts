import { setTimeout as sleep } from 'node:timers/promises';
import { Latencies } from '../../../cli/admin/latencies.js';
import type { Kv } from '../../../src/index.js';

const KEYS = 20_000;
const VALUE_BYTES = 100;
const TICK_MS = 2;
const ADD_EVERY_MS = 100;
const SHOWN_FAILURES = 5;
const COUNTER = 'steady/count';

/**
 * What an application does during an upgrade: QUORUM puts and gets at a fixed rate, and additions
 * to one counter, all with the default timeout. One connection writes a key and the next one reads
 * it, so SDKs of different releases check each other.
 */
export class SteadyLoad {
  /** Replace it to begin another measurement. Latency counts from when an operation was due. */
  latencies = new Latencies();
  readonly #connections: readonly Kv<string>[];
  readonly #problem: (text: string) => void;
  /** By key: the highest acknowledged value. The values of a key grow. */
  readonly #acknowledged = new Map<string, number>();
  #added = 0;
  /** An addition that failed may have taken effect. It is the last one. */
  #unsure = 0;
  #failures = 0;

  constructor(connections: readonly Kv<string>[], problem: (text: string) => void) {
    this.#connections = connections;
    this.#problem = problem;
  }

  /** Runs until `signal` is aborted, and then checks that nothing was lost. */
  async run(perSecond: number, signal: AbortSignal): Promise<void> {
    const adding = this.#noting(this.#add(signal));
    const inFlight = new Set<Promise<unknown>>();
    const startMs = performance.now();
    for (let number = 0; !signal.aborted; number++) {
      const dueMs = startMs + (number * 1_000) / perSecond;
      if (dueMs > performance.now()) await sleep(Math.max(TICK_MS, dueMs - performance.now()));
      const { latencies } = this;
      const operation: Promise<unknown> = this.#noting(this.#operate(number)).finally(() => {
        latencies.record(performance.now() - dueMs);
        inFlight.delete(operation);
      });
      inFlight.add(operation);
    }
    await Promise.all([...inFlight, adding]);
    if (this.#failures > 0) this.#problem(`failed requests: ${this.#failures}`);
    for (const kv of this.#connections) await this.#checkAll(kv);
  }

  async #operate(number: number): Promise<void> {
    const index = (number >> 1) % KEYS;
    const kv = this.#connections[index % this.#connections.length] as Kv<string>;
    if (number % 2 === 0) {
      const key = `steady/${index}`;
      await kv.put(key, String(number).padEnd(VALUE_BYTES));
      this.#acknowledged.set(key, Math.max(number, this.#acknowledged.get(key) ?? 0));
    } else {
      // Far enough back that its put has usually been acknowledged.
      const key = `steady/${(index + KEYS - 101) % KEYS}`;
      const acknowledged = this.#acknowledged.get(key) ?? -1;
      this.#check(key, acknowledged, await kv.get(key));
    }
  }

  /** The SDKs take turns, because one that adds by compare-and-set can keep losing to the other. */
  async #add(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const kv = this.#connections[this.#added % this.#connections.length] as Kv<string>;
      this.#unsure = 1;
      await kv.counter(COUNTER).add(1);
      this.#unsure = 0;
      this.#added++;
      await sleep(ADD_EVERY_MS);
    }
  }

  async #checkAll(kv: Kv<string>): Promise<void> {
    const written = [...this.#acknowledged];
    const values = await kv.getMany(written.map(([key]) => key));
    for (const [at, [key, number]] of written.entries()) this.#check(key, number, values[at]);
    const sum = await kv.counter(COUNTER).get();
    if (sum !== this.#added && sum !== this.#added + this.#unsure)
      this.#problem(`${this.#added} additions gave the sum ${sum}`);
  }

  #check(key: string, acknowledged: number, value = '-1'): void {
    if (Number(value) < acknowledged) this.#problem(`a read of ${key} missed an acknowledged put`);
  }

  #noting(work: Promise<void>): Promise<void> {
    return work.catch((error: unknown) => {
      if (this.#failures++ < SHOWN_FAILURES) this.#problem(`a request failed: ${String(error)}`);
    });
  }
}

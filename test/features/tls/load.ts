import type { Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';

/** Writes, reads back and counts without a pause, until it is disposed. Then it closes `kv`. */
export class Load implements AsyncDisposable {
  readonly failures: string[] = [];
  readonly #kv: Kv<string>;
  readonly #running: Promise<void>;
  #rounds = 0;
  #stopped = false;

  constructor(kv: Kv<string>, name: string) {
    this.#kv = kv;
    this.#running = this.#run(name);
  }

  /** Resolves when some more requests have ended. */
  async goesOn(): Promise<void> {
    const wanted = this.#rounds + 5;
    await eventually('requests end', () => this.#rounds >= wanted, 60_000);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopped = true;
    await this.#running;
    await this.#kv.close();
  }

  async #run(name: string): Promise<void> {
    while (!this.#stopped) {
      const round = ++this.#rounds;
      const key = `${name}/${round % 100}`;
      try {
        await this.#kv.put(key, `${round}`);
        const seen = [await this.#kv.get(key), await this.#kv.counter(name).add(1)];
        if (seen.some((value) => Number(value) !== round))
          this.failures.push(`${seen.join()} in round ${round}`);
      } catch (error) {
        this.failures.push(String(error));
      }
    }
  }
}

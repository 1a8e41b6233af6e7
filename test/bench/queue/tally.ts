import type { JobData } from './client.js';
import { nowMs } from './producer.js';

/** Longer than a lease, after which a job whose claim was lost runs after all. */
const STALLED_MS = 60_000;

/** Records which jobs of a queue have run. A job that runs twice counts once. */
export class Tally {
  readonly #numbers = new Set<number>();
  #lastRunMs = 0;
  #onRun = (): void => {};

  record({ number }: JobData): void {
    if (this.#numbers.has(number)) return;
    this.#numbers.add(number);
    this.#lastRunMs = nowMs();
    this.#onRun();
  }

  /** Resolves with the time at which the last of this many jobs ran. Rejects if they stall. */
  until(jobs: number): Promise<number> {
    return new Promise((resolve, reject) => {
      const stalled = setTimeout(() => {
        reject(new Error(`only ${this.#numbers.size} of ${jobs} jobs have run`));
      }, STALLED_MS);
      this.#onRun = () => {
        if (this.#numbers.size < jobs) {
          stalled.refresh();
          return;
        }
        clearTimeout(stalled);
        resolve(this.#lastRunMs);
      };
      this.#onRun();
    });
  }
}

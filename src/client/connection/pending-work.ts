import type { Timers } from '../../io/ports/timers.js';

/** Counts the requests and calls that `close` waits for. */
export class PendingWork {
  #count = 0;
  #onIdle: (() => void) | undefined;

  begin(): void {
    this.#count++;
  }

  end(): void {
    if (--this.#count === 0) this.#onIdle?.();
  }

  /** Runs `task`, which counts as pending even between its requests. */
  async track<T>(task: () => Promise<T>): Promise<T> {
    this.begin();
    try {
      return await task();
    } finally {
      this.end();
    }
  }

  /** Resolves when nothing is in flight, or after `graceMs`. */
  async waitUntilIdle(timers: Timers, graceMs: number): Promise<void> {
    if (this.#count === 0) return;
    let hasTimedOut = false;
    const cancel = timers.after(graceMs, () => {
      hasTimedOut = true;
      this.#onIdle?.();
    });
    // A request that ends may start another, so check again after every notification.
    const isDone = () => hasTimedOut || this.#count === 0;
    while (!isDone()) await new Promise<void>((resolve) => (this.#onIdle = resolve));
    cancel();
  }
}

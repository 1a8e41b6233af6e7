import type { Clock } from '../io/ports/clock.js';
import type { Timers } from '../io/ports/timers.js';

/**
 * A set of timed waits, on the monotonic clock, that can be canceled together. Gossip uses it so
 * that no timer outlives the node.
 */
export class CancelableWaits {
  /** The callbacks that end the pending waits. */
  readonly #ends = new Set<() => void>();
  stopped = false;

  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
  ) {}

  /** Resolves with false at `atMs`, or when the node stops. */
  until(atMs: number): Promise<boolean> {
    return this.within(undefined, atMs);
  }

  /** Ends all waits. Later ones end at once. */
  stop(): void {
    this.stopped = true;
    for (const end of this.#ends) end();
  }

  /**
   * Resolves with the given promise's result, or with false at `untilMs` or when the node stops. To
   * wait only for the time, pass undefined. A promise that never settles would keep all its waiters
   * in memory.
   */
  within(response: Promise<boolean> | undefined, untilMs: number): Promise<boolean> {
    return new Promise((resolve) => {
      if (this.stopped) {
        resolve(false);
        return;
      }
      const finish = (value: boolean): void => {
        cancel();
        this.#ends.delete(end);
        resolve(value);
      };
      const end = (): void => finish(false);
      const cancel = this.timers.after(Math.max(0, untilMs - this.clock.monotonicMs()), end);
      this.#ends.add(end);
      void response?.then(finish);
    });
  }
}

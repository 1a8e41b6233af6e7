import type { Clock } from '../io/ports/clock.js';
import type { Timers } from '../io/ports/timers.js';

/**
 * A set of timed waits, on the monotonic clock, that can be canceled together. Gossip uses it so
 * that no timer outlives the node.
 */
export class CancelableWaits {
  /** The callbacks that end the pending waits. */
  readonly #endCallbacks = new Set<() => void>();
  stopped = false;

  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
  ) {}

  /**
   * Sleeps until `atMs`, or until {@link stop}. It always resolves with false, like a
   * {@link within} that timed out.
   */
  until(atMs: number): Promise<boolean> {
    return this.within(undefined, atMs);
  }

  /** Ends all waits. Later ones end at once. */
  stop(): void {
    this.stopped = true;
    for (const end of this.#endCallbacks) end();
  }

  /**
   * Resolves with the result of `response`, or with false at `untilMs` or on {@link stop}.
   *
   * To wait only for the time, pass undefined rather than a shared promise that never settles,
   * which would keep all its waiters in memory.
   */
  within(response: Promise<boolean> | undefined, untilMs: number): Promise<boolean> {
    return new Promise((resolve) => {
      if (this.stopped) {
        resolve(false);
        return;
      }
      const finish = (value: boolean): void => {
        cancel();
        this.#endCallbacks.delete(end);
        resolve(value);
      };
      const end = (): void => finish(false);
      const cancel = this.timers.after(Math.max(0, untilMs - this.clock.monotonicMs()), end);
      this.#endCallbacks.add(end);
      void response?.then(finish);
    });
  }
}

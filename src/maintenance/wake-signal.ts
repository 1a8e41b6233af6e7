import type { Timers } from '../io/ports/timers.js';

/**
 * An auto-reset event that wakes a single waiting background loop. If it is raised while the loop
 * is not waiting, the next `wait` returns immediately.
 */
export class WakeSignal {
  #raised = false;
  #wake: (() => void) | undefined;

  constructor(private readonly timers: Timers) {}

  raise(): void {
    this.#raised = true;
    this.#wake?.();
  }

  /** Resolves when the signal is raised, or after `limitMs`. */
  wait(limitMs: number): Promise<void> {
    if (this.#raised) {
      this.#raised = false;
      return Promise.resolve();
    }
    return new Promise((resolve) => {
      const wake = (): void => {
        this.#wake = undefined;
        this.#raised = false;
        cancel();
        resolve();
      };
      const cancel = this.timers.after(Math.max(limitMs, 0), wake);
      this.#wake = wake;
    });
  }
}

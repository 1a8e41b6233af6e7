// Admission control for sagas. A run (one execution of a saga) must acquire a permit before this
// process starts or resumes it.

import { KvError } from '../../core/errors.js';
import { overloaded } from '../../core/load/wait-queue.js';
import { Permit, Window } from '../../core/load/window.js';
import type { Connection } from '../connection.js';
import { SAGA_HOLD_MS, SAGA_RUNS } from '../tuning.js';

export interface RunPermit {
  /**
   * Calls `wait`, which puts no load on the cluster. If it takes long, the permit is released until
   * it ends, so that another run can start.
   */
  releaseWhile<T>(wait: () => T): Promise<Awaited<T>>;
  release(): void;
}

/**
 * Limits how many runs of a saga are active at once. A run that has already started is never
 * rejected.
 */
export class RunLimiter {
  readonly #window: Window;
  #releasedMs = -Infinity;

  /**
   * If the application sets `concurrency`, a run keeps its permit until it ends, even during
   * `releaseWhile`.
   */
  constructor(
    private readonly connection: Connection,
    private readonly concurrency: number | undefined,
  ) {
    this.#window = new Window({ calls: concurrency ?? SAGA_RUNS, bytes: Infinity });
  }

  /**
   * Waits for a permit. Rejects with OVERLOADED under overload or if no permit is released for
   * `timeoutMs`, and with CANCELLED if the signal fires first.
   */
  async take(timeoutMs: number, signal: AbortSignal): Promise<RunPermit> {
    const { connection } = this;
    const arrivedMs = connection.nowMs();
    const permit = new Permit(arrivedMs, arrivedMs + timeoutMs);
    this.#window.enter(permit, arrivedMs);
    const untilMs = () => Math.max(arrivedMs, this.#releasedMs) + timeoutMs;
    while (permit.state === 'waiting' && !signal.aborted && connection.nowMs() < untilMs())
      await connection.waitFor(permit, untilMs(), signal);
    if (permit.state !== 'running') {
      this.#window.leave(permit, connection.nowMs());
      throw this.#refusal(signal);
    }
    // The timeout applies only to the wait, so a run that outlasts it still counts as served
    // (`true`).
    const release = () => this.#window.leave(permit, (this.#releasedMs = connection.nowMs()), true);
    const releaseWhile = async <T>(wait: () => T): Promise<Awaited<T>> => {
      if (this.concurrency !== undefined) return await wait();
      const cancel = connection.timers.after(SAGA_HOLD_MS, release);
      try {
        return await wait();
      } finally {
        cancel();
        // If the timer released the permit, take it back without queuing.
        if (permit.state === 'outside') this.#window.admit(permit, connection.nowMs());
      }
    };
    return { release, releaseWhile };
  }

  #refusal({ aborted, reason }: AbortSignal): KvError {
    if (aborted) return new KvError('CANCELLED', 'The run has not begun.', { cause: reason });
    const { running, waiting } = this.#window;
    return overloaded(
      `${running} runs of this saga are in progress, and ${waiting} more wait; this call has begun none`,
      'Try again after a pause, or raise the option concurrency of the saga.',
    );
  }
}

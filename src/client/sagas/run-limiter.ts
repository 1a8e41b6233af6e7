import { KvError } from '../../core/errors.js';
import { overloaded } from '../../core/load/wait-queue.js';
import { Permit, Window } from '../../core/load/window.js';
import type { Connection } from '../connection.js';
import { SAGA_HOLD_MS, SAGA_RUNS } from '../tuning.js';

export interface RunPermit {
  /** Calls `wait`, which does not burden the cluster. If that takes long, another run may begin. */
  releaseWhile<T>(wait: () => T): Promise<Awaited<T>>;
  release(): void;
}

/** Bounds how many runs of a saga are worked on at once. A run that has begun is never refused. */
export class RunLimiter {
  readonly #window: Window;
  #releasedMs = -Infinity;

  /** With a `concurrency`, every run counts until it ends. */
  constructor(
    private readonly connection: Connection,
    private readonly concurrency: number | undefined,
  ) {
    this.#window = new Window({ calls: concurrency ?? SAGA_RUNS, bytes: Infinity });
  }

  /**
   * Rejects with OVERLOADED under overload or if no run makes room for `timeoutMs`, and with
   * CANCELLED if the signal fires first.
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
    // The timeout is for the wait only, so a run that outlasts it was served too.
    const release = () => this.#window.leave(permit, (this.#releasedMs = connection.nowMs()), true);
    const releaseWhile = async <T>(wait: () => T): Promise<Awaited<T>> => {
      if (this.concurrency !== undefined) return await wait();
      const cancel = connection.timers.after(SAGA_HOLD_MS, release);
      try {
        return await wait();
      } finally {
        cancel();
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

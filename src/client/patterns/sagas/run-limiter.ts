// Admission control for sagas. A run (one execution of a saga) must acquire a permit before this
// process starts or resumes it.

import { KvError } from '../../../core/errors.js';
import { createOverloadedError } from '../../../core/load/wait-queue.js';
import { Permit, Window } from '../../../core/load/window.js';
import type { Connection } from '../../connection/connection.js';
import { rejectAfterTurn } from '../../requests/admission.js';

/**
 * The default number of concurrent runs of one saga. Fewer would not fill the commits they share.
 */
const DEFAULT_SAGA_CONCURRENCY = 64;
/**
 * A saga step that takes longer than this is assumed to wait for something outside the cluster, so
 * its run frees its concurrency slot in the meantime.
 */
const SAGA_HOLD_MS = 20;

export interface RunPermit {
  /**
   * Calls `wait`, which must put no load on the cluster. If `wait` takes longer than
   * `SAGA_HOLD_MS`, the permit is released so that another run can start. The permit is taken back
   * when `wait` ends.
   */
  releaseWhile<T>(wait: () => T): Promise<Awaited<T>>;
  release(): void;
}

/**
 * Limits how many runs of a saga are active at once. A run that has already started is never
 * rejected.
 */
export class RunLimiter {
  /** The semaphore that grants the permits. It refuses waiters under sustained overload. */
  readonly #window: Window;
  #lastReleaseAtMs = -Infinity;

  constructor(
    private readonly connection: Connection,
    /** The application's own limit, if it has set one. */
    private readonly concurrency: number | undefined,
  ) {
    this.#window = new Window({ calls: concurrency ?? DEFAULT_SAGA_CONCURRENCY, bytes: Infinity });
  }

  /** Returns the result of a call that the queue has no room for, or undefined if it may wait. */
  rejectIfFull(timeoutMs: number): Promise<never> | undefined {
    if (!this.#window.rejects(timeoutMs)) return undefined;
    return rejectAfterTurn(this.connection, this.#createOverloadedError());
  }

  /**
   * Waits for a permit. Rejects with OVERLOADED under overload or if no permit is released for
   * `timeoutMs`, and with CANCELLED if the signal fires first.
   */
  async acquire(timeoutMs: number, signal: AbortSignal): Promise<RunPermit> {
    const { connection } = this;
    const arrivedMs = connection.nowMs();
    const permit = new Permit(arrivedMs, arrivedMs + timeoutMs, arrivedMs, timeoutMs);
    this.#window.enter(permit, arrivedMs);
    // Each release restarts the timeout, so a caller keeps waiting as long as runs are finishing.
    const untilMs = () => Math.max(arrivedMs, this.#lastReleaseAtMs) + timeoutMs;
    while (permit.state === 'waiting' && !signal.aborted && connection.nowMs() < untilMs())
      await connection.waitForPermit(permit, untilMs(), signal);
    if (permit.state !== 'running') {
      this.#window.leave(permit, connection.nowMs());
      if (!signal.aborted) throw this.#createOverloadedError();
      throw new KvError('CANCELLED', 'The run was not started.', { cause: signal.reason });
    }
    const release = (): void => {
      this.#lastReleaseAtMs = connection.nowMs();
      // By default, the window counts a permit that leaves after its deadline as timed out, which
      // suggests overload. Here the deadline limits only the wait, and a run may take longer.
      const wasServed = true;
      this.#window.leave(permit, this.#lastReleaseAtMs, wasServed);
    };
    const releaseWhile = async <T>(wait: () => T): Promise<Awaited<T>> => {
      // The application's own limit is strict, so a run keeps its permit until it ends.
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

  #createOverloadedError(): KvError {
    const { running, waiting } = this.#window;
    return createOverloadedError(
      `${running} runs of this saga are in progress, and ${waiting} more are waiting; this call did not start a run`,
      'Try again after a pause, or raise the concurrency option of the saga.',
    );
  }
}

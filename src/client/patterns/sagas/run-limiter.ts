// Admission control for sagas. A run (one execution of a saga) must acquire a permit before this
// process starts or resumes it.

import { KvError } from '../../../core/errors.js';
import { createOverloadedError } from '../../../core/load/wait-queue.js';
import type { Permit } from '../../../core/load/window.js';
import type { Connection } from '../../connection/connection.js';
import { rejectAfterTurn } from '../../requests/admission.js';
import { CallLimiter } from '../call-limiter.js';

/**
 * A saga step that takes longer than this is assumed to wait for something outside the cluster, so
 * its run frees its permit in the meantime.
 */
const RELEASE_AFTER_MS = 20;

/** Limits how many runs of a saga are active at once. */
export class RunLimiter {
  readonly #calls: CallLimiter;

  constructor(
    private readonly connection: Connection,
    concurrency: number | undefined,
  ) {
    this.#calls = new CallLimiter(connection, concurrency);
  }

  /**
   * Returns a promise that rejects with OVERLOADED if the queue is full, and otherwise undefined.
   */
  rejectIfFull(timeoutMs: number): Promise<never> | undefined {
    if (!this.#calls.rejects(timeoutMs)) return undefined;
    return rejectAfterTurn(this.connection, this.#createOverloadedError());
  }

  /**
   * Waits for a permit. Rejects with OVERLOADED under overload or if no run makes progress for
   * `timeoutMs`, and with CANCELLED if the signal fires first.
   */
  async acquire(timeoutMs: number, signal: AbortSignal): Promise<RunPermit> {
    // `timeoutMs` limits both the time without progress and, under overload, the wait itself. A
    // string result says why no permit was granted.
    const permit = await this.#calls.acquire(timeoutMs, timeoutMs, signal);
    if (typeof permit !== 'string') return new RunPermit(this.connection, this.#calls, permit);
    if (!signal.aborted) throw this.#createOverloadedError();
    throw new KvError('CANCELLED', 'The run was not started.', { cause: signal.reason });
  }

  #createOverloadedError(): KvError {
    const { running, waiting } = this.#calls;
    return createOverloadedError(
      `${running} runs of this saga are in progress, and ${waiting} more are waiting; this call did not start a run`,
      'Try again after a pause, or raise the concurrency option of the saga.',
    );
  }
}

/** The permit of one run, through which the run also reports its progress to the limiter. */
export class RunPermit {
  constructor(
    private readonly connection: Connection,
    private readonly calls: CallLimiter,
    private readonly permit: Permit,
  ) {}

  /**
   * Calls `wait`, which must put no load on the cluster. If `wait` takes longer than
   * `RELEASE_AFTER_MS`, the permit is released so that another run can start. The permit is taken
   * back when `wait` ends.
   */
  async releaseWhile<T>(wait: () => T): Promise<Awaited<T>> {
    // `limit` is the application's `concurrency` option. It is strict, so a run keeps its permit
    // until it ends.
    if (this.calls.limit !== undefined) return await wait();
    const cancel = this.connection.timers.after(RELEASE_AFTER_MS, () => this.release());
    try {
      return await wait();
    } finally {
      cancel();
      this.calls.reacquire(this.permit);
    }
  }

  /**
   * Runs the commit of a step. `isContended` means that other calls are changing its keys. While
   * such a commit waits, the limiter admits no additional runs.
   */
  async commit<T>(isContended: boolean, commit: () => Promise<T>): Promise<T> {
    const { calls } = this;
    if (isContended) calls.contendedCount++;
    try {
      const result = await commit();
      calls.onProgress();
      return result;
    } finally {
      if (isContended) calls.contendedCount--;
    }
  }

  /** Keeps the runs that wait for a permit from timing out. */
  onProgress(): void {
    this.calls.onProgress();
  }

  /** Lets more runs begin, unless the connection or a node is busy. */
  onFinished(): void {
    this.calls.admitMore();
  }

  release(): void {
    this.onProgress();
    this.calls.release(this.permit);
  }
}

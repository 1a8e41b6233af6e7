// Limits how many stream deletions of one connection run at once. A deletion has no timeout as a
// whole. Each of its requests has its own timeout, and a deletion that waits to begin fails only if
// no running deletion makes progress.

import { MAX_TIMEOUT_MS } from '../../../core/limits.js';
import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import { createOverloadedError } from '../../../core/load/wait-queue.js';
import { Permit } from '../../../core/load/window.js';
import type { TransactionItem } from '../../../core/transactions/transaction.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import type { RequestPlan } from '../../requests/request-plan.js';
import { getRequestState } from '../../requests/request-state.js';
import { RetryContext } from '../../transactions/coalescing/retry-context.js';
import { commitItems, type FinalOutcome } from '../../transactions/commit.js';
import { CallLimiter, MIN_RUNNING_CALLS } from '../call-limiter.js';

const OVERLOAD_MESSAGE =
  'this connection is being given more stream deletions than the cluster can finish; nothing was deleted';
const OVERLOAD_ADVICE = 'Await the earlier deletions, and then try again.';

const MAX_WRITES_IN_FLIGHT = 1_024;

const getLimiter = perConnection((connection) => new CallLimiter(connection));

/** The right of one deletion to run. */
export class DeletionPermit {
  private constructor(
    private readonly connection: Connection,
    private readonly plan: RequestPlan,
    private readonly permit: Permit,
  ) {}

  /**
   * Waits for a permit. `waiting` has the deletion's timeout and signal. Under sustained overload,
   * a deletion is rejected as late as a call with the longest possible timeout would be.
   */
  static async acquire(waiting: RetryContext): Promise<DeletionPermit> {
    const { connection, plan, signal } = waiting;
    const limiter = getLimiter(connection);
    const permit = limiter.rejects(MAX_TIMEOUT_MS)
      ? 'shed'
      : await limiter.acquire(plan.timeoutMs, MAX_TIMEOUT_MS, signal);
    // `shed` means overload. `gave-up` means cancellation, or no progress within the timeout.
    if (permit === 'shed') throw createOverloadedError(OVERLOAD_MESSAGE, OVERLOAD_ADVICE);
    if (permit === 'gave-up') throw waiting.buildError();
    return new DeletionPermit(connection, plan, permit);
  }

  /**
   * Starts a new timeout. If more than `MIN_RUNNING_CALLS` deletions are running, each request
   * waits longer, so the timeout grows in proportion.
   */
  createRetryContext(): RetryContext {
    const { connection, plan } = this;
    const factor = Math.ceil(getLimiter(connection).running / MIN_RUNNING_CALLS);
    const timeoutMs = Math.min(factor * plan.timeoutMs, MAX_TIMEOUT_MS);
    return new RetryContext(connection, { ...plan, timeoutMs });
  }

  /** Calls `send` with a new timeout, and records its success as progress. */
  async request<T>(send: (retry: RetryContext) => Promise<T>): Promise<T> {
    const result = await send(this.createRetryContext());
    this.onProgress();
    return result;
  }

  /** Keeps the deletions that wait for a permit from giving up. */
  onProgress(): void {
    getLimiter(this.connection).onProgress();
  }

  /** How many keys this deletion may write at once: its share of those of all running deletions. */
  get batchSize(): number {
    return Math.ceil(MAX_WRITES_IN_FLIGHT / getLimiter(this.connection).running);
  }

  /**
   * Commits `items` once the connection's window for transaction commits has room, and only then
   * starts the timeout. The connection's queues for each key are bypassed, because a transaction in
   * them may be waiting for this deletion.
   */
  async commit(items: readonly TransactionItem[]): Promise<FinalOutcome> {
    const { connection, plan } = this;
    const { commits } = getRequestState(connection);
    const permit = new Permit(connection.nowMs(), /* deadlineMs */ Infinity);
    const release = (): void => commits.leave(permit, connection.nowMs());
    commits.enter(permit, permit.arrivedMs);
    await connection.waitForPermit(permit, Infinity, plan.signal);
    // A slow commit frees its permit early, so that it does not hold up commits of other keys.
    const cancelTimer = connection.timers.after(LONG_SILENCE_MS, release);
    try {
      return await this.request((retry) => commitItems(retry, items));
    } finally {
      cancelTimer();
      release();
    }
  }

  /** Lets more deletions begin, unless the connection or a node is busy. */
  onFinished(): void {
    getLimiter(this.connection).admitMore();
  }

  release(): void {
    getLimiter(this.connection).release(this.permit);
  }
}

// Lets a connection's stream deletions take turns, step by step. A deletion has no timeout as a
// whole, so one that waits behind many others fails only if they make no progress.

import { OldestFirstQueue } from '../../../core/load/oldest-first-queue.js';
import { createOverloadedError } from '../../../core/load/wait-queue.js';
import { Permit, Window } from '../../../core/load/window.js';
import { perConnection } from '../../connection/connection.js';
import { REQUEST_WINDOW } from '../../connection/tuning.js';
import { RetryContext } from '../../transactions/coalescing/retry-context.js';

/** How many commits one step deletes. Replicas exchange their values, which can be large. */
export const STEP_COMMITS = 64;
const OVERLOAD_MESSAGE = 'this connection is being given more stream deletions than it can finish';
const OVERLOAD_ADVICE = 'Try again after a pause, or use more connections.';

const getTurns = perConnection(() => ({
  /** The requests of all running steps fit in the request window. */
  window: new Window(
    { calls: REQUEST_WINDOW.calls / STEP_COMMITS, bytes: Infinity },
    OldestFirstQueue,
  ),
  /** When a step last succeeded. */
  progressMs: -Infinity,
}));

/**
 * Runs `step` in its turn, with a new timeout. The deletion with the earliest `startedMs` goes first.
 * Throws if no step succeeds for a timeout, or under sustained overload.
 */
export async function runInTurn<T>(
  waiting: RetryContext,
  startedMs: number,
  step: (retry: RetryContext) => Promise<T>,
): Promise<T> {
  const { connection, plan, deadlineMs, signal } = waiting;
  const turns = getTurns(connection);
  const permit = new Permit(connection.nowMs(), deadlineMs, startedMs);
  let hasSucceeded = false;
  turns.window.enter(permit, permit.arrivedMs);
  try {
    while (permit.state === 'waiting') {
      const untilMs = Math.max(deadlineMs, turns.progressMs + plan.timeoutMs);
      if (signal?.aborted || connection.nowMs() >= untilMs) throw waiting.buildError();
      await connection.waitForPermit(permit, untilMs, signal);
    }
    if (permit.state === 'outside') throw createOverloadedError(OVERLOAD_MESSAGE, OVERLOAD_ADVICE);
    const result = await step(new RetryContext(connection, plan));
    hasSucceeded = true;
    turns.progressMs = connection.nowMs();
    return result;
  } finally {
    turns.window.leave(permit, connection.nowMs(), hasSucceeded);
  }
}

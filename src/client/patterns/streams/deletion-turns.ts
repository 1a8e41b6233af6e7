// Lets a connection's stream deletions take turns, step by step. A deletion has no timeout as a
// whole, so one that waits behind many others fails only if they make no progress.

import { Permit, Window } from '../../../core/load/window.js';
import { perConnection } from '../../connection/connection.js';
import { REQUEST_WINDOW } from '../../connection/tuning.js';
import type { View } from '../../keys/view.js';
import { planRequest } from '../../requests/request-plan.js';
import { createRejection } from '../../transactions/coalescing/call-group.js';
import { RetryContext } from '../../transactions/coalescing/retry-context.js';

/** How many commits one step deletes. Replicas exchange their values, which can be large. */
export const STEP_COMMITS = 64;

const getTurns = perConnection(() => ({
  /** The requests of all running steps fit in the request window. */
  window: new Window({ calls: REQUEST_WINDOW.calls / STEP_COMMITS, bytes: Infinity }),
  /** When a step last succeeded. */
  progressMs: -Infinity,
}));

/** Runs `step` in its turn. Throws if no step succeeds for a timeout, or under sustained overload. */
export async function runInTurn<V, T>(
  { connection, profile }: View<V>,
  signal: AbortSignal | undefined,
  step: () => Promise<T>,
): Promise<T> {
  const turns = getTurns(connection);
  const plan = planRequest(profile.write, { consistency: 'LINEARIZABLE', signal });
  const wait = new RetryContext(connection, plan);
  const permit = new Permit(connection.nowMs(), wait.deadlineMs);
  let hasSucceeded = false;
  turns.window.enter(permit, permit.arrivedMs);
  try {
    while (permit.state === 'waiting') {
      const untilMs = Math.max(wait.deadlineMs, turns.progressMs + plan.timeoutMs);
      if (plan.signal?.aborted || connection.nowMs() >= untilMs) throw wait.buildError();
      await connection.waitForPermit(permit, untilMs, plan.signal);
    }
    if (permit.state === 'outside')
      throw createRejection([], Math.round(connection.nowMs() - permit.arrivedMs));
    const result = await step();
    hasSucceeded = true;
    turns.progressMs = connection.nowMs();
    return result;
  } finally {
    turns.window.leave(permit, connection.nowMs(), hasSucceeded);
  }
}

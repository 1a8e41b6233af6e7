// Rejects new calls while a queue that they need is full, before anything is built for them.
// See "Queues" in core/load/README.md.

import type { KvError } from '../../core/errors.js';
import { createOverloadedError } from '../../core/load/wait-queue.js';
import type { Connection } from '../connection/connection.js';
import { toUnsentError } from './failure-summary.js';
import { OVERLOAD_ADVICE, OVERLOAD_REASON } from './operation.js';
import type { RequestPlan } from './request-plan.js';
import { getRequestState } from './request-state.js';

const MESSAGE = `not sent: ${OVERLOAD_REASON}`;

/**
 * Returns a promise that rejects with OVERLOADED if the connection's request window accepts no new
 * calls, or undefined if the call may begin. `operation` is the name of the call's trace span.
 */
export function rejectIfFull(
  connection: Connection,
  operation: string,
  plan: RequestPlan,
): Promise<never> | undefined {
  const { permits } = getRequestState(connection).limitsOf(plan.keepsLease);
  if (!permits.rejects(plan.timeoutMs)) return undefined;
  connection.tracing?.begin(operation, plan.level)?.end('OVERLOADED');
  const error = createOverloadedError(MESSAGE, OVERLOAD_ADVICE);
  return rejectAfterTurn(connection, toUnsentError(error, plan.version));
}

/**
 * Rejects with `error` in a later event loop turn. If the rejection were immediate, a caller that
 * retries in a loop would keep the event loop from ever reading a response.
 */
export function rejectAfterTurn({ timers }: Connection, error: KvError): Promise<never> {
  return new Promise((_, reject) => timers.turn(() => reject(error)));
}

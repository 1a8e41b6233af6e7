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
 * Returns the result of a call that the connection's request window has no room for, or undefined if
 * the call may begin. `operation` names its span.
 */
export function rejectIfFull(
  connection: Connection,
  operation: string,
  plan: RequestPlan,
): Promise<never> | undefined {
  const { slots } = getRequestState(connection).limitsOf(plan.keepsLease);
  if (!slots.rejects(plan.timeoutMs)) return undefined;
  connection.tracing?.begin(operation, plan.level)?.end('OVERLOADED');
  const error = createOverloadedError(MESSAGE, OVERLOAD_ADVICE);
  return rejectAfterTurn(connection, toUnsentError(error, plan.version));
}

/** A caller that retries at once would otherwise keep the event loop from reading any response. */
export function rejectAfterTurn({ timers }: Connection, error: KvError): Promise<never> {
  return new Promise((_, reject) => timers.turn(() => reject(error)));
}

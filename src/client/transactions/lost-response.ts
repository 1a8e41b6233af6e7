// Asks the cluster about a commit or compare-and-set whose response was lost, so that transactions
// and `atomic` report the outcome `unknown` only if the cluster cannot tell.

import { KvError } from '../../core/errors.js';
import { LONG_SILENCE_MS } from '../../core/load/tuning.js';
import type { Version } from '../../core/records/version.js';
import { throwIfCancelled } from '../../core/signals.js';
import type { RequestOutcome } from '../api/types/linearizable.js';
import { OutcomeQuery, PromisedResult } from '../requests/requests.js';
import type { GroupStrategy } from './coalescing/call-group.js';
import { enqueue } from './coalescing/key-queues.js';
import type { RetryContext } from './coalescing/retry-context.js';

interface AppliedWrite {
  readonly version: Version;
  readonly requestId: string;
}

/** A queued task whose result can be computed without the response to its write. */
export interface RecoverableTask<R> {
  /** The code that runs the task sets this before each write that contains the task's change. */
  resultIfApplied?: ((write: AppliedWrite) => R | Promise<R>) | undefined;
}

/** The response to a write was lost, but the write was not applied, and never will be. */
export class NotWrittenError extends KvError {
  constructor(cause: KvError) {
    super(cause.code, `${cause.message} (nothing was written)`, { cause });
  }
}

/**
 * Like {@link enqueue}, which runs `task` once it has reached the front of the connection's queues
 * for the keys `names`. But this also queries the outcome of a write whose response was lost. If
 * the write was not applied, it throws {@link NotWrittenError}. A retry would break the call order,
 * because later calls on the same keys have run in the meantime.
 */
export function enqueueAndRecover<T extends RecoverableTask<R>, R>(
  retry: RetryContext,
  names: readonly string[],
  strategy: GroupStrategy<T, R>,
  task: T,
): Promise<R> {
  const clusterIdentity = retry.connection.map.identity;
  return enqueue(retry, names, strategy, task).catch(async (error: unknown) => {
    const { resultIfApplied } = task;
    if (!(error instanceof KvError) || error.outcome !== 'unknown' || !resultIfApplied) throw error;
    const { code, requestId } = error;
    if (code === 'WRONG_CLUSTER' || requestId === undefined) throw error;
    const outcome = await queryOutcome(retry, requestId).catch(() => undefined);
    // A replacement cluster never saw the write, and would wrongly report that it had no effect.
    // The identity is empty if no node had reported it yet.
    const isReplaced = clusterIdentity !== '' && clusterIdentity !== retry.connection.map.identity;
    if (outcome === undefined || outcome.result === 'forgotten' || isReplaced) throw error;
    if (outcome.result !== 'applied') throw new NotWrittenError(error);
    return resultIfApplied({ version: outcome.version, requestId });
  });
}

async function queryOutcome(retry: RetryContext, requestId: string): Promise<RequestOutcome> {
  const { connection, plan, remainingMs } = retry;
  // This query is a step of a running call, so it may continue while the connection is closing.
  const isStep = true;
  connection.checkOpen(isStep);
  throwIfCancelled(plan.signal);
  // Most outcomes become unknown at the deadline, so the query is allowed to run past it.
  const timeoutMs = Math.max(remainingMs, Math.min(plan.timeoutMs, LONG_SILENCE_MS));
  const result = new PromisedResult<RequestOutcome>();
  new OutcomeQuery(connection, requestId, { ...plan, timeoutMs }, result).submit();
  return result.promise;
}

// Implements `kv.transaction(callback)` with optimistic concurrency control:
//
// 1. The callback runs immediately, with buffered writes, which reveals the keys that it uses.
// 2. If it wrote nothing and its reads were consistent, the call is done.
// 3. Otherwise the transaction waits in this connection's queues for those keys. At the front, the
//    callback runs again if its reads are outdated, and it commits (shared-commit.ts).
// 4. After a conflict, step 3 repeats until the timeout.

import { KvError } from '../../../core/errors.js';
import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import { enqueue, isQueued } from '../../ordering/key-queues.js';
import type { RetryContext } from '../../ordering/retry-context.js';
import type { RequestOutcome } from '../../linearizable.js';
import { checkOptions, KNOWN_OPTIONS } from '../../requests/known-options.js';
import { OutcomeQuery, PromisedResult } from '../../requests/requests.js';
import { throwIfCancelled } from '../../requests/signals.js';
import type { TransactionCallback, TransactionOptions } from '../transaction-types.js';
import type { Transactor } from '../transactor.js';
import { CallbackRun } from './callback-run.js';
import { CallbackContext } from './context.js';
import { PendingCommit } from './pending-commit.js';
import { SHARED_COMMITS, type QueuedTransaction } from './shared-commit.js';

const CONFLICT_ADVICE =
  'Make sure that the callback writes only through tx. If other clients compete for its keys, shorten the callback, use fewer connections, or raise timeoutMs.';

/** Runs the transaction, and returns the result of the callback's final run. */
export async function runTransaction<V, T>(
  kv: Transactor<V>,
  callback: TransactionCallback<V, T>,
  options: TransactionOptions = {},
): Promise<T> {
  checkOptions(kv.parts.connection, 'transaction', KNOWN_OPTIONS.deadline, options);
  // `retry` holds the deadline, abort signal and conflict count that all attempts share.
  return kv.call(options, async (retry) => {
    const startRun = (source: PendingCommit) =>
      new CallbackRun<T>(retry, source, (run) => callback(new CallbackContext(kv, run)));
    // A `PendingCommit` caches the records that a run reads, with their versions.
    const firstReads = new PendingCommit();
    const run = startRun(firstReads);
    await run.ended;
    if (run.failure) throw run.failure;
    if (!run.hasWrites) {
      const { reads } = run;
      // A single read is consistent by itself. Several are if reading them again finds no change.
      if (reads.size <= 1 || (await firstReads.validateReads(retry, reads.keys())))
        return run.result();
      retry.conflicts++;
    }
    // The first run's reads can be reused, unless queued calls are about to change those keys.
    const canReuseReads = run.hasWrites && !isQueued(retry.connection, [...run.reads.keys()]);
    const transaction = { run, firstReads: canReuseReads ? firstReads : undefined, startRun };
    for (;;) {
      const isDone = await tryCommit(retry, transaction);
      if (isDone) return transaction.run.result();
    }
  });
}

/**
 * Waits in the key queues, and tries to commit or validate the transaction's latest run. Returns
 * false if that had no effect and the transaction must try again.
 */
async function tryCommit(retry: RetryContext, transaction: QueuedTransaction): Promise<boolean> {
  const { reads, writes, inserts } = transaction.run;
  // The names of the queues to wait in: each key, and each stream or queue whose inserts (`tx.add`
  // and `tx.append`) would conflict with each other.
  const names = [...reads.keys(), ...writes.keys()];
  for (const { conflictsOn } of inserts) if (conflictsOn !== undefined) names.push(conflictsOn);
  // Every call needs a queue, so one without keys gets a private one.
  if (names.length === 0) names.push(retry.connection.randomId());
  const clusterIdentity = retry.connection.map.identity;
  try {
    // The other result, 'requeue', means that a rerun used new keys, so the names must be
    // recomputed.
    return (await enqueue(retry, names, SHARED_COMMITS, transaction)) === 'done';
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    if (error.outcome === 'unknown') return resolveUnknown(retry, error, clusterIdentity);
    if (error.code !== 'TIMED_OUT' || retry.conflicts === 0) throw error;
    throw new KvError(error.code, error.message, { advice: CONFLICT_ADVICE, cause: error });
  }
}

/**
 * Finds out whether a commit with an unknown outcome has taken effect, and returns true if so. The
 * query also blocks a commit that has not, so it is then safe to try again. Throws `error` if the
 * cluster cannot tell. `clusterIdentity` identifies the cluster that the commit was sent to.
 */
async function resolveUnknown(
  retry: RetryContext,
  error: KvError,
  clusterIdentity: string,
): Promise<boolean> {
  if (error.code === 'WRONG_CLUSTER' || error.requestId === undefined) throw error;
  const outcome = await queryOutcome(retry, error.requestId).catch(() => undefined);
  // A replacement cluster never saw the commit, and would wrongly report that it had no effect.
  // The identity is empty if no node had reported it yet.
  const isReplaced = clusterIdentity !== '' && clusterIdentity !== retry.connection.map.identity;
  if (outcome === undefined || outcome.result === 'forgotten' || isReplaced) throw error;
  if (outcome.result === 'applied') return true;
  await retry.backOff();
  if (!retry.mustStop()) return false;
  throw new KvError(error.code, `${error.message} (nothing was written)`, { cause: error });
}

async function queryOutcome(retry: RetryContext, requestId: string): Promise<RequestOutcome> {
  const { connection, plan, remainingMs } = retry;
  // `true` lets this running call continue while the connection is closing.
  connection.checkOpen(true);
  throwIfCancelled(plan.signal);
  // Most outcomes become unknown at the deadline, so the query is allowed to run past it.
  const timeoutMs = Math.max(remainingMs, Math.min(plan.timeoutMs, LONG_SILENCE_MS));
  const result = new PromisedResult<RequestOutcome>();
  connection.start(new OutcomeQuery(connection, requestId, { ...plan, timeoutMs }, result));
  return result.promise;
}

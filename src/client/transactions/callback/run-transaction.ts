// Implements `kv.transaction(callback)` with optimistic concurrency control. The callback runs at
// once, with its writes buffered. The transaction then waits in the queues of its keys, where
// shared-commit.ts commits it, and runs the callback again if its reads are outdated. See
// "Transactions with a callback" in client/README.md.

import { KvError } from '../../../core/errors.js';
import { perConnection } from '../../connection/connection.js';
import { DEADLINE_OPTIONS } from '../../keys/single-key.js';
import type { View } from '../../keys/view.js';
import { rejectIfCommitsFull } from '../coalescing/call-group.js';
import { isQueued } from '../coalescing/key-queues.js';
import { type RetryContext, runLinearizable } from '../coalescing/retry-context.js';
import { listQueueNames } from '../inserts.js';
import { enqueueAndRecover, NotWrittenError } from '../lost-response.js';
import { checkOptions } from '../../api/unknown-options.js';
import type { TransactionCallback, TransactionOptions } from '../../api/types/transactions.js';
import { CallbackRun } from './callback-run.js';
import { CallbackContext } from './context.js';
import { PendingCommit } from './pending-commit.js';
import { SHARED_COMMITS, type QueuedTransaction } from './shared-commit.js';

const CONFLICT_ADVICE =
  'Other writes compete for its keys. Shorten the callback, use fewer connections, or raise timeoutMs.';

/**
 * Counts the transactions whose callback is in its first run. Overload detection treats them as
 * commits that are about to arrive.
 */
const getFirstRuns = perConnection(() => ({ count: 0 }));

/** Runs the transaction, and returns the result of the callback's final run. */
export async function runTransaction<V, T>(
  view: View<V>,
  callback: TransactionCallback<V, T>,
  options: TransactionOptions = {},
): Promise<T> {
  checkOptions('transaction', DEADLINE_OPTIONS, options);
  const firstRuns = getFirstRuns(view.connection);
  // Under overload, reject the call now. The connection's window for commits would reject it too,
  // but only after the callback has made its reads.
  const timeoutMs = options.timeoutMs ?? view.profile.write.timeoutMs;
  const { keepsLease } = view.profile.write;
  const rejection = rejectIfCommitsFull(
    view.connection,
    { timeoutMs, keepsLease },
    firstRuns.count,
  );
  if (rejection !== undefined) return rejection;
  return runLinearizable(view, options, async (retry) => {
    const startRun = (source: PendingCommit) =>
      new CallbackRun<T>(retry, source, (run, buffer) =>
        callback(new CallbackContext(view, run, buffer)),
      );
    const cachedReads = new PendingCommit();
    const run = startRun(cachedReads);
    firstRuns.count++;
    await run.ended;
    firstRuns.count--;
    if (run.failure) throw run.failure;
    if (!run.hasWrites) {
      const { reads } = run;
      // A single read is consistent by itself. Several reads are consistent if reading the keys
      // again finds no change.
      if (reads.size <= 1 || (await cachedReads.validateReads(retry, reads.keys())))
        return run.result();
      retry.conflicts++;
    }
    // The first run's reads can be reused, unless queued calls are about to change those keys.
    const canReuseReads = run.hasWrites && !isQueued(retry.connection, [...run.reads.keys()]);
    const transaction = {
      isUpdate: false,
      run,
      cachedReads: canReuseReads ? cachedReads : undefined,
      startRun,
    };
    for (;;) {
      const isDone = await tryCommit(retry, transaction);
      if (isDone) return transaction.run.result();
    }
  });
}

/**
 * Waits in the key queues, and tries to commit or validate the transaction's latest run. Returns
 * true if the transaction is done, and false if nothing was written and it must try again.
 */
async function tryCommit(
  retry: RetryContext,
  transaction: QueuedTransaction<CallbackRun<unknown>>,
): Promise<boolean> {
  transaction.queuedRun = transaction.run;
  const { reads, writes, inserts } = transaction.run;
  const names = listQueueNames(retry.connection, [...reads.keys(), ...writes.keys()], inserts);
  try {
    return !(await enqueueAndRecover(retry, names, SHARED_COMMITS, transaction)).mustRequeue;
  } catch (error) {
    if (error instanceof NotWrittenError) {
      await retry.backOff();
      if (retry.mustStop()) throw error;
      return false;
    }
    if (!(error instanceof KvError) || error.code !== 'TIMED_OUT' || error.outcome === 'unknown')
      throw error;
    // Name the cause of the timeout, if it is a slow callback or conflicts.
    if (transaction.run.isInCallback) throw transaction.run.buildTimeoutError();
    if (retry.conflicts === 0) throw error;
    throw new KvError(error.code, error.message, { advice: CONFLICT_ADVICE, cause: error });
  }
}

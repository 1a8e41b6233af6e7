// The commit phase of `kv.transaction(callback)`. After its callback's first run, a transaction
// waits in its connection's queue for each key that it used. The transactions at the front of those
// queues form a group, which shares one commit.
//
// A call leaves the queues only through `call.done` or `call.fail`. Any call that this code leaves
// unfinished is retried in the next group. Keys are identified by *names*, which are their bytes as
// Latin-1 strings.

import { toLatin1 } from '../../../core/bytes.js';
import { MAX_TRANSACTION_KEYS } from '../../../core/transactions/transaction.js';
import { nextTurn } from '../../../io/ports/timers.js';
import { BlockedCalls } from '../coalescing/blocked-calls.js';
import type { GroupStrategy, QueuedCall, CallGroup } from '../coalescing/call-group.js';
import { suspend } from '../coalescing/key-queues.js';
import { CALLBACK_SLICE_MS } from '../coalescing/tuning.js';
import { sendCoalescedCommit } from '../commit.js';
import { expandInserts, type Expansion, type LengthConflict } from '../inserts.js';
import type { CallbackRun } from './callback-run.js';
import { getContention } from './contention.js';
import { PendingCommit } from './pending-commit.js';

/** A transaction whose callback has run at least once. */
export interface QueuedTransaction<T = unknown> {
  /** The latest run. */
  run: CallbackRun<T>;
  /** The run whose keys the transaction is queued for. */
  queuedRun: CallbackRun<T>;
  /** The records that the latest run read, for reuse. Undefined if they are probably outdated. */
  cachedReads: PendingCommit | undefined;
  /** The expected lengths of streams that earlier runs got wrong. */
  readonly wrongLengths: Set<string>;
  /** The jobs and appends of the latest commit that was sent. */
  inserted?: Expansion;
  /** Runs the callback again, reading from `source`. */
  startRun(source: PendingCommit, call: QueuedCall): CallbackRun<T>;
}

/**
 * `done` if the latest run was committed or validated. `requeue` if it has used other keys, whose
 * queues it must join first.
 */
export type SharedCommitResult = 'done' | 'requeue';

type TransactionCall = QueuedCall<QueuedTransaction, SharedCommitResult>;
type TransactionGroup = CallGroup<QueuedTransaction, SharedCommitResult>;

export const SHARED_COMMITS: GroupStrategy<QueuedTransaction, SharedCommitResult> = {
  isCommit: true,
  onlyReads: ({ queuedRun }, name) => queuedRun.reads.has(name) && !queuedRun.writes.has(name),
  // Returns the test of whether one more transaction may join the group. It keeps a running count
  // of the keys, which must stay within the limit for one commit.
  createJoinPredicate(first) {
    const reads = new Set<string>();
    let unsharedKeyCount = 0;
    const fits = ({ run }: QueuedTransaction): boolean => {
      for (const name of run.reads.keys()) reads.add(name);
      // Count a write-only key once for each transaction, even if they name the same key. Such a
      // key is often computed from a read, such as a sequence number, and so will differ after a
      // rerun.
      for (const name of run.writes.keys()) if (!run.reads.has(name)) unsharedKeyCount++;
      unsharedKeyCount += run.insertKeyCount;
      return reads.size + unsharedKeyCount <= MAX_TRANSACTION_KEYS;
    };
    // The first transaction always joins, so the result is ignored.
    fits(first);
    return fits;
  },
  async run(group) {
    const pending = await readKeys(group);
    const calls = await addCalls(group, pending);
    if (calls.length === 0) return;
    if (pending.hasWrites) return commit(group, pending, calls);
    // A read-only group needs no commit. Its results are valid if a second read finds no change.
    if (await pending.validateReads(group.retry)) for (const call of calls) call.done('done');
    else group.recordConflict();
  },
};

/** Reads, in parallel, the current values of all keys that the latest runs have read. */
async function readKeys({ first, calls, retry }: TransactionGroup): Promise<PendingCommit> {
  const { run, cachedReads } = first.task;
  // Use `cachedReads` at most once, because the records will be outdated on any later attempt.
  for (const { task } of calls) task.cachedReads = undefined;
  const names = [...new Set(calls.flatMap(({ task }) => [...task.run.reads.keys()]))];
  const pending = cachedReads ?? new PendingCommit();
  // Separate reads of busy keys might never pass validation. A snapshot needs no validation, so a
  // read-only call cannot starve.
  const needsSnapshot = !cachedReads && !run.hasWrites && names.length <= MAX_TRANSACTION_KEYS;
  if (needsSnapshot) await pending.loadSnapshot(retry, names);
  else await Promise.all(names.map((name) => pending.read(retry, name)));
  return pending;
}

/**
 * Adds calls to `pending` in order, rerunning outdated callbacks, until the commit is full or the
 * time allowed for callbacks is used up. The other calls stay in their queues, and one whose
 * callback is still running is suspended. Returns the calls that were added.
 */
async function addCalls(
  group: TransactionGroup,
  pending: PendingCommit,
): Promise<TransactionCall[]> {
  const { connection } = group.retry;
  const added: TransactionCall[] = [];
  const untilMs = connection.nowMs() + Math.min(CALLBACK_SLICE_MS, group.first.maxCallbackMs);
  // The wait is bounded, so that a slow callback delays neither the calls that were added before it
  // nor other readers of its keys.
  const waitForRun = ({ ended }: CallbackRun<unknown>): Promise<void> =>
    new Promise((resolve) => {
      const waitMs = added.length === 0 ? CALLBACK_SLICE_MS : untilMs - connection.nowMs();
      const cancel = connection.timers.after(Math.max(waitMs, 0), resolve);
      void ended.then(cancel).then(resolve);
    });
  const { calls } = group;
  for (const call of calls) {
    const { task } = call;
    if (call.hasEnded) continue;
    // A callback cannot read the events of `pending`, so running it now would be in vain.
    if (pending.changesExpectedLength(task.run)) break;
    if (!task.run.failure && !pending.matchesReads(task.run)) {
      // Starting the next slow callback before this commit would leave other connections no turn.
      if (added.at(-1)?.suspension === 'resumed') break;
      rerun(call, pending);
      await waitForRun(task.run);
    }
    const { run } = task;
    if (run.failure) {
      call.fail(run.failure);
    } else if (!run.hasEnded) {
      suspendReruns(calls.slice(calls.indexOf(call)), pending);
      break;
    } else if (!pending.canFit(run) || pending.changesExpectedLength(run)) {
      // Leave this call and the rest for the next group.
      break;
    } else if (!run.hasWrites && pending.isFromSnapshot(run)) {
      // The call only read from a consistent snapshot, so there is nothing to check or commit.
      call.done('done');
    } else {
      pending.add(run);
      added.push(call);
    }
    if (connection.nowMs() > untilMs) break;
  }
  return added;
}

function rerun(call: TransactionCall, pending: PendingCommit): void {
  call.task.run = call.scope.runInAsyncScope(() => call.task.startRun(pending, call as QueuedCall));
}

/**
 * Suspends the first call, whose callback is slow. The other outdated callbacks run beside it unless
 * they conflict, so that they do not each hold the group's keys for a time slice.
 */
function suspendReruns(calls: readonly TransactionCall[], pending: PendingCommit): void {
  const earlier = new BlockedCalls([], []);
  for (const call of calls.filter(({ hasEnded }) => !hasEnded)) {
    const { run } = call.task;
    const isOutdated = run.hasEnded && !run.failure && !pending.matchesReads(run);
    if (isOutdated && !earlier.conflictsWith(call as QueuedCall)) rerun(call, pending);
    if (!call.task.run.hasEnded) suspend(call as QueuedCall, finishRerun(call, pending));
    earlier.add(call as QueuedCall);
  }
}

/** Waits for a callback that has outlasted its group, and ends its call if that needs no commit. */
async function finishRerun(call: TransactionCall, source: PendingCommit): Promise<void> {
  const { run } = call.task;
  await run.ended;
  if (run.failure) call.fail(run.failure);
  else if (!run.hasWrites && source.isFromSnapshot(run)) call.done('done');
  else if (!source.hasWrites) call.task.cachedReads = source.copyReads(run);
}

/** Sends the commit. After a conflict, the calls stay in their queues for another attempt. */
async function commit(
  group: TransactionGroup,
  pending: PendingCommit,
  calls: readonly TransactionCall[],
): Promise<void> {
  const { retry } = group;
  const inserted = await expandInserts(retry, pending.inserts);
  if (inserted.conflict) return onWrongLength(calls, inserted.conflict);
  const { connection } = retry;
  // A rerun has only just ended, and code that it did not await may be about to fail it.
  if (calls.some(({ task }) => task.run !== task.queuedRun)) await nextTurn(connection.timers);
  for (const call of calls) if (call.task.run.failure) call.fail(call.task.run.failure);
  const sentMs = connection.nowMs();
  const writers = calls.filter(({ task }) => task.run.hasWrites);
  for (const { task } of writers) task.inserted = inserted;
  const outcome = await sendCoalescedCommit(group, writers, pending.buildItems(), inserted);
  // Nothing was sent, because one of the callers has given up. The others are retried.
  if (outcome === undefined) return;
  const attemptMs = connection.nowMs() - sentMs + group.first.task.run.durationMs;
  const contention = getContention(connection);
  const names = [...new Set(calls.flatMap((call) => call.queueNames))];
  if (outcome.kind === 'committed') {
    for (const call of calls) call.done('done');
    // If other connections compete for these keys, leave a gap for them before the next commit.
    const pauseMs = contention.pauseAfterCommit(names, attemptMs);
    return pauseMs > 0 ? group.pause(pauseMs) : undefined;
  }
  // An abort may follow a failover, whose duration says nothing about the key.
  if (outcome.kind === 'aborted') return group.backOff();
  group.recordConflict();
  await group.pause(contention.pauseAfterConflict(names, attemptMs));

  // A rerun may have read a new key, whose queue the call is not in. Other calls of this connection
  // could then change that key before every commit. So if such a key failed the commit, the calls
  // that read it must queue again.
  if (outcome.kind !== 'check-failed' || !outcome.item) return;
  const failedKey = toLatin1(outcome.item.key);
  if (names.includes(failedKey)) return;
  for (const call of calls) if (call.task.run.reads.has(failedKey)) call.done('requeue');
}

/**
 * Has the callback whose append expected the wrong length run again. If an earlier run expected the
 * same, the number does not come from a read, so the transaction fails.
 */
function onWrongLength(calls: readonly TransactionCall[], { insert, error }: LengthConflict): void {
  const call = calls.find(({ task }) => task.run.inserts.includes(insert)) as TransactionCall;
  const { run, wrongLengths } = call.task;
  const expectation = `${insert.conflictsOn} ${insert.expected}`;
  if (wrongLengths.has(expectation)) return call.fail(error);
  wrongLengths.add(expectation);
  run.isOutdated = true;
  call.retry.conflicts++;
}

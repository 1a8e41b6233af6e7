// The commit phase of `kv.transaction(callback)` (run-transaction.ts) and of updates
// (update-keys.ts). A transaction waits in its connection's queue for each key that it uses. The
// transactions at the front of those queues form a group, which shares one commit. The group reads
// the current values (`readKeys`), runs the callbacks that have not seen those values (`addCalls`),
// and sends all their writes (`commit`).
//
// A call leaves the queues only through `call.done` or `call.fail`. Any call that this code leaves
// unfinished is retried in the next group. Keys are identified by *names*, which are their bytes as
// Latin-1 strings.

import { isDeepStrictEqual } from 'node:util';
import { toLatin1 } from '../../../core/bytes.js';
import type { KvError } from '../../../core/errors.js';
import type { Version } from '../../../core/records/version.js';
import { MAX_TRANSACTION_KEYS } from '../../../core/transactions/transaction.js';
import { nextTurn } from '../../../io/ports/timers.js';
import { BlockedCalls } from '../coalescing/blocked-calls.js';
import type { GroupStrategy, QueuedCall, CallGroup } from '../coalescing/call-group.js';
import { suspend } from '../coalescing/key-queues.js';
import { runInTimeSlice } from '../coalescing/time-slice.js';
import { CALLBACK_SLICE_MS } from '../coalescing/tuning.js';
import { sendCoalescedCommit } from '../commit.js';
import { expandInserts, type Expansion, type PatternInsert } from '../inserts.js';
import type { RecoverableTask } from '../lost-response.js';
import { getContention } from './contention.js';
import { PendingCommit, type CallbackEffects } from './pending-commit.js';

/** One run of a callback. A synchronous one has only effects. */
export interface Run extends CallbackEffects {
  /** Resolves when the callback ends. Undefined once it has. */
  readonly running?: Promise<void> | undefined;
  /** Fails the transaction. An exception of the callback is no failure, but its result. */
  readonly failure?: KvError | undefined;
  readonly durationMs?: number;
}

export interface QueuedTransaction<R extends Run = Run> extends RecoverableTask<CallResult> {
  /** Whether the callback is synchronous, has fixed keys, and must see a consistent snapshot. */
  readonly isUpdate: boolean;
  /** The latest run. */
  run: R;
  /** The earlier run whose keys the transaction is queued for. An update has none. */
  queuedRun?: R;
  /** The records that the latest run read, for reuse. Undefined if they are probably outdated. */
  cachedReads?: PendingCommit | undefined;
  /**
   * The stream lengths that earlier runs wrongly expected, each with the name of its stream. One that
   * the stream has passed stays wrong, and has the error for it.
   */
  wrongStreamLengths?: Map<string, KvError | undefined>;
  /** Runs the callback again, reading from `source`. */
  startRun(source: PendingCommit): R;
}

interface CallResult {
  /** The version of the commit, unless the latest run was validated without one. */
  readonly version?: Version;
  /** Set if nothing was written, because a rerun has used a key whose queue it must first join. */
  readonly mustRequeue?: true;
}

type TransactionCall = QueuedCall<QueuedTransaction, CallResult>;
type TransactionGroup = CallGroup<QueuedTransaction, CallResult>;

export const SHARED_COMMITS: GroupStrategy<QueuedTransaction, CallResult> = {
  isCommit: true,
  onlyReads: ({ queuedRun }, name) =>
    queuedRun !== undefined && queuedRun.reads.has(name) && !queuedRun.writes.has(name),
  // Returns the test of whether one more transaction may join the group. It keeps a running count
  // of the keys, which must stay within the limit for one commit.
  createJoinPredicate(first) {
    const sharedNames = new Set<string>();
    let unsharedKeyCount = 0;
    let needsOneVersion = false;
    const fits = ({ run, isUpdate }: QueuedTransaction): boolean => {
      // A callback that reads beyond the snapshot can write inconsistent values, which an update
      // must not see.
      if (isUpdate !== first.isUpdate) return false;
      needsOneVersion ||= run.needsOneVersion === true;
      for (const name of run.reads.keys()) {
        // A transaction with other keys would most likely not pass `canFit`, so do not read them.
        if (needsOneVersion && !first.run.reads.has(name)) return false;
        sharedNames.add(name);
      }
      if (run.guard) sharedNames.add(toLatin1(run.guard.item.key));
      // Count a write-only key once for each transaction, even if they name the same key. The name
      // of a write-only key is often computed from a read, as with a sequence number, and so will
      // differ after a rerun.
      for (const name of run.writes.keys()) if (!run.reads.has(name)) unsharedKeyCount++;
      unsharedKeyCount += run.extraKeyCount;
      return sharedNames.size + unsharedKeyCount <= MAX_TRANSACTION_KEYS;
    };
    // The first transaction always joins, so the result is ignored.
    fits(first);
    return fits;
  },
  async run(group) {
    const pending = await readKeys(group);
    const add = (untilMs: number) => addCalls(group, pending, untilMs);
    const { first, retry } = group;
    const calls = await (first.task.isUpdate
      ? runInTimeSlice(group, add)
      : add(retry.connection.nowMs() + Math.min(CALLBACK_SLICE_MS, first.maxCallbackMs)));
    if (calls.length === 0) return;
    if (pending.hasWrites) return commit(group, pending, calls);
    // A read-only group needs no commit. Its results are valid if a second read finds no change.
    if (await pending.validateReads(retry)) for (const call of calls) call.done({});
    else group.recordConflict();
  },
};

/** Reads, in parallel, the current values of all keys that the latest runs have read. */
async function readKeys({ first, calls, retry }: TransactionGroup): Promise<PendingCommit> {
  const { run, cachedReads, isUpdate } = first.task;
  // Use `cachedReads` at most once, because the records will be outdated on any later attempt.
  for (const { task } of calls) task.cachedReads = undefined;
  const readNames = new Set<string>();
  for (const { task } of calls) for (const name of task.run.reads.keys()) readNames.add(name);
  const names = [...readNames];
  const pending = cachedReads ?? new PendingCommit();
  // Separate reads of busy keys might never pass validation. A snapshot needs no validation, so a
  // read-only call cannot starve.
  const wantsSnapshot = isUpdate || (!cachedReads && !run.hasWrites);
  if (wantsSnapshot && names.length <= MAX_TRANSACTION_KEYS)
    await pending.loadSnapshot(retry, names);
  else await Promise.all(names.map((name) => pending.read(retry, name)));
  return pending;
}

/**
 * Adds calls to `pending` in order, rerunning outdated callbacks, until the commit is full or
 * `untilMs` has passed. A callback is outdated if it would now read other values. The remaining
 * calls stay in their queues, and a call whose callback is still running is *suspended*: it keeps
 * its place, but joins no group until the callback ends. It is then `resumed`. Returns the calls
 * that were added.
 */
async function addCalls(
  group: TransactionGroup,
  pending: PendingCommit,
  untilMs: number,
): Promise<TransactionCall[]> {
  const { connection } = group.retry;
  const added: TransactionCall[] = [];
  // The wait is bounded, so that a slow callback delays neither the calls that were added before it
  // nor other readers of its keys.
  const waitForRun = (running: Promise<void>): Promise<void> =>
    new Promise((resolve) => {
      const waitMs = added.length === 0 ? CALLBACK_SLICE_MS : untilMs - connection.nowMs();
      const cancel = connection.timers.after(Math.max(waitMs, 0), resolve);
      void running.then(cancel).then(resolve);
    });
  const { calls } = group;
  for (const call of calls) {
    const { task } = call;
    if (call.hasEnded) continue;
    // This call expects a stream length that `pending` is about to change. A rerun could not see
    // the new events before they are committed, so leave the call for the next group.
    if (pending.changesExpectedStreamLength(task.run)) break;
    if (!task.run.failure && !pending.matchesReads(task.run)) {
      // The previous call had a slow callback, and this rerun may be slow too. Commit first: a
      // series of slow callbacks would leave other connections no chance to use the keys.
      if (added.at(-1)?.suspension === 'resumed') break;
      rerun(call, pending);
      if (task.run.running) await waitForRun(task.run.running);
    }
    const { run } = task;
    const failure = run.failure ?? findPassedStreamLength(task);
    if (failure) {
      call.fail(failure);
    } else if (run.running) {
      suspendReruns(calls.slice(calls.indexOf(call)), pending);
      break;
    } else if (!pending.canFit(run) || pending.changesExpectedStreamLength(run)) {
      // Leave this call and the rest for the next group.
      break;
    } else if (!run.hasWrites && pending.isFromSnapshot(run)) {
      // The call only read from a consistent snapshot, so there is nothing to check or commit.
      call.done({});
    } else {
      pending.add(run);
      added.push(call);
    }
    if (connection.nowMs() > untilMs) break;
  }
  return added;
}

function rerun(call: TransactionCall, pending: PendingCommit): void {
  call.task.run = call.scope.runInAsyncScope(() => call.task.startRun(pending));
}

/**
 * Suspends the first of `calls`, whose callback is slow. Later outdated callbacks may be slow too,
 * and would each hold the group's keys for a time slice of their own. So they are rerun and
 * suspended now, unless they conflict with an earlier call.
 */
function suspendReruns(calls: readonly TransactionCall[], pending: PendingCommit): void {
  // Collects the calls visited so far, to test a later call for conflicts with them.
  const earlier = new BlockedCalls([], []);
  for (const call of calls.filter(({ hasEnded }) => !hasEnded)) {
    const { run } = call.task;
    const isOutdated = !run.running && !run.failure && !pending.matchesReads(run);
    if (isOutdated && !earlier.conflictsWith(call as QueuedCall)) rerun(call, pending);
    if (call.task.run.running) suspend(call as QueuedCall, finishRerun(call, pending));
    earlier.add(call as QueuedCall);
  }
}

/**
 * Waits for the callback of a suspended call. Ends the call if it has failed or needs no commit.
 * Otherwise the call stays queued, and a later group commits it.
 */
async function finishRerun(call: TransactionCall, source: PendingCommit): Promise<void> {
  const { run } = call.task;
  await run.running;
  if (run.failure) call.fail(run.failure);
  else if (!run.hasWrites && source.isFromSnapshot(run)) call.done({});
  else if (!source.hasWrites) call.task.cachedReads = source.copyReads(run);
}

/** Sends the commit. After a conflict, the calls stay in their queues for another attempt. */
async function commit(
  group: TransactionGroup,
  pending: PendingCommit,
  calls: readonly TransactionCall[],
): Promise<void> {
  const { retry } = group;
  const expansion = await expandInserts(retry, pending.inserts);
  if (expansion.conflict) return onWrongStreamLength(group.calls, expansion);
  const { connection } = retry;
  // A rerun has only just ended. Code that its callback did not await may be about to misuse `tx`,
  // which must fail the transaction before anything is sent.
  if (calls.some(({ task }) => !task.isUpdate && task.run !== task.queuedRun))
    await nextTurn(connection.timers);
  for (const call of calls) if (call.task.run.failure) call.fail(call.task.run.failure);
  const sentMs = connection.nowMs();
  const writers = calls.filter(({ task }) => task.run.hasWrites);
  const resultIfApplied: QueuedTransaction['resultIfApplied'] = async (write) => {
    await expansion.confirm?.(write);
    return { version: write.version };
  };
  for (const { task } of writers) task.resultIfApplied = resultIfApplied;
  const { guards } = pending;
  const items = pending.buildItems();
  const outcome = await sendCoalescedCommit(group, writers, items, expansion, (...request) => {
    for (const guard of guards) guard.onRequest?.(...request);
  });
  // Nothing was sent, because one of the callers has given up. The others are retried.
  if (outcome === undefined) return;
  const { isUpdate, run } = group.first.task;
  if (outcome.kind === 'committed')
    for (const call of calls) call.done({ version: outcome.version });
  if (outcome.kind === 'check-failed')
    for (const guard of guards) if (isDeepStrictEqual(guard.item, outcome.item)) guard.onFailed();
  // Contention pauses are multiples of `attemptMs`. An aborted commit may have taken long because a
  // node failed, so it gets the ordinary backoff. So do updates, which need fewer commits with it.
  if (isUpdate && outcome.kind === 'committed') return;
  if (isUpdate || outcome.kind === 'aborted') return group.backOff();
  const attemptMs = connection.nowMs() - sentMs + (run.durationMs ?? 0);
  const contention = getContention(connection);
  const names = [...new Set(calls.flatMap((call) => call.queueNames))];
  if (outcome.kind === 'committed') {
    // If other connections compete for these keys, leave a gap for them before the next commit.
    const pauseMs = contention.pauseAfterCommit(names, attemptMs);
    return pauseMs > 0 ? group.pause(pauseMs) : undefined;
  }
  group.recordConflict();
  await group.pause(contention.pauseAfterConflict(names, attemptMs));

  // A rerun may have read a new key, whose queue the call is not in. Other calls of this connection
  // could then change that key before every commit. So if the check of a new key failed, the calls
  // that read that key must queue again.
  if (!outcome.item) return;
  const failedKey = toLatin1(outcome.item.key);
  if (names.includes(failedKey)) return;
  for (const call of calls)
    if (call.task.run.reads.has(failedKey)) call.done({ mustRequeue: true });
}

/**
 * Handles an append that expected the wrong length of its stream. The callback runs again, because
 * it may have read a length that has changed since. If an earlier run expected the same wrong
 * length, further runs would not help, so the transaction fails. The same read of the stream also
 * serves the other waiting calls.
 */
function onWrongStreamLength(
  calls: readonly TransactionCall[],
  { conflict, rejectIfStale }: Expansion,
): void {
  for (const call of calls) {
    const { task } = call;
    for (const insert of task.run.inserts) {
      const isCause = insert === conflict?.insert;
      // An earlier conflict has already counted this run.
      if (task.run.mustRerun && !isCause) continue;
      const passed = rejectIfStale?.(insert)?.error;
      const error = isCause ? conflict.error : passed;
      if (error === undefined) continue;
      const wrongStreamLengths = (task.wrongStreamLengths ??= new Map());
      if (wrongStreamLengths.has(formatExpectation(insert))) call.fail(error);
      wrongStreamLengths.set(formatExpectation(insert), passed);
      task.run.mustRerun = true;
      call.retry.conflicts++;
      break;
    }
  }
}

/** Returns the error of a run that expects a length again which its stream is known to have passed. */
function findPassedStreamLength({
  run,
  wrongStreamLengths,
}: QueuedTransaction): KvError | undefined {
  if (wrongStreamLengths === undefined || run.running) return undefined;
  return run.inserts
    .map((insert) => wrongStreamLengths.get(formatExpectation(insert)))
    .find(Boolean);
}

function formatExpectation({ conflictsOn, expected }: PatternInsert): string {
  return `${conflictsOn} ${expected}`;
}

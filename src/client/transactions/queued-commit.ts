// Commits a conditional transaction, as built by `kv.transaction().check(…).put(…)`. It first waits
// in the connection's per-key queues, so that it does not conflict with the connection's own calls.

import { decodeExpectation } from '../../core/paxos/expectation.js';
import { meetsExpectation } from '../../core/paxos/linear-decision.js';
import { formatRequestId } from '../../core/paxos/request-id.js';
import type { RecordFields } from '../../core/records/record.js';
import { checkItems, type TransactionItem } from '../../core/transactions/transaction.js';
import type { CallGroup, GroupStrategy } from '../ordering/call-group.js';
import type { RetryContext } from '../ordering/retry-context.js';
import { enqueue } from '../ordering/key-queues.js';
import {
  ClientCommit,
  type CommitOutcome,
  type FinalOutcome,
  type PatternInsert,
} from './commit.js';
import { findItem } from './inserts.js';
import { unlessTombstone } from './multi-key.js';
import { toLatin1 } from '../../core/bytes.js';

interface BuiltTransaction {
  /** The check and write of each key. */
  readonly items: readonly TransactionItem[];
  /** The queue jobs and stream appends, which are expanded into more items for each attempt. */
  readonly inserts: readonly PatternInsert[];
}

/** Commits the transaction once no other call of the connection is using its keys. */
export function queueCommit(
  retry: RetryContext,
  items: readonly TransactionItem[],
  inserts: readonly PatternInsert[],
): Promise<FinalOutcome> {
  const { connection, startedWallMs } = retry;
  // A transaction with only inserts has no items yet, which `checkItems` would reject.
  const mustCheckItems = items.length > 0 || inserts.length === 0;
  const problem = mustCheckItems ? checkItems(items, startedWallMs, connection.limits) : undefined;
  if (problem !== undefined) throw problem;
  const names = items.map(({ key }) => toLatin1(key));
  for (const { conflictsOn } of inserts) if (conflictsOn !== undefined) names.push(conflictsOn);
  // Every call needs a queue, so one without keys gets a private one.
  if (names.length === 0) names.push(connection.randomId());
  return enqueue(retry, names, CONDITIONAL_STRATEGY, { items, inserts });
}

/**
 * Commits only the first transaction of a group (the adjacent queued calls that are executed
 * together). Each transaction promises a single version for all its keys, so they cannot share a
 * commit. Calls that `run` leaves unfinished stay queued, and are retried in the next group.
 *
 * The other calls join only so that they can be failed cheaply. Suppose that ten transactions check
 * version 1 of a key and write it. One commits, and the next fails and finds version 2. That record
 * fails the other eight locally, which saves the key a commit for each.
 */
const CONDITIONAL_STRATEGY: GroupStrategy<BuiltTransaction, FinalOutcome> = {
  isCommit: true,
  // Returns the test of whether `next` may join the group: it must check a key that `first` both
  // checks and writes. An empty `expect` means that an item has no check.
  createJoinPredicate: (first) => (next) =>
    next.items.some((item) => {
      const firstItem = item.expect.length > 0 ? findItem(item.key, first.items) : undefined;
      return firstItem?.write !== undefined && firstItem.expect.length > 0;
    }),
  async run(group) {
    const { first, retry } = group;
    const allItems = [...first.task.items];
    /**
     * The items of unconditional inserts. If one fails, another client got there first, so retry.
     */
    const retryableItems: TransactionItem[] = [];
    for (const insert of first.task.inserts) {
      const { timeoutMs, signal } = retry.nextPlan();
      const insertItems = await insert.items(allItems, { timeoutMs, signal });
      allItems.push(...insertItems);
      if (!insert.isConditional) retryableItems.push(...insertItems);
    }
    const outcome = await group.writeUnlessAbandoned<CommitOutcome>(
      [first],
      (plan, sink) => new ClientCommit(retry, allItems, plan, sink),
    );
    // Retry if the commit was aborted by a conflict. The outcome is undefined if nothing was sent,
    // because the caller has timed out or canceled.
    if (outcome === undefined || outcome.kind === 'aborted') return group.backOff();
    if (outcome.kind === 'committed') return first.done(outcome);
    if (retryableItems.includes(outcome.item)) return group.backOff();
    first.done(outcome);
    if (outcome.found !== undefined) failStaleChecks(group, outcome.item.key, outcome.found);
  },
};

/**
 * Fails the following calls whose check of `key` does not match `found`, without sending them.
 * Stops at the first call that might commit, because its write could satisfy the checks behind it.
 */
function failStaleChecks(
  group: CallGroup<BuiltTransaction, FinalOutcome>,
  key: Uint8Array,
  found: RecordFields,
): void {
  for (const call of group.calls) {
    const item = findItem(key, call.task.items);
    const expect = item && decodeExpectation(item.expect);
    if (!expect || meetsExpectation(unlessTombstone(found), found.changed ?? found.version, expect))
      return;
    // Every result has a request id, so make one up. No request is ever sent under it.
    const version = group.retry.connection.stamp();
    const requestId = formatRequestId({ key, version, isCommit: true });
    call.done({ kind: 'check-failed', requestId, item, found });
  }
}

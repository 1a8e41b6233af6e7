// Commits a conditional transaction, as built by `kv.transaction().check(…).put(…)`. It is queued
// for each of its keys, so that it does not conflict with the connection's own calls. The calls at
// the front of those queues run as a *group*. An *expansion* holds the checks and writes that a
// transaction's queue jobs and stream appends add to its commit.

import { decodeExpectation } from '../../core/paxos/expectation.js';
import { meetsExpectation } from '../../core/paxos/linear-decision.js';
import { formatRequestId } from '../../core/paxos/request-id.js';
import type { RecordFields } from '../../core/records/record.js';
import { checkItems, type TransactionItem } from '../../core/transactions/transaction.js';
import type { CallGroup, GroupStrategy, QueuedCall } from './coalescing/call-group.js';
import type { RetryContext } from './coalescing/retry-context.js';
import { enqueue } from './coalescing/key-queues.js';
import { sendCoalescedCommit, type FinalOutcome } from './commit.js';
import {
  expandInserts,
  listQueueNames,
  type LengthConflict,
  type PatternInsert,
} from './inserts.js';
import type { enqueueAndRecover, RecoverableTask } from './lost-response.js';
import { NO_BYTES, toLatin1 } from '../../core/bytes.js';
import type { Codec } from '../api/codecs/codec.js';
import { restateExpectation } from '../requests/expect.js';

export interface ConditionalItem extends TransactionItem {
  expect: Uint8Array;
  /** The check as the application stated it, with the codec of an expected value. */
  readonly stated?: { readonly expect: Uint8Array; readonly codec: Codec<unknown> };
}

interface BuiltTransaction extends RecoverableTask<FinalOutcome> {
  /** The check and write of each key. */
  readonly items: readonly ConditionalItem[];
  readonly inserts: readonly PatternInsert[];
}

/**
 * Commits the transaction once no other call of the connection is using its keys. `inserts` are its
 * queue jobs and stream appends. Pass `enqueueAndRecover` as `submit` to query the outcome after a
 * lost response.
 */
export function commitConditionally(
  retry: RetryContext,
  items: readonly ConditionalItem[],
  inserts: readonly PatternInsert[],
  submit: typeof enqueueAndRecover = enqueue,
): Promise<FinalOutcome> {
  const { connection, startedWallMs } = retry;
  // A transaction with only inserts has no items yet, which `checkItems` would reject.
  const mustCheckItems = items.length > 0 || inserts.length === 0;
  const problem = mustCheckItems ? checkItems(items, startedWallMs, connection.limits) : undefined;
  if (problem !== undefined) throw problem;
  const keyNames = items.map(({ key }) => toLatin1(key));
  const names = listQueueNames(connection, keyNames, inserts);
  return submit(retry, names, CONDITIONAL_STRATEGY, { items, inserts });
}

/**
 * Commits only the first transaction of a group. Each transaction promises a single version for all
 * its keys, so two transactions cannot share a commit.
 *
 * The other calls join the group only so that they can be failed cheaply. Suppose that ten
 * transactions check version 1 of a key and write it. The first commits. The second fails, and
 * finds version 2. `failStaleChecks` then fails the other eight without sending them.
 */
const CONDITIONAL_STRATEGY: GroupStrategy<BuiltTransaction, FinalOutcome> = {
  isCommit: true,
  onlyReads: ({ items }, name) => items.some(({ key, write }) => !write && toLatin1(key) === name),
  // `next` may join the group if it checks a key that `first` both checks and writes, or if both
  // expect a length of one stream.
  createJoinPredicate: (first) => (next) =>
    next.inserts.some((insert) =>
      first.inserts.some((other) => expectLengthOfSameStream(insert, other)),
    ) ||
    next.items.some((item) => {
      const firstItem = hasCheck(item) ? findItem(item.key, first.items) : undefined;
      return firstItem?.write !== undefined && hasCheck(firstItem);
    }),
  async run(group) {
    const { first, retry } = group;
    const expansion = await expandInserts(retry, first.task.inserts);
    if (expansion.conflict) {
      // A stream does not have the expected length. The same read may also prove the expectations
      // of the other calls wrong.
      failWrongLength(first, expansion.conflict);
      for (const call of group.calls) {
        let conflict: LengthConflict | undefined;
        for (const insert of call.task.inserts) conflict ??= expansion.rejectIfStale?.(insert);
        if (conflict) failWrongLength(call, conflict);
      }
      return;
    }
    // Builds the result if the response is lost, and a query shows that the commit took effect.
    first.task.resultIfApplied = async (write) => {
      await expansion.confirm?.(write);
      return { kind: 'committed', ...write, reads: [] };
    };
    const outcome = await sendCoalescedCommit(group, [first], first.task.items, expansion);
    // The outcome is undefined if nothing was sent, because the caller has timed out or canceled.
    // 'aborted' means a conflict with another transaction. Either way, the call stays queued for
    // another group.
    if (outcome === undefined || outcome.kind === 'aborted') return group.backOff();
    if (outcome.kind === 'committed') return first.done(outcome);
    // The check of `outcome.item` failed. If the check belongs to a job or an append, another
    // client has added its own first, so retry.
    if (expansion.items.includes(outcome.item)) return group.backOff();
    if (outcome.found !== undefined && restateCheck(first, outcome.item, outcome.found)) return;
    first.done(outcome);
    if (outcome.found !== undefined) failStaleChecks(group, outcome.item.key, outcome.found);
  },
};

function expectLengthOfSameStream(a: PatternInsert, b: PatternInsert): boolean {
  return a.conflictsOn === b.conflictsOn && a.expected !== undefined && b.expected !== undefined;
}

function failWrongLength(
  call: QueuedCall<BuiltTransaction, FinalOutcome>,
  { key }: LengthConflict,
): void {
  failUnsent(call, { key, expect: NO_BYTES, write: undefined }, undefined);
}

function hasCheck({ expect }: TransactionItem): boolean {
  return expect.length > 0;
}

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
    if (!expect) return;
    // `changed` is the version of the value's last change, if that differs from the record's.
    const foundVersion = found.changed ?? found.version;
    if (meetsExpectation(found.tombstone ? undefined : found, foundVersion, expect)) return;
    if (restateCheck(call, item, found)) return;
    failUnsent(call, item, found);
  }
}

/**
 * If `item` expects a value that `found` holds in other bytes, makes it check those bytes, and
 * leaves the call in its queues. Returns false if the check has really failed.
 */
function restateCheck(
  call: QueuedCall<BuiltTransaction, FinalOutcome>,
  item: ConditionalItem,
  found: RecordFields,
): boolean {
  const { key, stated } = item;
  if (stated === undefined || found.tombstone) return false;
  try {
    const place = { codec: stated.codec, key };
    const expect = restateExpectation(place, stated.expect, item.expect, found.value);
    if (expect === undefined) return false;
    item.expect = expect;
  } catch (error) {
    call.fail(error);
  }
  return true;
}

/** Reports a failed check of a transaction that was not sent. */
function failUnsent(
  call: QueuedCall<BuiltTransaction, FinalOutcome>,
  item: TransactionItem,
  found: RecordFields | undefined,
): void {
  // Every result has a request id, so make one up. No request is ever sent under it.
  const version = call.retry.connection.stamp();
  const requestId = formatRequestId({ key: item.key, version, isCommit: true });
  call.done({ kind: 'check-failed', requestId, item, found });
}

function findItem(key: Uint8Array, items: readonly TransactionItem[]): TransactionItem | undefined {
  return items.find((item) => Buffer.compare(item.key, key) === 0);
}

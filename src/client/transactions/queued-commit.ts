// Commits a conditional transaction, as built by `kv.transaction().check(…).put(…)`. It first waits
// in the connection's per-key queues, so that it does not conflict with the connection's own calls.

import { decodeExpectation } from '../../core/paxos/expectation.js';
import { meets } from '../../core/paxos/linear-decision.js';
import { formatRequestId } from '../../core/paxos/request-id.js';
import type { RecordFields } from '../../core/records/record.js';
import { checkParts, type Part } from '../../core/transactions/transaction.js';
import type { Group, BatchStrategy } from '../ordering/group.js';
import type { RetryContext } from '../ordering/retry-context.js';
import { enqueue } from '../ordering/key-queues.js';
import { Commit, type CommitOutcome, type FinalOutcome, type Insert } from './commit.js';
import { partFor } from './inserts.js';
import { presentIn } from './multi-key.js';
import { latin1Of } from '../../core/bytes.js';

interface Built {
  /** The check and write of each key. */
  readonly parts: readonly Part[];
  /** The queue jobs and stream appends, which are expanded into more items for each attempt. */
  readonly inserts: readonly Insert[];
}

/** Commits the transaction once no other call of the connection is using its keys. */
export function queueCommit(
  retry: RetryContext,
  parts: readonly Part[],
  inserts: readonly Insert[],
): Promise<FinalOutcome> {
  const { connection, startedWallMs } = retry;
  const hasParts = parts.length > 0 || inserts.length === 0;
  const bad = hasParts ? checkParts(parts, startedWallMs, connection.limits) : undefined;
  if (bad !== undefined) throw bad;
  const names = parts.map(({ key }) => latin1Of(key));
  for (const { conflictsOn } of inserts) if (conflictsOn !== undefined) names.push(conflictsOn);
  // Every call needs a queue, so one without keys gets a private one.
  if (names.length === 0) names.push(connection.randomId());
  return enqueue(retry, names, BUILT, { parts, inserts });
}

/**
 * Commits only the first transaction of a group. Each promises a single version for all its keys,
 * so they cannot share a commit.
 *
 * The rest of the group are transactions that check a key that the first both checks and writes.
 * Checks go stale while they wait, and failing them with one commit each would use up the key's
 * throughput. So if the first one's check fails, the record that it found is used to fail them too.
 */
const BUILT: BatchStrategy<Built, FinalOutcome> = {
  isCommit: true,
  startBatch: (first) => (next) =>
    next.parts.some((part) => {
      const own = part.expect.length > 0 ? partFor(part.key, first.parts) : undefined;
      return own?.write !== undefined && own.expect.length > 0;
    }),
  async run(group) {
    const { first, retry } = group;
    const all = [...first.task.parts];
    /**
     * The items of unconditional inserts. If one fails, another client got there first, so retry.
     */
    const retried: Part[] = [];
    for (const insert of first.task.inserts) {
      const { timeoutMs, signal } = retry.next();
      const more = await insert.parts(all, { timeoutMs, signal });
      all.push(...more);
      if (!insert.isConditional) retried.push(...more);
    }
    const outcome = await group.write<CommitOutcome>(
      [first],
      (plan, outlet) => new Commit(retry, all, plan, outlet),
    );
    if (outcome === undefined || outcome.kind === 'aborted') return group.backOff();
    if (outcome.kind === 'committed') return first.done(outcome);
    if (retried.includes(outcome.part)) return group.backOff();
    first.done(outcome);
    if (outcome.found !== undefined) failStale(group, outcome.part.key, outcome.found);
  },
};

/**
 * Fails the following calls whose check of `key` does not match `found`, without sending them.
 * Stops at the first call that might commit, because its write could satisfy the checks behind it.
 */
function failStale(group: Group<Built, FinalOutcome>, key: Uint8Array, found: RecordFields): void {
  for (const call of group.calls) {
    const part = partFor(key, call.task.parts);
    const expect = part && decodeExpectation(part.expect);
    if (!expect || meets(presentIn(found), found.changed ?? found.version, expect)) return;
    const version = group.retry.connection.stamp();
    const requestId = formatRequestId({ key, version, isCommit: true });
    call.done({ kind: 'check-failed', requestId, part, found });
  }
}

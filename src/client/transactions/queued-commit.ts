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
  readonly parts: readonly Part[];
  readonly inserts: readonly Insert[];
}

/** Commits what a builder has collected, when no other call of the connection uses its keys. */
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
  if (names.length === 0) names.push(connection.randomId());
  return enqueue(retry, names, BUILT, { parts, inserts });
}

/**
 * Each transaction promises one version for all its keys, so none shares a commit. But checks go
 * stale while they wait, and failing them one by one would use up the capacity of the key. So those behind
 * the first share what it finds.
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
    /** If one of these fails, another client has outdated an insert. */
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
 * Ends the next calls whose check of `key` fails on what it held while this group ran. The first that
 * may commit ends this: it may make the checks behind it true.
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

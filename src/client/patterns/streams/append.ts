// Appends events by creating the key at which the last commit ends. Only one of two concurrent
// appends can do so, and no separate length can be out of date. README.md explains why that key is
// never one that a trim has removed.

import { KvError } from '../../../core/errors.js';
import { checkValue } from '../../../core/limits.js';
import type { TransactionItem } from '../../../core/transactions/transaction.js';
import { toPartialFailure } from '../../api/failures.js';
import {
  StreamConflictError,
  StreamTrimmedError,
  type Appended,
  type AppendOptions,
} from '../../api/types/streams.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { viewOf } from '../../keys/view.js';
import { ABSENT } from '../../requests/expect.js';
import { groupCompareAndSet } from '../../transactions/atomic/group-compare-and-set.js';
import type { CallGroup, GroupStrategy } from '../../transactions/coalescing/call-group.js';
import { enqueue } from '../../transactions/coalescing/key-queues.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import type { Expansion, PatternInsert } from '../../transactions/inserts.js';
import type { CommitLog } from './commit-log.js';
import { decodeCommit, encodeCommit, KEY_HOLD_MS, type Commit } from './commit.js';

/**
 * The size limit for combining appends. Each append reads the last commit, so commits should stay
 * small.
 */
const MAX_SHARED_COMMIT_BYTES = 262_144;
/** How much of `KEY_HOLD_MS` an append relies on. The rest allows for clock skew. */
const TRUSTED_HOLD_MS = KEY_HOLD_MS / 2;

const EMPTY: StreamEnd = { last: undefined, latestWallMs: undefined };

interface StreamEnd {
  readonly last: Commit | undefined;
  /** The latest timestamp with which an append may rely on `last` being the last commit. */
  readonly latestWallMs: number | undefined;
}

type Written = Parameters<NonNullable<Expansion['confirm']>>[0];

/** One call's events. It waits in the connection's queue for its stream, or joins a transaction. */
export class Append implements PatternInsert {
  readonly connection: PatternInsert['connection'];
  readonly conflictsOn: string;
  readonly expected: number | undefined;
  readonly id: string | undefined;
  readonly bytes: number;
  /** In a transaction: the result if its last attempt takes effect, or finds a wrong length. */
  result: Appended = { appended: true, length: 0 };

  /** `events` must be a copy that the application cannot change. */
  constructor(
    readonly log: CommitLog,
    readonly events: readonly unknown[],
    { expected, id }: AppendOptions,
  ) {
    this.connection = log.connection;
    this.conflictsOn = log.id;
    this.expected = expected;
    this.id = id;
    this.bytes = encodeCommit({ events, id }).length;
  }

  /** Appends the events without a transaction. */
  run(signal: AbortSignal | undefined): Promise<Appended> {
    const problem = checkValue(this.bytes, this.connection.limits);
    if (problem !== undefined) throw problem;
    return runLinearizable(viewOf(this.log.commits), { signal }, (retry) =>
      enqueue(retry, [this.conflictsOn], APPEND_STRATEGY, this),
    );
  }

  async expand(appends: readonly Append[], options: TransactionOptions): Promise<Expansion> {
    const { log } = this;
    const { last, latestWallMs } = await findEnd(this, options);
    const commits: { start: number; appends: Append[]; canJoin(next: Append): boolean }[] = [];
    let end = last?.end ?? 0;
    for (const append of appends) {
      if (append.expected !== undefined && append.expected !== end) {
        append.result = { appended: false, length: end };
        const error = new StreamConflictError(log.name, append.expected, end);
        return { items: [], conflict: { insert: append, key: log.storedKeyAt(end), error } };
      }
      const shared = commits.at(-1);
      if (shared?.canJoin(append)) shared.appends.push(append);
      else commits.push({ start: end, appends: [append], canJoin: createSizeLimit(append) });
      end += append.events.length;
      append.result = { appended: true, length: end };
    }
    const items = commits.map((commit): TransactionItem => ({
      key: log.storedKeyAt(commit.start),
      expect: ABSENT,
      write: { kind: 'put', value: encodeAppends(commit.appends) },
    }));
    return {
      items,
      latestWallMs,
      confirm: (written) => confirm(log, last, written, options.timeoutMs),
    };
  }
}

/** Combines a connection's queued appends into one commit, because they would otherwise conflict. */
const APPEND_STRATEGY: GroupStrategy<Append, Appended> = {
  createJoinPredicate(first) {
    const fits = createSizeLimit(first);
    return (next) => first.expected === undefined && next.expected === undefined && fits(next);
  },
  async run(group) {
    const { log, expected } = group.first.task;
    const { retry } = group;
    // Creating a signal is slow, so do it only if a caller can cancel.
    const signal = group.calls.some((call) => call.retry.signal) ? retry.signal : undefined;
    const options = { signal, timeoutMs: retry.nextTimeoutMs() };
    // A stream that was ever appended to has the key of position 0, so the write is check enough.
    const isFirst = expected === 0 && group.first.retry.conflicts === 0;
    const found = isFirst ? EMPTY : await findEnd(group.first.task, options);
    for (let { last } = found; group.unfinishedCallCount > 0;) {
      let end = last?.end ?? 0;
      if (expected !== undefined && expected !== end) return endAtWrongLength(group, end, options);
      const { calls } = group;
      const value = encodeAppends(calls.map(({ task }) => task));
      const result = await groupCompareAndSet(
        group,
        calls,
        log.storedKeyAt(end),
        /* version: the key must be absent */ undefined,
        { kind: 'put', value },
        found.latestWallMs,
      );
      if (result?.swapped) {
        await confirm(log, last, result, options.timeoutMs);
        for (const call of calls) {
          end += call.task.events.length;
          call.done({ appended: true, length: end });
        }
        return;
      }
      // Try again behind the commit that won. In all other cases, the next group finds the end anew.
      const winner = result?.found && decodeCommit(log.name, end, result.found);
      if (winner?.events === undefined || expected !== undefined) return;
      last = winner;
    }
  },
};

/** Ends an append whose `expected` is not the stream's length. It may be a repeat under its id. */
async function endAtWrongLength(
  { first: call }: CallGroup<Append, Appended>,
  length: number,
  options: TransactionOptions,
): Promise<void> {
  const { log, id, expected = 0 } = call.task;
  if (id !== undefined && expected < length) {
    const commit = await log.get(expected, options);
    if (commit?.id === id) return call.done({ appended: true, length: commit.end });
    const { start, oldest } = await log.readMark(options);
    // The id was trimmed with its commit, so `appended: false` could be wrong.
    if (!commit && expected < start)
      return call.fail(new StreamTrimmedError('expected', log.name, expected, oldest));
  }
  call.done({ appended: false, length });
}

async function findEnd(
  { log, connection, expected }: Append,
  options: TransactionOptions,
): Promise<StreamEnd> {
  const latestWallMs = connection.wallMs() + TRUSTED_HOLD_MS;
  return { last: await log.findLast(options, expected), latestWallMs };
}

/**
 * Throws unless the commit behind `previous` was the first to use its key. The versions usually
 * prove that: an earlier one would be newer than `previous`, and would still hold the key.
 */
async function confirm(
  log: CommitLog,
  previous: Commit | undefined,
  { version, requestId }: Written,
  timeoutMs: number | undefined,
): Promise<void> {
  // A trim never removes the key of position 0.
  if (!previous || version.wallMs < previous.appended.wallMs + TRUSTED_HOLD_MS) return;
  const { start } = await log.readMark({ timeoutMs }).catch((cause: KvError) => {
    throw new KvError(cause.code, cause.message, { outcome: 'unknown', requestId, cause });
  });
  if (start <= previous.end) return;
  const message = `the stream ${JSON.stringify(log.name)} was trimmed past this append while it was in flight, so readers may never get its events`;
  throw toPartialFailure(
    new KvError('REFUSED', message),
    'Check your read model before you append the events again. Compare the clocks with `kvctl clock`.',
  );
}

/** Returns the test of whether one more append fits in the commit that begins with `first`. */
function createSizeLimit(first: Append): (next: Append) => boolean {
  const maxBytes = Math.min(MAX_SHARED_COMMIT_BYTES, first.connection.limits.maxValueBytes);
  let totalBytes = first.bytes;
  return (next) => (totalBytes += next.bytes) <= maxBytes;
}

function encodeAppends(appends: readonly Append[]): Uint8Array {
  return encodeCommit({ events: appends.flatMap(({ events }) => events), id: appends[0]?.id });
}

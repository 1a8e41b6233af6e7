// Appends events by creating the key at which the last commit ends. Of two concurrent appends, only
// one can create that key, so the stream needs no separate counter for its length.
//
// A trim removes old keys, so a slow append could find its key absent again, and create it a second
// time. To prevent that, a trim keeps a recent commit's key as an empty *placeholder* for
// `KEY_HOLD_MS`. An append must be written well within that time (`latestWallMs`), and checks
// afterward if in doubt (`confirmNotTrimmed`). README.md has the details.

import { KvError } from '../../../core/errors.js';
import { checkValue } from '../../../core/limits.js';
import { formatVersion } from '../../../core/records/version.js';
import type { TransactionItem } from '../../../core/transactions/transaction.js';
import { toPartialFailure } from '../../api/failures.js';
import { StreamConflictError, type Appended, type AppendOptions } from '../../api/types/streams.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { viewOf } from '../../keys/view.js';
import { ABSENT, expectVersion } from '../../requests/expect.js';
import { groupCompareAndSet } from '../../transactions/atomic/group-compare-and-set.js';
import type { GroupStrategy, QueuedCall } from '../../transactions/coalescing/call-group.js';
import { enqueue } from '../../transactions/coalescing/key-queues.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import type { Expansion, LengthConflict, PatternInsert } from '../../transactions/inserts.js';
import { formatCommitKey, type CommitLog } from './commit-log.js';
import { decodeCommit, encodeCommit, encodeMark, TRUSTED_HOLD_MS, type Commit } from './commit.js';
import { createRemovedError } from './errors.js';
import type { TrimPoint } from './trim-point.js';

/**
 * The size limit for combining appends. Each append reads the last commit, so commits should stay
 * small.
 */
const MAX_SHARED_COMMIT_BYTES = 262_144;
/** What the id of the life adds to the JSON of a commit. */
const LIFE_BYTES = ',"life":"0123456789abcdef"'.length;
/** The same, with the time of the append. */
const METADATA_BYTES = LIFE_BYTES + ',"appended":"0123456789ab-0123-0123456789abcdef"'.length;

const EMPTY: StreamEnd = { last: undefined, latestWallMs: undefined };

interface StreamEnd {
  readonly last: Commit | undefined;
  /**
   * The latest timestamp that a commit after `last` may have. After that time, another append may
   * have used the key, and a trim may have removed it again.
   */
  readonly latestWallMs: number | undefined;
}

type AppendCall = QueuedCall<Append, Appended>;
type Written = Parameters<NonNullable<Expansion['confirm']>>[0];

/**
 * The events of one call of `append`. `run` appends them by themselves, together with other queued
 * appends of the connection. `expand` adds them to a transaction.
 */
export class Append implements PatternInsert {
  readonly connection: PatternInsert['connection'];
  /** The stream's id, which names the queue in which the connection's appends to it wait. */
  readonly conflictsOn: string;
  readonly keyCount = 1;
  /** The length that the stream must have, if the caller requires one. */
  readonly expected: number | undefined;
  /** The caller's idempotency key. */
  readonly id: string | undefined;
  readonly bytes: number;
  readonly #createdMs: number;
  /** Used only in a transaction: the result according to the latest attempt. */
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
    this.#createdMs = log.connection.nowMs();
  }

  /** The length that the stream must have if `last` is its last commit. 0 stands for "empty". */
  expectedAfter(last: Commit | undefined): number | undefined {
    return this.expected === 0 && last?.isMark ? last.end : this.expected;
  }

  /** Appends the events without a transaction. */
  run(signal: AbortSignal | undefined): Promise<Appended> {
    const problem = checkValue(this.bytes, this.connection.limits);
    if (problem !== undefined) throw problem;
    return runLinearizable(viewOf(this.log.commits), { signal }, (retry) =>
      enqueue(retry, [this.conflictsOn], APPEND_STRATEGY, this),
    );
  }

  /** Returns the writes for `appends`, which are all of a transaction's appends to this stream. */
  async expand(appends: readonly Append[], options: TransactionOptions): Promise<Expansion> {
    const { log } = this;
    const readMs = this.connection.nowMs();
    const { last, latestWallMs } = await findEnd(log, this.expected, options);
    const commits: { start: number; appends: Append[]; canJoin(next: Append): boolean }[] = [];
    const length = last?.end ?? 0;
    let end = length;
    for (const append of appends) {
      if ((append.expectedAfter(last) ?? end) !== end) {
        // Lets other waiting transactions fail without a read, if they expect a shorter stream. But
        // a deletion since the read may have emptied the stream for a later one.
        const rejectIfStale = (other: PatternInsert) =>
          other instanceof Append &&
          other.conflictsOn === this.conflictsOn &&
          (other.expectedAfter(last) ?? length) < length &&
          (other.expected !== 0 || other.#createdMs <= readMs)
            ? other.#reject(length)
            : undefined;
        return { items: [], conflict: append.#reject(end), rejectIfStale };
      }
      const shared = commits.at(-1);
      if (shared?.canJoin(append)) shared.appends.push(append);
      else commits.push({ start: end, appends: [append], canJoin: createSizeLimit(append) });
      end += append.events.length;
      append.result = { appended: true, length: end };
    }
    const life = last?.life ?? this.connection.randomId();
    const items = commits.map((commit): TransactionItem => ({
      key: log.storedKeyAt(commit.start),
      expect: ABSENT,
      write: { kind: 'put', value: encodeAppends(commit.appends, life) },
    }));
    return {
      items,
      latestWallMs,
      confirm: (written) => confirmNotTrimmed(log, last, written, options.timeoutMs),
    };
  }

  #reject(length: number): LengthConflict {
    const { log, expected = 0 } = this;
    this.result = { appended: false, length };
    const error = new StreamConflictError(log.name, expected, length);
    return { insert: this, key: log.storedKeyAt(length), error };
  }
}

/**
 * The concurrent appends of one connection would conflict with each other, so they are queued and
 * run as a group. The group reads the stream's end once. Appends whose `expected` is wrong end at
 * that point, and the others are combined into one commit as far as possible.
 */
const APPEND_STRATEGY: GroupStrategy<Append, Appended> = {
  createJoinPredicate(first) {
    const fits = createSizeLimit(first);
    // An append with `expected` never shares a commit, so its size does not count.
    return (next) => next.expected !== undefined || fits(next);
  },
  async run(group) {
    const { log, expected } = group.first.task;
    const { retry, calls } = group;
    // Creating a signal is slow, so do it only if a caller can cancel.
    const signal = calls.some((call) => call.retry.signal) ? retry.signal : undefined;
    const options = { signal, timeoutMs: retry.nextTimeoutMs() };
    // Every stream that has had events has a key at position 0. So an append that expects an empty
    // stream can skip the read, and leave the check to its compare-and-set. Its commit needs the
    // cluster's time, which is unknown before the first connection.
    const isFirstAttempt = calls[0] === group.first && retry.conflicts === 0;
    const assumesNew = expected === 0 && isFirstAttempt && log.connection.hasConnected;
    const end = assumesNew ? EMPTY : await findEnd(log, expected, options);
    for (let { last } = end; ;) {
      const start = last?.end ?? 0;
      // `findEnd` has confirmed the length if it is below the first call's `expected`.
      const isConfirmed = start < (expected ?? 0);
      const { wrong, writers } = divideByExpected(group.calls, last, isConfirmed);
      if (wrong.length > 0) await endAtWrongLength(log, wrong, start, options);
      if (writers.length === 0) return;
      const appends = writers.map(({ task }) => task);
      const result = await groupCompareAndSet(
        group,
        writers,
        log.storedKeyAt(start),
        /* version: the key must be absent */ undefined,
        { kind: 'put', value: encodeAppends(appends, last?.life ?? log.connection.randomId()) },
        end.latestWallMs,
      );
      if (result?.swapped) {
        await confirmNotTrimmed(log, last, result, options.timeoutMs);
        let length = start;
        for (const call of writers)
          call.done({ appended: true, length: (length += call.task.events.length) });
        // The other appends that expected this length have lost, unless they repeat the first's id.
        for (const call of group.calls.filter(({ task }) => task.expectedAfter(last) === start))
          call.done({ appended: isRepeat(call.task, appends[0]), length });
        return;
      }
      // Another client's commit has won, so try again after that commit. But it may not be the last
      // one, and a call with `expected` needs the true length. Returning runs such a group again.
      const winner = result?.found && decodeCommit(log.name, start, result.found);
      if (winner?.events === undefined || calls.some(hasExpected)) return;
      // `findEnd` must check a commit of another life, and renew a mark.
      if (winner.isMark || (last && winner.life !== last.life)) return;
      last = winner;
    }
  },
};

/**
 * Divides queued calls, given that the stream was found to end with `last`. `writers` make the
 * next commit, `wrong` have an `expected` that cannot match, and the other calls must wait.
 *
 * The stream may be longer than the scan has shown. So an `expected` above its length counts as wrong
 * only if a LINEARIZABLE read has confirmed the length (`isConfirmed`).
 */
function divideByExpected(
  calls: readonly AppendCall[],
  last: Commit | undefined,
  isConfirmed: boolean,
) {
  const length = last?.end ?? 0;
  const wrong: AppendCall[] = [];
  const rest: AppendCall[] = [];
  for (const call of calls) {
    const expected = call.task.expectedAfter(last) ?? length;
    const isAhead = expected > length && rest.length === 0;
    if (isAhead && !isConfirmed) break;
    (expected < length || isAhead ? wrong : rest).push(call);
  }
  // An append with `expected` needs a commit of its own, so the writers end before it or are only
  // it.
  const firstExpecting = rest.findIndex(hasExpected);
  return { wrong, writers: firstExpecting < 0 ? rest : rest.slice(0, Math.max(firstExpecting, 1)) };
}

function hasExpected({ task }: AppendCall): boolean {
  return task.expected !== undefined;
}

function isRepeat({ id }: Append, earlier: Append | Commit | undefined): boolean {
  return id !== undefined && id === earlier?.id;
}

/**
 * Ends appends whose `expected` is not the stream's length. If the commit at `expected` has an
 * append's id, that append is a repeat, and succeeds.
 */
async function endAtWrongLength(
  log: CommitLog,
  calls: readonly AppendCall[],
  length: number,
  options: TransactionOptions,
): Promise<void> {
  const commits = new Map<number, Promise<Commit | undefined>>();
  const readCommit = (start: number) => readOnce(commits, start, () => log.get(start, options));
  let readingTrimPoint: Promise<TrimPoint> | undefined;
  const end = async (call: AppendCall): Promise<void> => {
    const { id, expected = 0 } = call.task;
    if (id === undefined || expected > length) return call.done({ appended: false, length });
    let commit = await readCommit(expected);
    if (commit === undefined) {
      const trimPoint = await (readingTrimPoint ??= log.readTrimPoint(options));
      // After a deletion, an append that expects 0 is stored behind the mark.
      const position = expected || trimPoint.first;
      const isMark = position === trimPoint.first - 1;
      // The id was removed with its commit, so `appended: false` could be wrong.
      if (position < trimPoint.start && !isMark)
        throw createRemovedError('expected', log.name, position, trimPoint);
      commit = await readCommit(position);
    }
    call.done(
      commit?.id === id ? { appended: true, length: commit.end } : { appended: false, length },
    );
  };
  await Promise.all(calls.map((call) => end(call).catch((error: unknown) => call.fail(error))));
}

function readOnce<T>(reads: Map<number, T>, position: number, read: () => T): T {
  if (!reads.has(position)) reads.set(position, read());
  return reads.get(position) as T;
}

/** Finds the stream's last commit. An old mark is renewed, so that no purge can remove it. */
async function findEnd(
  log: CommitLog,
  likelyLength: number | undefined,
  options: TransactionOptions,
): Promise<StreamEnd> {
  const { connection } = log;
  for (let length = likelyLength; ;) {
    const nowMs = connection.wallMs();
    const latestWallMs = nowMs + TRUSTED_HOLD_MS;
    const last = await log.findEnd(options, length);
    if (!last?.isMark || nowMs < last.version.wallMs + TRUSTED_HOLD_MS)
      return { last, latestWallMs };
    const renewed = { ...last, appended: connection.stamp() };
    const write = { kind: 'put', value: encodeMark(last, last.appended) } as const;
    const items = [
      log.item(formatCommitKey(last.start), expectVersion(last.version), write),
      log.item(formatCommitKey(last.end), ABSENT),
    ];
    if (await log.commit(items, options).catch(failBeforeAppend))
      return { last: renewed, latestWallMs };
    length = last.end + 1;
  }
}

/**
 * Rethrows an error without its outcome and request id. The application would take them for those
 * of its append, which has not been sent.
 */
function failBeforeAppend(cause: unknown): never {
  if (!(cause instanceof KvError) || cause.outcome === 'none') throw cause;
  throw new KvError(cause.code, cause.message, { cause });
}

/**
 * Throws if the commit that was just written after `previous` has reused a removed key. No read is
 * needed if `previous` is recent. Any earlier commit in that key would be even more recent, so its
 * placeholder would have made the write fail.
 */
async function confirmNotTrimmed(
  log: CommitLog,
  previous: Commit | undefined,
  { version, requestId }: Written,
  timeoutMs: number | undefined,
): Promise<void> {
  // A trim never removes the key of position 0.
  if (!previous || version.wallMs < previous.appended.wallMs + TRUSTED_HOLD_MS) return;
  const isFirst = await wasFirstAfter(log, previous, { timeoutMs }).catch((cause: KvError) => {
    throw new KvError(cause.code, cause.message, { outcome: 'unknown', requestId, cause });
  });
  if (isFirst) return;
  const message = `the stream ${JSON.stringify(log.name)} was trimmed or deleted past this append while it was in flight, so readers may never get its events`;
  throw toPartialFailure(
    new KvError('REFUSED', message),
    'Check your read model before you append the events again. Compare the clocks with `kvctl clock`.',
  );
}

/** Whether the key after `previous` has never been removed. Keys are removed in their order. */
async function wasFirstAfter(
  log: CommitLog,
  { start, end, life }: Commit,
  options: TransactionOptions,
): Promise<boolean> {
  if ((await log.get(start, options))?.life === life) return true;
  return (await log.readTrimPoint(options)).start === end;
}

/**
 * Returns a function that says whether one more append fits in the commit that begins with `first`.
 * Each call adds that append's size to the total.
 */
function createSizeLimit(first: Append): (next: Append) => boolean {
  const maxBytes = Math.min(MAX_SHARED_COMMIT_BYTES, first.connection.limits.maxValueBytes);
  let totalBytes = METADATA_BYTES + first.bytes;
  return (next) => (totalBytes += next.bytes) <= maxBytes;
}

/** The events may fill a whole value. The time, and then the life, is omitted if it does not fit. */
function encodeAppends(appends: readonly Append[], life: string): Uint8Array {
  const { id, bytes, connection } = appends[0] as Append;
  const room = connection.limits.maxValueBytes - bytes;
  return encodeCommit({
    events: appends.flatMap(({ events }) => events),
    id,
    life: room >= LIFE_BYTES ? life : '',
    appended: room >= METADATA_BYTES ? formatVersion(connection.stamp()) : undefined,
  });
}

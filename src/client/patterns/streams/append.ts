// Appends events by creating the key at which the last commit ends. Of two concurrent appends, only
// one can create that key, so the stream needs no separate counter for its length.
//
// A trim removes old keys, so a slow append could find its key absent again, and create it a second
// time. To prevent that, a trim keeps a recent commit's key as an empty *placeholder* for
// `KEY_HOLD_MS`. An append must be written well within that time (`latestWallMs`), and checks
// afterward if in doubt (`confirmNotTrimmed`). README.md has the details.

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
import type { GroupStrategy, QueuedCall } from '../../transactions/coalescing/call-group.js';
import { enqueue } from '../../transactions/coalescing/key-queues.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import type { Expansion, LengthConflict, PatternInsert } from '../../transactions/inserts.js';
import type { CommitLog, TrimPoint } from './commit-log.js';
import { decodeCommit, encodeCommit, KEY_HOLD_MS, type Commit } from './commit.js';
import { repairEnd } from './repair.js';

/**
 * The size limit for combining appends. Each append reads the last commit, so commits should stay
 * small.
 */
const MAX_SHARED_COMMIT_BYTES = 262_144;
/** What the id of the life adds to the JSON of a commit. */
const LIFE_BYTES = ',"life":"0123456789abcdef"'.length;
/**
 * For how long an append relies on a trimmed key being kept. The rest of `KEY_HOLD_MS` allows for
 * clock skew.
 */
const TRUSTED_HOLD_MS = KEY_HOLD_MS / 2;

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
  /** The length that the stream must have, if the caller requires one. */
  readonly expected: number | undefined;
  /** The caller's idempotency key. */
  readonly id: string | undefined;
  readonly bytes: number;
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
    const { last, latestWallMs } = await findEnd(log, this.expected, options);
    const commits: { start: number; appends: Append[]; canJoin(next: Append): boolean }[] = [];
    const length = last?.end ?? 0;
    let end = length;
    for (const append of appends) {
      if (append.expected !== undefined && append.expected !== end) {
        // Lets other waiting transactions fail without a read, if they expect a shorter stream.
        const rejectIfStale = (other: PatternInsert) =>
          other.conflictsOn === this.conflictsOn && (other.expected ?? length) < length
            ? (other as Append).#reject(length)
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
    // Every stream that has events has a key at position 0. So an append that expects an empty
    // stream can skip the read: if the stream is not empty, the compare-and-set fails.
    const assumesEmpty = expected === 0 && calls[0] === group.first && retry.conflicts === 0;
    let { last, latestWallMs } = assumesEmpty ? EMPTY : await findEnd(log, expected, options);
    // `hasLost` is set once another client's commit has taken the key first.
    for (let hasLost = false; ; hasLost = true) {
      const start = last?.end ?? 0;
      // `findEnd` has confirmed the length if it is below the first call's `expected`.
      const isConfirmed = start < (expected ?? 0);
      const { wrong, writers } = divideByExpected(group.calls, start, isConfirmed);
      if (wrong.length > 0) await endAtWrongLength(log, wrong, start, options);
      if (writers.length === 0) return;
      const appends = writers.map(({ task }) => task);
      const result = await groupCompareAndSet(
        group,
        writers,
        log.storedKeyAt(start),
        /* version: the key must be absent */ undefined,
        { kind: 'put', value: encodeAppends(appends, last?.life ?? log.connection.randomId()) },
        latestWallMs,
      );
      if (result?.swapped) {
        await confirmNotTrimmed(log, last, result, options.timeoutMs);
        let length = start;
        for (const call of writers)
          call.done({ appended: true, length: (length += call.task.events.length) });
        // The other appends that expected this length have lost, unless they repeat the first's id.
        for (const call of group.calls.filter(({ task }) => task.expected === start))
          call.done({ appended: isRepeat(call.task, appends[0]), length });
        return;
      }
      // Another client's commit has won, so try again after that commit. But it may not be the last
      // one, and a call with `expected` needs the true length. Returning runs such a group again.
      const winner = result?.found && decodeCommit(log.name, start, result.found);
      if (winner?.events === undefined || calls.some(hasExpected)) return;
      // The winner may be a stale commit from a deleted life, which `findEnd` would notice. Reading
      // after every loss would halve a busy stream's rate, so read only after the first loss, or if
      // the life differs.
      const mustCheck = last !== undefined && (!hasLost || winner.life !== last.life);
      if (mustCheck) ({ last, latestWallMs } = await findEnd(log, undefined, options));
      else last = winner;
    }
  },
};

/**
 * Divides queued calls, given that the stream was found to have `length` events. `writers` make the
 * next commit, `wrong` have an `expected` that cannot match, and the other calls must wait.
 *
 * The stream may be longer than the scan has shown. So an `expected` above `length` counts as wrong
 * only if a LINEARIZABLE read has confirmed the length (`isConfirmed`).
 */
function divideByExpected(calls: readonly AppendCall[], length: number, isConfirmed: boolean) {
  const wrong: AppendCall[] = [];
  const rest: AppendCall[] = [];
  for (const call of calls) {
    const { expected = length } = call.task;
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
  const trimPoints = new Map<number, Promise<TrimPoint>>();
  const end = async (call: AppendCall): Promise<void> => {
    const { id, expected = 0 } = call.task;
    if (id === undefined || expected > length) return call.done({ appended: false, length });
    const commit = await readOnce(commits, expected, () => log.get(expected, options));
    if (commit?.id === id) return call.done({ appended: true, length: commit.end });
    if (commit === undefined) {
      const { start, oldest } = await readOnce(trimPoints, expected, () =>
        log.readTrimPoint(options),
      );
      // The id was trimmed with its commit, so `appended: false` could be wrong.
      if (expected < start) throw new StreamTrimmedError('expected', log.name, expected, oldest);
    }
    call.done({ appended: false, length });
  };
  await Promise.all(calls.map((call) => end(call).catch((error: unknown) => call.fail(error))));
}

function readOnce<T>(reads: Map<number, T>, position: number, read: () => T): T {
  if (!reads.has(position)) reads.set(position, read());
  return reads.get(position) as T;
}

/**
 * Finds the stream's last commit, after any repair that a concurrent deletion has made necessary.
 */
async function findEnd(
  log: CommitLog,
  likelyLength: number | undefined,
  options: TransactionOptions,
): Promise<StreamEnd> {
  for (;;) {
    const latestWallMs = log.connection.wallMs() + TRUSTED_HOLD_MS;
    const last = await log.findLast(options, likelyLength);
    if (!last || !(await repairEnd(log, last, options))) return { last, latestWallMs };
  }
}

/**
 * Throws if the commit that was just written after `previous` has reused a trimmed key. No read is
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
  const { start } = await log.readTrimPoint({ timeoutMs }).catch((cause: KvError) => {
    throw new KvError(cause.code, cause.message, { outcome: 'unknown', requestId, cause });
  });
  if (start <= previous.end) return;
  const message = `the stream ${JSON.stringify(log.name)} was trimmed past this append while it was in flight, so readers may never get its events`;
  throw toPartialFailure(
    new KvError('REFUSED', message),
    'Check your read model before you append the events again. Compare the clocks with `kvctl clock`.',
  );
}

/**
 * Returns a function that says whether one more append fits in the commit that begins with `first`.
 * Each call adds that append's size to the total.
 */
function createSizeLimit(first: Append): (next: Append) => boolean {
  const maxBytes = Math.min(MAX_SHARED_COMMIT_BYTES, first.connection.limits.maxValueBytes);
  let totalBytes = LIFE_BYTES + first.bytes;
  return (next) => (totalBytes += next.bytes) <= maxBytes;
}

/** Omits the life if it does not fit, because older SDKs let the events fill the whole value. */
function encodeAppends(appends: readonly Append[], life: string): Uint8Array {
  const { id, bytes, connection } = appends[0] as Append;
  const hasRoom = bytes + LIFE_BYTES <= connection.limits.maxValueBytes;
  return encodeCommit({
    events: appends.flatMap(({ events }) => events),
    id,
    life: hasRoom ? life : '',
  });
}

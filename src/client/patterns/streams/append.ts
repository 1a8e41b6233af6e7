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
const LIFE_BYTES = ',"life":"0123456789abcdef"'.length;
/** How much of `KEY_HOLD_MS` an append relies on. The rest allows for clock skew. */
const TRUSTED_HOLD_MS = KEY_HOLD_MS / 2;

const EMPTY: StreamEnd = { last: undefined, latestWallMs: undefined };

interface StreamEnd {
  readonly last: Commit | undefined;
  /** The latest timestamp with which an append may rely on `last` being the last commit. */
  readonly latestWallMs: number | undefined;
}

type AppendCall = QueuedCall<Append, Appended>;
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
    const { last, latestWallMs } = await findEnd(log, this.expected, options);
    const commits: { start: number; appends: Append[]; canJoin(next: Append): boolean }[] = [];
    const length = last?.end ?? 0;
    let end = length;
    for (const append of appends) {
      if (append.expected !== undefined && append.expected !== end) {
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
      confirm: (written) => confirm(log, last, written, options.timeoutMs),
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
 * A connection's queued appends would conflict, so they share one read of the stream's end. It
 * answers those whose `expected` is wrong. The first of the others then make one commit.
 */
const APPEND_STRATEGY: GroupStrategy<Append, Appended> = {
  createJoinPredicate(first) {
    const fits = createSizeLimit(first);
    return (next) => next.expected !== undefined || fits(next);
  },
  async run(group) {
    const { log, expected } = group.first.task;
    const { retry, calls } = group;
    // Creating a signal is slow, so do it only if a caller can cancel.
    const signal = calls.some((call) => call.retry.signal) ? retry.signal : undefined;
    const options = { signal, timeoutMs: retry.nextTimeoutMs() };
    // A stream that was ever appended to has the key of position 0, so the write is check enough.
    const isFirst = expected === 0 && calls[0] === group.first && retry.conflicts === 0;
    let { last, latestWallMs } = isFirst ? EMPTY : await findEnd(log, expected, options);
    for (let hasLost = false; ; hasLost = true) {
      const start = last?.end ?? 0;
      const { wrong, writers } = sortByLength(group.calls, start, start < (expected ?? 0));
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
        await confirm(log, last, result, options.timeoutMs);
        let length = start;
        for (const call of writers)
          call.done({ appended: true, length: (length += call.task.events.length) });
        for (const call of group.calls.filter(({ task }) => task.expected === start))
          call.done({ appended: isRepeat(call.task, appends[0]), length });
        return;
      }
      // Try again behind the commit that won. It may not be the last, which `expected` must know.
      const winner = result?.found && decodeCommit(log.name, start, result.found);
      if (winner?.events === undefined || calls.some(hasExpected)) return;
      // The winner may be a late commit. Checking after every loss would halve a busy stream's rate.
      const mustCheck = last !== undefined && (!hasLost || winner.life !== last.life);
      if (mustCheck) ({ last, latestWallMs } = await findEnd(log, undefined, options));
      else last = winner;
    }
  },
};

/**
 * Returns the calls that make the next commit, and those that cannot have the right `expected`. The
 * others must wait. The stream may be longer than `length`, unless `findLast` had to confirm it.
 */
function sortByLength(calls: readonly AppendCall[], length: number, isConfirmed: boolean) {
  const wrong: AppendCall[] = [];
  const rest: AppendCall[] = [];
  for (const call of calls) {
    const { expected = length } = call.task;
    const isAhead = expected > length && rest.length === 0;
    if (isAhead && !isConfirmed) break;
    (expected < length || isAhead ? wrong : rest).push(call);
  }
  const firstExpecting = rest.findIndex(hasExpected);
  return { wrong, writers: firstExpecting < 0 ? rest : rest.slice(0, Math.max(firstExpecting, 1)) };
}

function hasExpected({ task }: AppendCall): boolean {
  return task.expected !== undefined;
}

function isRepeat({ id }: Append, earlier: Append | Commit | undefined): boolean {
  return id !== undefined && id === earlier?.id;
}

/** Ends appends whose `expected` is not the stream's length. Each may be a repeat under its id. */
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

/** Returns the test of whether one more append fits in the commit that begins with `first`. */
function createSizeLimit(first: Append): (next: Append) => boolean {
  const maxBytes = Math.min(MAX_SHARED_COMMIT_BYTES, first.connection.limits.maxValueBytes);
  let totalBytes = LIFE_BYTES + first.bytes;
  return (next) => (totalBytes += next.bytes) <= maxBytes;
}

/** The life is left out if the events need all of a value, which they always could use. */
function encodeAppends(appends: readonly Append[], life: string): Uint8Array {
  const { id, bytes, connection } = appends[0] as Append;
  const hasRoom = bytes + LIFE_BYTES <= connection.limits.maxValueBytes;
  return encodeCommit({
    events: appends.flatMap(({ events }) => events),
    id,
    life: hasRoom ? life : '',
  });
}

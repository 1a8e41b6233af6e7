// Implements `stream.trim`, and the removal of commits that a deletion shares with it.

import { invalidArgument, KvError } from '../../../core/errors.js';
import { checkInteger } from '../../api/checks.js';
import { toPartialFailure } from '../../api/failures.js';
import type { BatchOperation, BatchResult } from '../../api/types/options.js';
import type { Trimmed, TrimOptions } from '../../api/types/streams.js';
import { DEFAULT_PAGE_SIZE } from '../../keys/bulk/scan.js';
import { formatSortable } from '../pattern-context.js';
import type { CommitLog } from './commit-log.js';
import { decodeCommit, encodeTrimmed, KEY_HOLD_MS, PLACEHOLDER } from './commit.js';
import { toTrimPoint, TRIM_POINT_KEY, type StoredTrimPoint, type TrimPoint } from './trim-point.js';

type Write = BatchOperation<Uint8Array>;

interface Pacing {
  /** How many keys are written at once. */
  readonly batchSize: number;
  /** Is called after each batch. */
  onProgress?(): void;
}

const RULES = ['keepLast', 'before', 'olderThanMs'] as const;

/**
 * First moves the trim point, which explains the gap to readers. Then removes the
 * events, including any that an interrupted trim has left.
 */
export async function trimStream(unbounded: CommitLog, options: TrimOptions): Promise<Trimmed> {
  const [rule, ...others] = RULES.filter((name) => options[name] !== undefined);
  if (rule === undefined || others.length > 0)
    throw invalidArgument('options', 'must have exactly one of keepLast, before and olderThanMs');
  const amount = checkInteger(rule, options[rule] as number, 0, Number.MAX_SAFE_INTEGER);
  const { signal } = options;
  const log = await unbounded.withLatestWriteTime(signal);
  let trimPoint = await log.readTrimPoint({ signal });
  const last = await log.findEnd({ signal }, options.before);
  const length = last?.end ?? 0;
  // The position of the oldest event to keep. The first formula is that of `keepLast`.
  let oldest = length - amount;
  if (rule === 'before') oldest = checkInteger(rule, amount, 0, length);
  if (rule === 'olderThanMs')
    oldest = await findFirstRecent(log, trimPoint, amount, length, signal);
  let removed = 0;
  // A deleted stream has no events, and a purge may be removing its trim point.
  if (last && !last.isMark && oldest > trimPoint.oldest) {
    const holder = oldest >= last.start ? last : await log.findAt(oldest, { signal });
    const start = holder?.start ?? oldest;
    const move = (stored: StoredTrimPoint | undefined): StoredTrimPoint | undefined => {
      const current = toTrimPoint(stored);
      removed = Math.max(oldest - current.oldest, 0);
      if (removed > 0 && current.awaitsSnapshot)
        throw createNoSnapshotError(log.name, current.awaitsSnapshot);
      return removed === 0 ? stored : { ...current, oldest, start };
    };
    trimPoint = toTrimPoint((await log.trimPoints.atomic(TRIM_POINT_KEY, move, { signal })).value);
  }
  try {
    await removeCommits(log, trimPoint, signal);
    if (Math.max(trimPoint.start, trimPoint.first) < trimPoint.oldest)
      await trimFirstCommit(log, trimPoint, signal);
  } catch (error) {
    throw toPartialFailure(
      error,
      'Some of the events may still be stored and readable. Trim again.',
    );
  }
  return { removed, oldest: trimPoint.oldest };
}

function createNoSnapshotError(stream: string, length: number): KvError {
  const message = `A redaction has deleted or shortened the snapshot of the stream ${JSON.stringify(stream)}, so a trim would lose the state of its events. Nothing was trimmed.`;
  return new KvError('REFUSED', message, {
    advice: `Call saveSnapshot with a length of at least ${length}, and trim again.`,
  });
}

/** Returns the position of the first event that is at most `ageMs` old, or else `length`. */
async function findFirstRecent(
  log: CommitLog,
  trimPoint: TrimPoint,
  ageMs: number,
  length: number,
  signal: AbortSignal | undefined,
): Promise<number> {
  const cutoffMs = log.connection.stamp().wallMs - ageMs;
  const range = { gte: formatSortable(trimPoint.start), lt: formatSortable(length), signal };
  for await (const entry of log.commits.scan(range)) {
    const commit = decodeCommit(log.name, Number(entry.keyText), entry);
    if (commit.events && commit.appended.wallMs > cutoffMs) return commit.start;
  }
  return length;
}

/**
 * Removes the commits before the trim point's `start`. A recent commit leaves a *placeholder*: an
 * empty key, which keeps a slow append from creating the key again. It expires after `KEY_HOLD_MS`,
 * except at position 0. The commits before `cleared` were removed earlier.
 *
 * A commit that is followed by an absent key looks like the end of the stream. So all keys of one
 * batch first become permanent placeholders, and only then are deleted or given their expiry.
 */
export async function removeCommits(
  log: CommitLog,
  { cleared, start }: TrimPoint,
  signal: AbortSignal | undefined,
  pacing: Pacing = { batchSize: DEFAULT_PAGE_SIZE },
): Promise<void> {
  if (cleared >= start) return;
  const placeholders: Write[] = cleared === 0 ? [putPlaceholder(formatSortable(0))] : [];
  const removals: Write[] = [];
  const flush = async (): Promise<void> => {
    for (const writes of [placeholders, removals]) {
      await writeAll(log, writes.splice(0), signal);
      pacing.onProgress?.();
    }
  };
  // Position 0 is left out, because its placeholder stays.
  const range = { gte: formatSortable(cleared || 1), lt: formatSortable(start), signal };
  for await (const entry of log.commits.scan({ ...range, keysOnly: true })) {
    const { keyText: key, version, expiresAtMs } = entry;
    // An earlier call has given this placeholder its expiry.
    if (expiresAtMs !== undefined) continue;
    const isRecent = log.connection.stamp().wallMs < version.wallMs + KEY_HOLD_MS;
    removals.push(isRecent ? putPlaceholder(key, KEY_HOLD_MS) : { type: 'delete', key });
    if (placeholders.push(putPlaceholder(key)) >= pacing.batchSize) await flush();
  }
  await flush();
  await log.trimPoints.atomic(
    TRIM_POINT_KEY,
    (trimPoint) => trimPoint && { ...trimPoint, cleared: Math.max(trimPoint.cleared ?? 0, start) },
    { signal },
  );
}

function putPlaceholder(key: string, ttlMs?: number): Write {
  return { type: 'put', key, value: PLACEHOLDER, ttlMs };
}

/**
 * Writes at QUORUM, which is cheaper. A concurrent rewrite of a commit can shadow such a write,
 * which is then repeated at LINEARIZABLE.
 */
async function writeAll(
  log: CommitLog,
  writes: readonly Write[],
  signal: AbortSignal | undefined,
): Promise<void> {
  let remaining = writes;
  for (const consistency of ['QUORUM', 'LINEARIZABLE'] as const) {
    const results = await log.commits.batch(remaining, { consistency, signal });
    remaining = remaining.filter((_, index) => {
      const result = results[index] as BatchResult<Uint8Array>;
      if (!result.ok) throw result.error;
      return result.type !== 'get' && result.written.shadowedBy !== undefined;
    });
  }
}

/** If the trim point lies inside a commit, removes that commit's events before the trim point. */
async function trimFirstCommit(
  log: CommitLog,
  { start, oldest }: TrimPoint,
  signal: AbortSignal | undefined,
): Promise<void> {
  for (;;) {
    const commit = await log.get(start, { signal });
    if (commit === undefined || commit.oldest >= Math.min(oldest, commit.end)) return;
    const value = encodeTrimmed(commit, Math.min(oldest, commit.end));
    const options = { expect: { version: commit.version }, signal };
    if ((await log.commits.cas(formatSortable(start), options, value)).swapped) return;
  }
}

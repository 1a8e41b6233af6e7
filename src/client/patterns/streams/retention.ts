// Implements `stream.trim` and `stream.redact`.

import { invalidArgument } from '../../../core/errors.js';
import { checkInteger } from '../../api/checks.js';
import { toPartialFailure } from '../../api/failures.js';
import type { BatchOperation, BatchResult } from '../../api/types/options.js';
import {
  StreamTrimmedError,
  type StreamSnapshot,
  type Trimmed,
  type TrimOptions,
} from '../../api/types/streams.js';
import { DEFAULT_PAGE_SIZE } from '../../keys/bulk/scan.js';
import { formatSortable } from '../pattern-context.js';
import {
  TRIM_POINT_KEY,
  SNAPSHOT_KEY,
  UNTRIMMED,
  type CommitLog,
  type TrimPoint,
} from './commit-log.js';
import {
  decodeCommit,
  encodeRedacted,
  encodeTrimmed,
  KEY_HOLD_MS,
  PLACEHOLDER,
  type Commit,
} from './commit.js';

type Write = BatchOperation<Uint8Array>;

const RULES = ['keepLast', 'before', 'olderThanMs'] as const;

/**
 * First moves the trim point, so that readers can tell the gap from a deletion. Then removes the
 * events, including any that an interrupted trim has left.
 */
export async function trimStream(log: CommitLog, options: TrimOptions): Promise<Trimmed> {
  const [rule, ...others] = RULES.filter((name) => options[name] !== undefined);
  if (rule === undefined || others.length > 0)
    throw invalidArgument('options', 'must have exactly one of keepLast, before and olderThanMs');
  const amount = checkInteger(rule, options[rule] as number, 0, Number.MAX_SAFE_INTEGER);
  const { signal } = options;
  let trimPoint = await log.readTrimPoint({ signal });
  const last = await log.findLastValid({ signal }, options.before);
  const length = last?.end ?? 0;
  // The position of the oldest event to keep. The first formula is that of `keepLast`.
  let oldest = length - amount;
  if (rule === 'before') oldest = checkInteger(rule, amount, 0, length);
  if (rule === 'olderThanMs')
    oldest = await findFirstRecent(log, trimPoint, amount, length, signal);
  let removed = 0;
  if (last && oldest > trimPoint.oldest) {
    const holder = oldest >= last.start ? last : await log.findAt(oldest, { signal });
    const start = holder?.start ?? oldest;
    const move = (stored = UNTRIMMED): TrimPoint => {
      removed = Math.max(oldest - stored.oldest, 0);
      return removed === 0 ? stored : { oldest, start, cleared: stored.cleared };
    };
    trimPoint = (await log.trimPoints.atomic(TRIM_POINT_KEY, move, { signal })).value as TrimPoint;
  }
  try {
    if (trimPoint.cleared < trimPoint.start) await removeCommits(log, trimPoint, signal);
    if (trimPoint.start < trimPoint.oldest) await trimFirstCommit(log, trimPoint, signal);
  } catch (error) {
    throw toPartialFailure(
      error,
      'Some of the events may still be stored and readable. Trim again.',
    );
  }
  return { removed, oldest: trimPoint.oldest };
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
async function removeCommits(
  log: CommitLog,
  { cleared, start }: TrimPoint,
  signal: AbortSignal | undefined,
): Promise<void> {
  const placeholders: Write[] = cleared === 0 ? [putPlaceholder(formatSortable(0))] : [];
  const removals: Write[] = [];
  const flush = async (): Promise<void> => {
    await writeAll(log, placeholders.splice(0), signal);
    await writeAll(log, removals.splice(0), signal);
  };
  // Position 0 is left out, because its placeholder stays.
  const range = { gte: formatSortable(cleared || 1), lt: formatSortable(start), signal };
  for await (const { keyText: key, version } of log.commits.scan({ ...range, keysOnly: true })) {
    const isRecent = log.connection.stamp().wallMs < version.wallMs + KEY_HOLD_MS;
    removals.push(isRecent ? putPlaceholder(key, KEY_HOLD_MS) : { type: 'delete', key });
    if (placeholders.push(putPlaceholder(key)) === DEFAULT_PAGE_SIZE) await flush();
  }
  await flush();
  await log.trimPoints.atomic(
    TRIM_POINT_KEY,
    (trimPoint) => trimPoint && { ...trimPoint, cleared: Math.max(trimPoint.cleared, start) },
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

/**
 * Replaces the event at `position`. A stored snapshot that includes the event may contain its data,
 * so it is deleted. If the caller passes a `cleaned` snapshot, that is stored instead.
 */
export async function redactEvent(
  log: CommitLog,
  position: number,
  event: unknown,
  cleaned: StreamSnapshot<unknown> | undefined,
): Promise<void> {
  const found = await log.findAt(position);
  await log.commits.transaction(async (tx) => {
    const key = formatSortable(found?.start ?? position);
    const [{ oldest } = UNTRIMMED, snapshot, value] = await Promise.all([
      tx.in(log.trimPoints).get(TRIM_POINT_KEY),
      tx.in(log.snapshots).get(SNAPSHOT_KEY),
      tx.get(key),
    ]);
    if (position < oldest) throw new StreamTrimmedError('position', log.name, position, oldest);
    if (found === undefined || value === undefined || position >= found.end) {
      const stream = JSON.stringify(log.name);
      throw invalidArgument('position', `the stream ${stream} has no event at ${position}`);
    }
    const commit = decodeCommit(log.name, found.start, {
      value,
      version: found.appended,
    }) as Commit;
    tx.put(key, encodeRedacted(commit, position, event));
    if (cleaned && cleaned.length < oldest)
      throw new StreamTrimmedError('snapshot', log.name, cleaned.length, oldest);
    if (cleaned) tx.in(log.snapshots).put(SNAPSHOT_KEY, cleaned);
    else if (snapshot && snapshot.length > position) tx.in(log.snapshots).delete(SNAPSHOT_KEY);
  });
}

// Implements `stream.trim` and `stream.redact`.

import { invalidArgument } from '../../../core/errors.js';
import { checkInteger } from '../../api/checks.js';
import { toPartialFailure } from '../../api/failures.js';
import type { BatchOperation } from '../../api/types/options.js';
import { StreamTrimmedError, type Trimmed, type TrimOptions } from '../../api/types/streams.js';
import { DEFAULT_PAGE_SIZE } from '../../keys/bulk/scan.js';
import { formatSortable } from '../pattern-context.js';
import { MARK_KEY, SNAPSHOT_KEY, UNTRIMMED, type CommitLog, type TrimMark } from './commit-log.js';
import {
  decodeCommit,
  encodeRedacted,
  encodeTrimmed,
  KEY_HOLD_MS,
  PLACEHOLDER,
  type Commit,
} from './commit.js';

const RULES = ['keepLast', 'before', 'olderThanMs'] as const;

/**
 * Moves the trim mark, which explains the gap to readers, and then removes the events. Every trim also
 * finishes the removal of an earlier one.
 */
export async function trimStream(log: CommitLog, options: TrimOptions): Promise<Trimmed> {
  const [rule, ...others] = RULES.filter((name) => options[name] !== undefined);
  if (rule === undefined || others.length > 0)
    throw invalidArgument('options', 'must have exactly one of keepLast, before and olderThanMs');
  const amount = checkInteger(rule, options[rule] as number, 0, Number.MAX_SAFE_INTEGER);
  const { signal } = options;
  let mark = await log.readMark({ signal });
  const last = await log.findLast({ signal }, options.before);
  const length = last?.end ?? 0;
  let oldest = length - amount;
  if (rule === 'before') oldest = checkInteger(rule, amount, 0, length);
  if (rule === 'olderThanMs') oldest = await findFirstYounger(log, mark, amount, length, signal);
  let removed = 0;
  if (last && oldest > mark.oldest) {
    const holder = oldest >= last.start ? last : await log.findAt(oldest, { signal });
    const start = holder?.start ?? oldest;
    const move = (stored = UNTRIMMED): TrimMark => {
      removed = Math.max(oldest - stored.oldest, 0);
      return removed === 0 ? stored : { oldest, start, cleared: stored.cleared };
    };
    mark = (await log.marks.atomic(MARK_KEY, move, { signal })).value as TrimMark;
  }
  try {
    if (mark.cleared < mark.start) await removeCommits(log, mark, signal);
    if (mark.start < mark.oldest) await trimFirstCommit(log, mark, signal);
  } catch (error) {
    throw toPartialFailure(
      error,
      'Some of the events may still be stored and readable. Trim again.',
    );
  }
  return { removed, oldest: mark.oldest };
}

/** Returns the position of the first event that is at most `ageMs` old, or else `length`. */
async function findFirstYounger(
  log: CommitLog,
  mark: TrimMark,
  ageMs: number,
  length: number,
  signal: AbortSignal | undefined,
): Promise<number> {
  const cutoffMs = log.connection.stamp().wallMs - ageMs;
  const range = { gte: formatSortable(mark.start), lt: formatSortable(length), signal };
  for await (const entry of log.commits.scan(range)) {
    const commit = decodeCommit(log.name, Number(entry.keyText), entry);
    if (commit.events && commit.appended.wallMs > cutoffMs) return commit.start;
  }
  return length;
}

/** Removes the commits before `mark.start`. */
async function removeCommits(
  log: CommitLog,
  { cleared, start }: TrimMark,
  signal: AbortSignal | undefined,
): Promise<void> {
  const page: BatchOperation<Uint8Array>[] = [];
  const flush = async (): Promise<void> => {
    for (const result of await log.commits.batch(page.splice(0), { signal }))
      if (!result.ok) throw result.error;
  };
  const range = { gte: formatSortable(cleared), lt: formatSortable(start), signal };
  for await (const { keyText: key, version } of log.commits.scan({ ...range, keysOnly: true })) {
    const isYoung = log.connection.stamp().wallMs < version.wallMs + KEY_HOLD_MS;
    if (Number(key) === 0) page.push({ type: 'put', key, value: PLACEHOLDER });
    else if (isYoung) page.push({ type: 'put', key, value: PLACEHOLDER, ttlMs: KEY_HOLD_MS });
    else page.push({ type: 'delete', key });
    if (page.length === DEFAULT_PAGE_SIZE) await flush();
  }
  await flush();
  await log.marks.atomic(
    MARK_KEY,
    (mark) => mark && { ...mark, cleared: Math.max(mark.cleared, start) },
    { signal },
  );
}

/** Removes the trimmed events of the commit that the mark cuts. */
async function trimFirstCommit(
  log: CommitLog,
  { start, oldest }: TrimMark,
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

export async function redactEvent(log: CommitLog, position: number, event: unknown): Promise<void> {
  const found = await log.findAt(position);
  await log.commits.transaction(async (tx) => {
    const key = formatSortable(found?.start ?? position);
    // Reading the mark keeps a concurrent trim's removal from losing to this write.
    const [{ oldest } = UNTRIMMED, snapshot, value] = await Promise.all([
      tx.in(log.marks).get(MARK_KEY),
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
    if (snapshot && snapshot.length > position) tx.in(log.snapshots).delete(SNAPSHOT_KEY);
  });
}

// Implements `stream.read`.

import { compareVersions } from '../../../core/records/version.js';
import { StreamTrimmedError, type StreamEvent } from '../../api/types/streams.js';
import type { CommitLog } from './commit-log.js';
import type { Commit } from './commit.js';
import { createPurgedError, createRemovedError, findTrimPointOf } from './errors.js';
import { toTrimPoint, TRIM_POINT_KEY } from './trim-point.js';

/** The events that a reader needs of one commit, which may be none. */
export interface EventBatch {
  readonly commit: Commit;
  readonly events: readonly StreamEvent<unknown>[];
}

interface ReadRange {
  readonly from: number | undefined;
  /** The most commits that the caller can need. */
  readonly limit: number | undefined;
  readonly signal: AbortSignal | undefined;
}

export async function* readForward(
  log: CommitLog,
  { from, limit, signal }: ReadRange,
): AsyncGenerator<EventBatch> {
  // Scan one more commit, because the first may end before `from`.
  const options = { limit: limit && Math.min(limit + 1, Number.MAX_SAFE_INTEGER), signal };
  // The trim point is read only if the scan meets a trimmed commit.
  let trimPoint = toTrimPoint(undefined);
  for (let hasDelivered = false, wasPurged = false; ;) {
    try {
      const position = from ?? trimPoint.oldest;
      const commits =
        position > 0 && position === trimPoint.first
          ? scanFromMark(log, position, options)
          : await log.scanFrom(position, options);
      for await (const commit of commits) {
        const events = listEvents(commit, position);
        hasDelivered ||= events.length > 0;
        yield { commit, events };
      }
      return;
    } catch (error) {
      // Without `from`, the read may start at any event that was the oldest during the call.
      const next = findTrimPointOf(error);
      if (next === undefined || from !== undefined || hasDelivered) throw error;
      // No stream is purged twice within one call.
      if (next.oldest === 0 && wasPurged) throw error;
      wasPurged ||= next.oldest === 0;
      trimPoint = next;
    }
  }
}

/** Scans from the mark before `first`. Without that mark, a purge may have freed the positions. */
async function* scanFromMark(
  log: CommitLog,
  first: number,
  options: Omit<ReadRange, 'from'>,
): AsyncGenerator<Commit> {
  for await (const commit of log.scanForward(first - 1, first, options)) {
    const isMarkMissing = commit.start < first && !commit.isMark;
    if (isMarkMissing && (await log.readTrimPoint({ signal: options.signal })).oldest < first)
      throw createPurgedError(log.name);
    yield commit;
  }
}

export function readBackward(log: CommitLog, range: ReadRange): AsyncGenerator<EventBatch> {
  return readDown(log, range, /* before */ undefined);
}

/** Like `readBackward` from `before - 1`, but yields nothing if that event is trimmed. */
export async function* readBefore(
  log: CommitLog,
  before: number,
  range: ReadRange,
): AsyncGenerator<EventBatch> {
  try {
    yield* readDown(log, { ...range, from: before - 1 }, before);
  } catch (error) {
    if (!(error instanceof StreamTrimmedError)) throw error;
  }
}

async function* readDown(
  log: CommitLog,
  { from, limit, signal }: ReadRange,
  before: number | undefined,
): AsyncGenerator<EventBatch> {
  const entry = await log.trimPoints.getEntry(TRIM_POINT_KEY, { signal });
  let trimPoint = toTrimPoint(entry?.value);
  // The caller has paged down to the stream's first event.
  if (before === trimPoint.first) return;
  if (from !== undefined && from < trimPoint.oldest)
    throw createRemovedError(
      before === undefined ? 'from' : 'before',
      log.name,
      before ?? from,
      trimPoint,
    );
  for await (const commit of log.scanBackward(from, { limit, signal })) {
    // A commit that is newer than the trim point may belong to the stream's next life, to which
    // that trim point does not apply.
    if (
      entry &&
      commit.start < trimPoint.oldest &&
      compareVersions(commit.appended, entry.version) > 0
    )
      trimPoint = await log.readTrimPoint({ signal, consistency: 'LINEARIZABLE' });
    const { oldest, start } = trimPoint;
    if (commit.end < start)
      throw log.createDamageError(`is trimmed up to ${oldest}, beyond its end`);
    const events = listEvents(commit, Math.max(oldest, commit.oldest));
    const needed = events.filter(({ position }) => position <= (from ?? Infinity));
    yield { commit, events: needed.reverse() };
    if (commit.start <= oldest || (commit.isMark && (from ?? Infinity) >= commit.end)) return;
  }
}

/** Returns the commit's events from the position `from` on. */
export function listEvents(commit: Commit, from: number): StreamEvent<unknown>[] {
  const start = Math.max(from, commit.start);
  return commit.events
    .slice(start - commit.start)
    .map((event, index) => ({ position: start + index, event }));
}

// Implements `stream.read`.

import { compareVersions } from '../../../core/records/version.js';
import { StreamTrimmedError, type StreamEvent } from '../../api/types/streams.js';
import { TRIM_POINT_KEY, type CommitLog } from './commit-log.js';
import type { Commit } from './commit.js';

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
  for (let position = from ?? 0, hasDelivered = false; ;) {
    try {
      for await (const commit of await log.scanFrom(position, options)) {
        const events = listEvents(commit, position);
        hasDelivered ||= events.length > 0;
        yield { commit, events };
      }
      return;
    } catch (error) {
      // Without `from`, the read may start at any event that was the oldest during the call.
      if (!(error instanceof StreamTrimmedError) || from !== undefined || hasDelivered) throw error;
      position = error.oldest;
    }
  }
}

export async function* readBackward(
  log: CommitLog,
  { from, limit, signal }: ReadRange,
): AsyncGenerator<EventBatch> {
  const trimPoint = await log.trimPoints.getEntry(TRIM_POINT_KEY, { signal });
  let oldest = trimPoint?.value.oldest ?? 0;
  if (from !== undefined && from < oldest)
    throw new StreamTrimmedError('from', log.name, from, oldest);
  for await (const commit of log.scanBackward(from, { limit, signal })) {
    // A commit that is newer than the trim point may belong to the stream's next life, to which
    // that trim point does not apply.
    if (
      trimPoint &&
      commit.start <= oldest &&
      compareVersions(commit.appended, trimPoint.version) > 0
    )
      ({ oldest } = await log.readTrimPoint({ signal }));
    const events = listEvents(commit, Math.max(oldest, commit.oldest));
    const needed = events.filter(({ position }) => position <= (from ?? Infinity));
    yield { commit, events: needed.reverse() };
    if (commit.start <= oldest) return;
  }
}

/** Like `readBackward` from `before - 1`, but yields nothing if that event is trimmed. */
export async function* readBefore(
  log: CommitLog,
  before: number,
  range: ReadRange,
): AsyncGenerator<EventBatch> {
  try {
    if (before > 0) yield* readBackward(log, { ...range, from: before - 1 });
  } catch (error) {
    if (!(error instanceof StreamTrimmedError)) throw error;
  }
}

/** Returns the commit's events from the position `from` on. */
export function listEvents(commit: Commit, from: number): StreamEvent<unknown>[] {
  const start = Math.max(from, commit.start);
  return commit.events
    .slice(start - commit.start)
    .map((event, index) => ({ position: start + index, event }));
}

// Implements `stream.watch`. `kv.watch` does not order changes across keys, and may repeat them, so
// a change only triggers a scan, which delivers the events.

import { KvError } from '../../../core/errors.js';
import { compareVersions } from '../../../core/records/version.js';
import { StreamReplacedError } from '../../api/types/streams.js';
import type { Change } from '../../api/types/watches.js';
import { formatSortable } from '../pattern-context.js';
import type { CommitLog } from './commit-log.js';
import { isLaterLife, type Commit } from './commit.js';
import { findTrimPointOf } from './errors.js';
import { listEvents, type EventBatch } from './read.js';

/** The pause after a retryable error. */
const RETRY_MS = 500;
/** How often a long scan checks that the stream has not been rolled back. */
const ROLLBACK_CHECK_MS = 250;

export async function* watchEvents(
  log: CommitLog,
  from: number | undefined,
  signal: AbortSignal | undefined,
): AsyncGenerator<EventBatch> {
  const { connection } = log;
  /**
   * The position of the next event. Without `from`, it is undefined until the first scan: a trim
   * or deletion before then is no error, and only moves the start.
   */
  let next = from;
  /**
   * The last commit read. As long as it is unchanged, the stream has not been rolled back by a
   * restore or a purge.
   */
  let last: Commit | undefined;
  for (;;) {
    try {
      let position = await log.resolveFrom(next, { signal });
      if (next === undefined || last === undefined) last = await log.findAt(position, { signal });
      // A purge before `last` was found would have moved the oldest position back to 0.
      const isUnconfirmed = next === undefined && position > 0 && !last?.isMark;
      if (isUnconfirmed && (await log.resolveFrom(undefined, { signal })) < position) continue;
      // An empty batch lets the caller check its cursor without waiting for the next event.
      if (last) yield { commit: last, events: [] };
      const range = { gte: formatSortable(last?.start ?? position), keysOnly: true, signal };
      for await (const change of log.commits.watch(range)) {
        if (!requiresRescan(change, last)) continue;
        await log.throwIfRolledBack(last, position, signal);
        let rollbackCheckedAtMs = connection.nowMs();
        // At first, `position` may be inside a commit. The scan must then start with that commit.
        const start = last && position < last.end ? last.start : position;
        for await (const commit of log.scanForward(start, position, { signal })) {
          // The stream may also be rolled back while the caller is consuming a long scan.
          if (connection.nowMs() - rollbackCheckedAtMs > ROLLBACK_CHECK_MS) {
            await log.throwIfRolledBack(last, position, signal);
            rollbackCheckedAtMs = connection.nowMs();
          }
          if (position > 0 && last?.life && isLaterLife(commit, last))
            throw log.createRecreatedError();
          last = commit;
          yield { commit, events: listEvents(commit, position) };
          next = position = commit.end;
        }
        next = position;
      }
    } catch (error) {
      if (findTrimPointOf(error) && next === undefined) continue;
      // A watch that still waits for the first event after a deletion is not affected by a purge.
      const isWaiting = from === undefined && last?.isMark && error instanceof StreamReplacedError;
      if (isWaiting && (await log.resolveFrom(undefined, { signal })) < (last as Commit).end) {
        next = undefined;
        continue;
      }
      if (!(error instanceof KvError && error.retryable) || connection.closingSignal.aborted)
        throw error;
      await connection.pause(RETRY_MS, signal, connection.closingSignal);
    }
  }
}

/** Whether a change is a reset, follows `last`, or deletes or replaces `last`. */
function requiresRescan(change: Change<unknown>, last: Commit | undefined): boolean {
  // A 'reset' means that the watch may have missed changes. 'resolved' only reports progress.
  if (change.type === 'reset' || change.type === 'resolved') return change.type === 'reset';
  const start = Number(change.keyText);
  if (last === undefined || start > last.start) return true;
  if (start < last.start) return false;
  return change.type === 'delete' || compareVersions(change.version, last.version) !== 0;
}

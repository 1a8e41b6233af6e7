// Implements `stream.delete`. One transaction takes the next position with a *mark*, moves the trim
// point past it, and deletes the snapshot. An ordinary trim then removes the events.
//
// The mark competes for the same key as an append. So each append lies either before it and is
// erased, or after it and stays. No position is used twice.

import { NO_BYTES } from '../../../core/bytes.js';
import { MAX_TIMEOUT_MS } from '../../../core/limits.js';
import type { TransactionItem } from '../../../core/transactions/transaction.js';
import { jsonCodec } from '../../api/codecs/codec.js';
import { toPartialFailure } from '../../api/failures.js';
import { viewOf } from '../../keys/view.js';
import { ABSENT, expectVersion } from '../../requests/expect.js';
import { runExclusively } from '../../transactions/coalescing/key-queues.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { DELETE_WRITE, formatCommitKey, SNAPSHOT_KEY, type CommitLog } from './commit-log.js';
import { encodeMark, PLACEHOLDER, type Commit } from './commit.js';
import { DeletionPermit } from './deletion-permit.js';
import { removeCommits } from './retention.js';
import { toTrimPoint, TRIM_POINT_KEY, type TrimPoint } from './trim-point.js';

/** Under this prefix, 0.11.0 has stored the events of appends that raced with a deletion. */
const ARCHIVE_PREFIX = 'consumer/#';

export async function deleteStream(log: CommitLog, signal: AbortSignal | undefined): Promise<void> {
  let permit: DeletionPermit | undefined;
  try {
    // The deletion enters the connection's queue for this stream before it waits for a permit, so
    // that no later append overtakes it.
    const [bounded, trimPoint] = await runLinearizable(viewOf(log.keys), { signal }, (waiting) =>
      runExclusively(waiting, [log.id], async () => {
        permit = await DeletionPermit.acquire(waiting);
        return [await log.withLatestWriteTime(signal), await writeMark(log, permit)] as const;
      }),
    );
    const running = permit as DeletionPermit;
    await running
      .request(({ plan }) =>
        removeEvents(bounded.withTimeout(plan.timeoutMs), trimPoint, running, signal),
      )
      .catch((error: unknown) => {
        const advice =
          'The stream is deleted, but its events may still be stored. Delete it again.';
        throw toPartialFailure(error, advice);
      });
    running.onFinished();
  } finally {
    permit?.release();
  }
}

/** Returns the new trim point. A stream that is empty already gets no further mark. */
async function writeMark(log: CommitLog, permit: DeletionPermit): Promise<TrimPoint> {
  const untilMs = log.connection.nowMs() + MAX_TIMEOUT_MS;
  let retry = permit.createRetryContext();
  for (let likelyLength = 0; ;) {
    const options = { timeoutMs: Math.ceil(retry.nextTimeoutMs()), signal: retry.signal };
    const [last, entry] = await Promise.all([
      log.findFurthest(options, likelyLength),
      log.trimPoints.getEntry(TRIM_POINT_KEY, options),
    ]);
    const end = last?.end ?? 0;
    const stored = toTrimPoint(last && entry?.value);
    const trimPoint = last && !last.isMark ? movePastMark(stored, last) : stored;
    let next = log.item(formatCommitKey(end), ABSENT);
    let point = log.item(TRIM_POINT_KEY, expectVersion(entry?.version));
    if (last === undefined) {
      point = { ...point, write: DELETE_WRITE };
    } else if (!last.isMark) {
      next = { ...next, write: { kind: 'put', value: encodeMark(last, log.connection.stamp()) } };
      point = { ...point, write: { kind: 'put', value: jsonCodec.encode(trimPoint) } };
    }
    const items = [next, log.item(SNAPSHOT_KEY, NO_BYTES, DELETE_WRITE), point];
    if (last) items.push(...cutOffCommits(log, last));
    const outcome = await permit.commit(items);
    if (outcome.kind === 'committed') return trimPoint;
    // A scan may not show a transaction's commit yet.
    likelyLength = end + 1;
    // A transaction yields to a concurrent append, so it must find a gap between the appends. That
    // takes many attempts: they need no pause, and each gets a new timeout.
    if (outcome.item !== next) await retry.backOff();
    else if (log.connection.nowMs() < untilMs) retry = permit.createRetryContext();
  }
}

function movePastMark(trimPoint: TrimPoint, { start, end }: Commit): TrimPoint {
  // The mark's transaction itself empties position 0.
  const cleared = start === 0 ? end : trimPoint.cleared;
  const first = end + 1;
  return { oldest: first, start: end, cleared, first, deletions: trimPoint.deletions + 1 };
}

/**
 * Empties the key of position 0, from which a read would otherwise reach the deleted events. Also
 * checks that `last` is unchanged: then no trim can have freed the key after it.
 */
function cutOffCommits(log: CommitLog, { start, version }: Commit): TransactionItem[] {
  const [firstKey, isUnchanged] = [formatCommitKey(0), expectVersion(version)];
  const empty = { kind: 'put', value: PLACEHOLDER } as const;
  if (start === 0) return [log.item(firstKey, isUnchanged, empty)];
  return [log.item(firstKey, NO_BYTES, empty), log.item(formatCommitKey(start), isUnchanged)];
}

async function removeEvents(
  log: CommitLog,
  trimPoint: TrimPoint,
  permit: DeletionPermit,
  signal: AbortSignal | undefined,
): Promise<void> {
  // Scans must show the mark before the commit that it follows is gone.
  await log.findLast({ signal }, trimPoint.first);
  await Promise.all([
    removeCommits(log, trimPoint, signal, permit),
    log.keys.deletePrefix(ARCHIVE_PREFIX, { signal }),
  ]);
}

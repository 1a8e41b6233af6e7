// Implements `stream.saveSnapshot` and `stream.redact`. Both change the snapshot in a transaction
// that checks the trim point, so neither can cross a trim or a deletion.

import { invalidArgument } from '../../../core/errors.js';
import type { Version } from '../../../core/records/version.js';
import type { ItemWrite } from '../../../core/transactions/transaction.js';
import { checkInteger } from '../../api/checks.js';
import { jsonCodec } from '../../api/codecs/codec.js';
import type { StreamSnapshot } from '../../api/types/streams.js';
import type { TransactionContext } from '../../api/types/transactions.js';
import { viewOf } from '../../keys/view.js';
import { expectVersion } from '../../requests/expect.js';
import type { Guard } from '../../transactions/callback/pending-commit.js';
import { updateKeys, type KeyValues } from '../../transactions/callback/update-keys.js';
import { runLinearizable, type RetryContext } from '../../transactions/coalescing/retry-context.js';
import { enqueueAndRecover, NotWrittenError } from '../../transactions/lost-response.js';
import { formatSortable } from '../pattern-context.js';
import { SNAPSHOT_KEY, type CommitLog } from './commit-log.js';
import { decodeCommit, encodeRedacted, type Commit } from './commit.js';
import { createRemovedError } from './errors.js';
import { toTrimPoint, TRIM_POINT_KEY, type TrimPoint } from './trim-point.js';

type Snapshot = StreamSnapshot<unknown>;
type Transaction = TransactionContext<Uint8Array>;

/** Stores `snapshot`, unless the stored one covers more events. */
export async function saveSnapshot(unbounded: CommitLog, snapshot: Snapshot): Promise<void> {
  const log = await unbounded.withLatestWriteTime();
  const readTrimPoint = (timeoutMs?: number) =>
    log.trimPoints.getEntry(TRIM_POINT_KEY, { consistency: 'LINEARIZABLE', timeoutMs });
  const [last, concurrent] = await Promise.all([checkLength(log, snapshot), readTrimPoint()]);
  // A mark must be compared with a trim point that was read after it.
  const firstEntry = last?.isMark ? await readTrimPoint() : concurrent;
  await runLinearizable(viewOf(log.keys), {}, async (retry) => {
    for (let entry = firstEntry; ; entry = await readTrimPoint(Math.ceil(retry.nextTimeoutMs()))) {
      const trimPoint = toTrimPoint(entry?.value);
      if (snapshot.length < trimPoint.first)
        throw createRemovedError('length', log.name, snapshot.length, trimPoint);
      // A mark without its trim point has just been purged.
      if (last?.isMark && trimPoint.oldest < last.end) throw log.createRecreatedError();
      if (await trySave(retry, log, snapshot, trimPoint, entry?.version)) return;
      await retry.backOff();
    }
  });
}

/**
 * Returns false if the save must be repeated, as when the trim point no longer has `version`. That
 * key is only a guard, so a call that changes nothing needs no commit.
 */
async function trySave(
  retry: RetryContext,
  log: CommitLog,
  snapshot: Snapshot,
  trimPoint: TrimPoint,
  version: Version | undefined,
): Promise<boolean> {
  const put = putJson(snapshot);
  const isAwaited = snapshot.length >= (trimPoint.awaitsSnapshot ?? Infinity);
  const allowTrims = isAwaited ? putJson({ ...trimPoint, awaitsSnapshot: undefined }) : undefined;
  let hasGuardFailed = false;
  const guard: Guard = {
    item: log.item(TRIM_POINT_KEY, expectVersion(version), allowTrims),
    onFailed: () => void (hasGuardFailed = true),
  };
  const change = ([stored]: KeyValues): ItemWrite[] => {
    if (hasGuardFailed) return [];
    if (stored === undefined) return [put];
    if ((jsonCodec.decode(stored.value) as Snapshot).length > snapshot.length) return [];
    return isAwaited || Buffer.compare(stored.value, put.value) !== 0 ? [put] : [];
  };
  const keys = [viewOf(log.keys).storedKey(SNAPSHOT_KEY)];
  try {
    await updateKeys(retry, { keys, change, guard }, enqueueAndRecover);
    return !hasGuardFailed;
  } catch (error) {
    if (error instanceof NotWrittenError && !retry.mustStop()) return false;
    throw error;
  }
}

function putJson(value: Snapshot | TrimPoint) {
  return { kind: 'put', value: jsonCodec.encode(value) } as const;
}

/**
 * Replaces the event at `position`. A stored snapshot that includes the event may contain its data,
 * so `cleaned` replaces it. Without one, it is deleted if the events can rebuild it.
 */
export async function redactEvent(
  unbounded: CommitLog,
  position: number,
  event: unknown,
  cleaned: Snapshot | undefined,
): Promise<void> {
  const log = await unbounded.withLatestWriteTime();
  if (cleaned) await checkLength(log, cleaned);
  const found = await log.findAt(position);
  const stream = JSON.stringify(log.name);
  await log.commits.transaction(async (tx) => {
    const key = formatSortable(found?.start ?? position);
    const [{ trimPoint, stored }, value] = await Promise.all([readState(log, tx), tx.get(key)]);
    const { oldest, first } = trimPoint;
    if (position < oldest) throw createRemovedError('position', log.name, position, trimPoint);
    if (found === undefined || value === undefined || position >= found.end)
      throw invalidArgument('position', `the stream ${stream} has no event at ${position}`);
    const commit = decodeCommit(log.name, found.start, { value, version: found.appended });
    tx.put(key, encodeRedacted(commit as Commit, position, event));
    if (cleaned) {
      if (cleaned.length < oldest)
        throw createRemovedError('snapshot', log.name, cleaned.length, trimPoint);
      replaceSnapshot(log, tx, trimPoint, stored, cleaned);
    } else if (stored && stored.length > position) {
      if (oldest > first)
        throw invalidArgument(
          'snapshot',
          `is required, because the snapshot of the stream ${stream} covers this event, and is the only record of the trimmed ones. Nothing was changed. Call loadSnapshot, remove the event's data from its state, and pass it as { snapshot }`,
        );
      replaceSnapshot(log, tx, trimPoint, stored, undefined);
    }
  });
}

/** Throws if the snapshot is ahead of the stream. Returns the stream's last commit. */
async function checkLength(log: CommitLog, { length }: Snapshot): Promise<Commit | undefined> {
  const last = await log.findEnd({}, length);
  checkInteger('length', length, 0, last?.end ?? 0);
  return last;
}

async function readState(log: CommitLog, tx: Transaction) {
  const [trimPoint, stored] = await Promise.all([
    tx.in(log.trimPoints).get(TRIM_POINT_KEY),
    tx.in(log.snapshots).get(SNAPSHOT_KEY),
  ]);
  return { trimPoint: toTrimPoint(trimPoint), stored };
}

/** Stores or deletes the snapshot, and records whether trims must wait for a longer one. */
function replaceSnapshot(
  log: CommitLog,
  tx: Transaction,
  trimPoint: TrimPoint,
  stored: Snapshot | undefined,
  next: Snapshot | undefined,
): void {
  if (next) tx.in(log.snapshots).put(SNAPSHOT_KEY, next);
  else tx.in(log.snapshots).delete(SNAPSHOT_KEY);
  const longest = Math.max(stored?.length ?? 0, trimPoint.awaitsSnapshot ?? 0);
  const awaitsSnapshot = (next?.length ?? 0) < longest ? longest : undefined;
  if (awaitsSnapshot !== trimPoint.awaitsSnapshot)
    tx.in(log.trimPoints).put(TRIM_POINT_KEY, { ...trimPoint, awaitsSnapshot });
}

// Implements `streams.purge`, which removes the keys that deleted streams leave.
//
// A purge frees a stream's positions, so no call that has seen them may still be in flight. Such
// calls are bounded in time, and an append renews an old mark before it follows it. README.md has
// the details.

import { NO_BYTES } from '../../../core/bytes.js';
import { MAX_TRANSACTION_KEYS } from '../../../core/transactions/transaction.js';
import { ABSENT, expectVersion } from '../../requests/expect.js';
import { DELETE_WRITE, formatCommitKey, type CommitLog } from './commit-log.js';
import { KEY_HOLD_MS } from './commit.js';
import { removeCommits } from './retention.js';
import { toTrimPoint, TRIM_POINT_KEY } from './trim-point.js';

/**
 * An append can follow a mark for up to `KEY_HOLD_MS` after the mark was last written. The rest allows
 * for clock skew.
 */
export const MIN_PURGE_AGE_MS = 2 * KEY_HOLD_MS;

/** The transaction's other keys are the mark, the key after it, position 0 and the trim point. */
const MAX_OTHER_KEYS = MAX_TRANSACTION_KEYS - 4;

/** `kept` is a deleted stream that a later call can purge, and `live` is any other stream. */
export type PurgeResult = 'purged' | 'kept' | 'live';

export async function purgeStream(
  unbounded: CommitLog,
  olderThanMs: number,
  signal: AbortSignal | undefined,
): Promise<PurgeResult> {
  const log = await unbounded.withLatestWriteTime(signal);
  const mark = await log.findLast({ signal });
  if (!mark?.isMark) return 'live';
  const nowMs = log.connection.stamp().wallMs;
  if (mark.version.wallMs > nowMs - olderThanMs) return 'kept';
  const entry = await log.trimPoints.getEntry(TRIM_POINT_KEY, { signal });
  // If a trim has ended only recently, another may still be writing the same keys.
  if (entry === undefined || entry.version.wallMs > nowMs - KEY_HOLD_MS) return 'kept';
  const [firstKey, markKey] = [formatCommitKey(0), formatCommitKey(mark.start)];
  for (;;) {
    const others: string[] = [];
    for await (const { keyText } of log.keys.scan({ keysOnly: true, signal })) {
      if ([firstKey, markKey, TRIM_POINT_KEY].includes(keyText)) continue;
      if (others.push(keyText) > MAX_OTHER_KEYS) break;
    }
    const trimPoint = toTrimPoint(entry.value);
    if (trimPoint.cleared < mark.start || others.some((key) => key > firstKey && key < markKey)) {
      // Finish an interrupted deletion. The new version of the trim point holds off other purges.
      const uncleared = { ...trimPoint, cleared: 0 };
      const expect = { version: entry.version };
      if ((await log.trimPoints.cas(TRIM_POINT_KEY, { expect, signal }, uncleared)).swapped)
        await removeCommits(log, uncleared, signal);
      return 'kept';
    }
    // A key after the mark belongs to a new append.
    if (others.some((key) => key.startsWith('at/'))) return 'live';
    // The stream's own keys go last, after all checkpoints of its consumers.
    const write = others.length > MAX_OTHER_KEYS ? undefined : DELETE_WRITE;
    const items = [
      log.item(formatCommitKey(mark.end), ABSENT),
      log.item(markKey, expectVersion(mark.version), write),
      log.item(TRIM_POINT_KEY, expectVersion(entry.version), write),
      log.item(firstKey, NO_BYTES, write),
      ...others.slice(0, MAX_OTHER_KEYS).map((key) => log.item(key, NO_BYTES, DELETE_WRITE)),
    ];
    if (!(await log.commit(items, { signal }))) return 'kept';
    if (write) return 'purged';
  }
}

// Repairs a stream whose last commit has landed after a deletion, so that an append can follow.

import { NO_BYTES } from '../../../core/bytes.js';
import type { TransactionItem } from '../../../core/transactions/transaction.js';
import { jsonCodec } from '../../api/codecs/codec.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { viewOf } from '../../keys/view.js';
import { ABSENT, expectVersion } from '../../requests/expect.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { commitItems } from '../../transactions/commit.js';
import { TRIM_POINT_KEY, type CommitLog, type TrimPoint } from './commit-log.js';
import { encodeCommit, PLACEHOLDER, type Commit } from './commit.js';
import { findStanding, formatAsideKey } from './late-commits.js';

/**
 * Sets a late commit aside, or trims the stream to a stranded one. Returns false if `last` is valid.
 * Otherwise the caller must find the end again, because another call may have changed it first.
 */
export async function repairEnd(
  log: CommitLog,
  last: Commit,
  options: TransactionOptions,
): Promise<boolean> {
  const standing = await findStanding(log, last, options);
  if (standing.kind === 'valid') return false;
  const { start, end, events, id, life } = last;
  const view = viewOf(log.keys);
  const put = (key: string, value: Uint8Array): TransactionItem => ({
    key: view.storedKey(key),
    expect: NO_BYTES,
    write: { kind: 'put', value },
  });
  const firstKey = log.storedKeyAt(0);
  const unchanged = { key: log.storedKeyAt(start), expect: expectVersion(last.version) };
  const trimPoint: TrimPoint = { oldest: start, start, cleared: 0 };
  const items: TransactionItem[] =
    standing.kind === 'late'
      ? [
          { key: firstKey, expect: expectVersion(standing.firstKeyVersion), write: undefined },
          { ...unchanged, write: { kind: 'delete' } },
          put(formatAsideKey(end), encodeCommit({ events, id, life })),
        ]
      : [
          { key: firstKey, expect: ABSENT, write: { kind: 'put', value: PLACEHOLDER } },
          { ...unchanged, write: undefined },
          put(TRIM_POINT_KEY, jsonCodec.encode(trimPoint)),
        ];
  // The key queues are bypassed, because the append holds that of its stream.
  await runLinearizable(view, options, (retry) => commitItems(retry, items));
  return true;
}

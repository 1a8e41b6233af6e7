// Repairs a stream whose last commit has landed after a deletion, so that an append can follow.

import { NO_BYTES } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import {
  MAX_TRANSACTION_BYTES,
  type TransactionItem,
} from '../../../core/transactions/transaction.js';
import { bytesCodec, jsonCodec } from '../../api/codecs/codec.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { viewOf } from '../../keys/view.js';
import { ABSENT, expectVersion } from '../../requests/expect.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { commitItems } from '../../transactions/commit.js';
import { TRIM_POINT_KEY, type CommitLog, type TrimPoint } from './commit-log.js';
import { encodeCommit, PLACEHOLDER, type Commit } from './commit.js';
import { findStanding, formatAsideKey } from './classify-commit.js';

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
  const items: TransactionItem[] = [];
  if (standing.kind === 'late') {
    items.push(
      { key: firstKey, expect: expectVersion(standing.firstKeyVersion), write: undefined },
      { ...unchanged, write: { kind: 'delete' } },
    );
    const [key, copy] = [formatAsideKey(end), encodeCommit({ events, id, life })];
    // Nodes can be started with a limit for values that exceeds the one for transactions.
    if (copy.length <= MAX_TRANSACTION_BYTES) items.push(put(key, copy));
    else await log.keys.withCodec(bytesCodec).put(key, copy, options).catch(failAppend);
  } else {
    const trimPoint: TrimPoint = { oldest: start, start, cleared: 0 };
    items.push(
      { key: firstKey, expect: ABSENT, write: { kind: 'put', value: PLACEHOLDER } },
      { ...unchanged, write: undefined },
      put(TRIM_POINT_KEY, jsonCodec.encode(trimPoint)),
    );
  }
  // The key queues are bypassed, because the append holds that of its stream.
  await runLinearizable(view, options, (retry) => commitItems(retry, items)).catch(failAppend);
  return true;
}

/** The outcome and request id of a repair must not pass for those of the append, which was not sent. */
function failAppend(cause: unknown): never {
  if (!(cause instanceof KvError) || cause.outcome === 'none') throw cause;
  throw new KvError(cause.code, cause.message, { cause });
}

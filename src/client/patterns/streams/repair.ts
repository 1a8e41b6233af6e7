// Repairs a stream whose last commit was stored after the stream's deletion, so that an append can
// follow. That commit is *stale* if a new life of the stream has begun, and otherwise *orphaned*
// (classify-commit.ts).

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
import { classifyCommit, formatArchiveKey } from './classify-commit.js';

/**
 * Moves a stale commit out of the stream, or trims the stream up to an orphaned commit. Returns
 * false if `last` is valid. Otherwise the caller must find the stream's end again. That includes
 * the case in which the repair had no effect, because another client changed the stream first.
 */
export async function repairEnd(
  log: CommitLog,
  last: Commit,
  options: TransactionOptions,
): Promise<boolean> {
  const commitClass = await classifyCommit(log, last, options);
  if (commitClass.kind === 'valid') return false;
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
  if (commitClass.kind === 'stale') {
    items.push(
      { key: firstKey, expect: expectVersion(commitClass.firstKeyVersion), write: undefined },
      { ...unchanged, write: { kind: 'delete' } },
    );
    const [key, copy] = [formatArchiveKey(end), encodeCommit({ events, id, life })];
    // The events are kept under an archive key. A cluster may allow values that do not fit in a
    // transaction, and so large a copy is written before the transaction.
    if (copy.length <= MAX_TRANSACTION_BYTES) items.push(put(key, copy));
    else await log.keys.withCodec(bytesCodec).put(key, copy, options).catch(failAppend);
  } else {
    // The placeholder (an empty key) at position 0 keeps a new life from starting before the
    // orphaned commit.
    const trimPoint: TrimPoint = { oldest: start, start, cleared: 0 };
    items.push(
      { key: firstKey, expect: ABSENT, write: { kind: 'put', value: PLACEHOLDER } },
      { ...unchanged, write: undefined },
      put(TRIM_POINT_KEY, jsonCodec.encode(trimPoint)),
    );
  }
  // Bypass the connection's key queues, because the calling append already holds the stream's
  // queue.
  await runLinearizable(view, options, (retry) => commitItems(retry, items)).catch(failAppend);
  return true;
}

/**
 * Rethrows a repair's error without its outcome and request id. The application would take them for
 * those of its append, which has not been sent.
 */
function failAppend(cause: unknown): never {
  if (!(cause instanceof KvError) || cause.outcome === 'none') throw cause;
  throw new KvError(cause.code, cause.message, { cause });
}

// Sends one compare-and-set on behalf of a group: calls of one connection that were queued for the
// same key, and share a write. Used by `kv.atomic` and by stream appends.

import type { Version } from '../../../core/records/version.js';
import { asPut, type ItemWrite } from '../../../core/transactions/transaction.js';
import type { CasResult } from '../../api/types/linearizable.js';
import type { Entry } from '../../api/types/options.js';
import { buildEntry } from '../../api/entry.js';
import { CompareAndSet, type RecordReader } from '../../requests/requests.js';
import type { QueuedCall, CallGroup } from '../coalescing/call-group.js';
import { expectVersion } from '../../requests/expect.js';

/** Returns the value in a response as a copy of its bytes, without decoding it. */
const RAW_ENTRY_READER: RecordReader<Entry<Uint8Array>> = {
  read: (key, fields) => buildEntry(key, new Uint8Array(fields.value), fields),
};

/**
 * Stores `write` if the key has `version`, or is absent if `version` is undefined. `writers` are
 * the calls whose changes the write contains. If one of them has already timed out or been
 * canceled, nothing is sent and the result is undefined. It is also undefined if the write failed
 * after `latestWallMs`, the latest timestamp that it may have. A conflict is recorded on the group.
 */
export async function groupCompareAndSet<T, R>(
  group: CallGroup<T, R>,
  writers: readonly QueuedCall<T, R>[],
  key: Uint8Array,
  version: Version | undefined,
  write: ItemWrite,
  latestWallMs?: number,
): Promise<CasResult<Uint8Array> | undefined> {
  const { value, ttlMs, expiresAtMs } = asPut(write) ?? {};
  // Nodes recognize a retried request by the key's deduplication table. `inTurn` makes this a
  // serial request, which the table may forget as soon as the connection's next one arrives. That
  // is safe if the write expects a version, because it then cannot apply twice.
  const casOptions = {
    expect: expectVersion(version),
    ttlMs,
    expiresAtMs,
    inTurn: version !== undefined,
  };
  const result = await group.writeUnlessAbandoned<CasResult<Uint8Array>>(
    writers,
    (plan, sink) =>
      new CompareAndSet(
        group.retry.connection,
        key,
        value,
        { ...plan, ...casOptions },
        RAW_ENTRY_READER,
        sink,
      ),
    latestWallMs,
  );
  if (result?.swapped === false) group.recordConflict();
  return result;
}

// Sends one compare-and-set on behalf of a group of coalesced calls. Used by `kv.atomic` and by
// stream appends.

import type { Version } from '../../core/records/version.js';
import { asPut, type ItemWrite } from '../../core/transactions/transaction.js';
import type { CasResult } from '../linearizable.js';
import type { Entry } from '../options.js';
import { buildEntry } from '../requests/entry.js';
import { CompareAndSet, type RecordReader } from '../requests/requests.js';
import type { QueuedCall, CallGroup } from '../ordering/call-group.js';
import { expectVersion } from '../requests/expect.js';

/** Returns the value in a response as a copy of its bytes, without decoding it. */
const RAW_ENTRY_READER: RecordReader<Entry<Uint8Array>> = {
  read: (key, fields) => buildEntry(key, new Uint8Array(fields.value), fields),
};

/**
 * Stores `write` if the key has `version`, or is absent if `version` is undefined. `writers` are
 * the calls whose changes the write contains. A conflict is recorded on the group. See
 * {@link CallGroup.write} for when the result is undefined.
 */
export async function groupCompareAndSet<T, R>(
  group: CallGroup<T, R>,
  writers: readonly QueuedCall<T, R>[],
  key: Uint8Array,
  version: Version | undefined,
  write: ItemWrite,
): Promise<CasResult<Uint8Array> | undefined> {
  const { value, ttlMs, expiresAtMs } = asPut(write) ?? {};
  // A write that expects a version cannot apply twice, even if the key's deduplication table has
  // evicted it. It can therefore be sent as a serial request, which that table remembers only until
  // the connection's next one.
  const casOptions = {
    expect: expectVersion(version),
    ttlMs,
    expiresAtMs,
    inTurn: version !== undefined,
  };
  const result = await group.write<CasResult<Uint8Array>>(
    writers,
    (plan, outlet) =>
      new CompareAndSet(
        group.retry.connection,
        key,
        value,
        { ...plan, ...casOptions },
        RAW_ENTRY_READER,
        outlet,
      ),
  );
  if (result?.swapped === false) group.recordConflict();
  return result;
}

// The LINEARIZABLE reads on which transactions and `atomic` base their writes.

import { NO_BYTES } from '../../core/bytes.js';
import { MAX_REREADS } from '../../core/load/tuning.js';
import type { RecordFields } from '../../core/records/record.js';
import { formatVersion, type Version } from '../../core/records/version.js';
import type { ValueWithExpiry } from '../../core/transactions/transaction.js';
import type { Connection } from '../connection/connection.js';
import { ClientGet } from '../requests/get.js';
import type { RequestPlan } from '../requests/request-plan.js';
import { getRequestState } from '../requests/request-state.js';
import { PromisedResult } from '../requests/requests.js';
import type { RetryContext } from './coalescing/retry-context.js';
import { commitItems } from './commit.js';

/** The value and version that a read found. */
export type VersionedValue = ValueWithExpiry & { readonly version: Version };

/** One record per key, in the order of the keys. An absent key has a tombstone or no record. */
type Records = readonly (RecordFields | undefined)[];

/**
 * Returns what several keys held at one point in time. If two consecutive reads of all keys find
 * the same versions, no key has changed between them (Afek et al. 1993, "Atomic Snapshots of Shared
 * Memory"). If the keys keep changing, it periodically tries a read-only transaction instead.
 */
export async function readSnapshot(
  retry: RetryContext,
  keys: readonly Uint8Array[],
): Promise<Records> {
  let previousFingerprint = '';
  for (let rereads = 0; ; rereads++) {
    const plan = retry.nextPlan();
    const records = await Promise.all(keys.map((key) => readRecord(retry.connection, key, plan)));
    const fingerprint = records.map(recordFingerprint).join();
    if (fingerprint === previousFingerprint || keys.length === 1) return records;
    previousFingerprint = fingerprint;
    const shouldTryTransaction = rereads > 0 && rereads % MAX_REREADS === 0;
    if (!shouldTryTransaction) continue;
    // An item with neither a check nor a write reads its key.
    const reads = keys.map((key) => ({ key, expect: NO_BYTES, write: undefined }));
    // This commit only reads, so its failure can be ignored. A persistent error will also fail the
    // next read.
    const read = await commitItems(retry, reads).catch(() => undefined);
    // The response to a retried commit has no records, and is of no use here.
    if (read?.kind === 'committed' && read.reads[0] !== undefined) return read.reads;
  }
}

/** Returns a live record's value and expiry, with the version at which the value last changed. */
export function toVersionedValue(fields: RecordFields | undefined): VersionedValue | undefined {
  if (fields === undefined || fields.tombstone) return undefined;
  const { value, changed, version, expiresAtMs } = fields;
  return { value, version: changed ?? version, ...(expiresAtMs !== undefined && { expiresAtMs }) };
}

/**
 * Reads a key's record, even if it is a tombstone. Callers compare tombstones too, because a key
 * that is absent in two reads may have been written and deleted in between.
 */
export async function readRecord(
  connection: Connection,
  key: Uint8Array,
  plan: RequestPlan,
): Promise<RecordFields | undefined> {
  let found: RecordFields | undefined;
  const result = new PromisedResult<undefined>();
  const reader = {
    read: () => undefined,
    onRecord: (fields: RecordFields) => void (found = fields),
  };
  // Earlier batches may still have unsent operations on this key. Start those first.
  getRequestState(connection).backlog.startBefore(key);
  new ClientGet(connection, key, plan, reader, result, /* index */ 0).submit();
  await result.promise;
  return found;
}

/**
 * Returns a string that differs whenever the key has changed. It includes the tombstone flag,
 * because a value that expires keeps its version.
 */
export function recordFingerprint(fields: RecordFields | undefined): string {
  if (fields === undefined) return 'absent';
  return `${formatVersion(fields.changed ?? fields.version)} ${fields.tombstone}`;
}

import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import { readVersion, type Version } from '../../core/records/version.js';
import {
  checkItems,
  decodeFound,
  encodeTransaction,
  type TransactionItem,
  type ItemWrite,
} from '../../core/transactions/transaction.js';
import type { NodeResponse } from '../../io/messages/link.js';
import { versionFromWire, versionToWire } from '../messages/codec.js';
import { entryToWire } from '../messages/entry-codec.js';
import { expectationFromWire } from '../messages/linearizable-responses.js';
import type { v1 } from '../messages/messages.js';
import type { Limits } from '../../core/limits.js';
import { sleep, type Timers } from '../../io/ports/timers.js';
import type { KvBackend } from '../../io/messages/kv-backend.js';

/**
 * The pause before a retry, which lets the conflicting transaction that aborted this one finish.
 */
const RETRY_PAUSE_MS = 5;

/**
 * Handles the unary gRPC method `Kv.Commit`, which commits a multi-key transaction. A transaction's
 * id is a version: the caller's request id, or a new one from `backend.stamp()`. An aborted
 * transaction (the result `never`) is retried under a new id, unless the caller supplied the id.
 *
 * `execute` makes one attempt. It rejects once the deadline has passed, which ends the loop.
 */
export async function handleCommit(
  { items, requestId }: v1.CommitRequest,
  { backend, limits, timers }: { backend: KvBackend; limits: Limits; timers: Timers },
  execute: (firstKey: Uint8Array, record: Uint8Array) => Promise<NodeResponse>,
): Promise<v1.CommitResponse.$Properties> {
  const decodedItems = items.map(commitItemFromWire);
  let id = requestId ? versionFromWire(requestId, 'request_id') : await backend.stamp();
  // Retries keep the first start time, because the older of two conflicting transactions wins.
  const startedWallMs = id.wallMs;
  const validationError = checkItems(decodedItems, startedWallMs, limits);
  if (validationError !== undefined) throw validationError;
  for (;;) {
    const response = await execute(
      (decodedItems[0] as TransactionItem).key,
      encodeTransaction(id, { startedWallMs, items: decodedItems }),
    );
    if (requestId || response.result !== RESULT_CODES.never)
      return buildCommitResponse(id, decodedItems, response);
    await sleep(timers, RETRY_PAUSE_MS);
    id = await backend.stamp();
  }
}

/** Throws INVALID_ARGUMENT if the item is malformed. */
function commitItemFromWire(item: v1.CommitItem.$Properties): TransactionItem {
  const { key, put, ttlMs, expect } = item;
  if (ttlMs && !put) throw invalidArgument('ttl_ms', 'is only for puts');
  let write: ItemWrite | undefined;
  if (put) write = { kind: 'put', value: put, ttlMs: ttlMs || undefined };
  else if (item.delete) write = { kind: 'delete' };
  if (!write && !expect) throw invalidArgument('items', 'each needs expect, put or delete');
  return { key: key ?? NO_BYTES, expect: expectationFromWire(expect), write };
}

function buildCommitResponse(
  id: Version,
  items: readonly TransactionItem[],
  response: NodeResponse,
): v1.CommitResponse.$Properties {
  const requestId = versionToWire(id);
  if (response.result === RESULT_CODES.never) {
    const advice = 'Send it again with another request_id, or with none.';
    const message =
      'the transaction was aborted, usually by a conflicting one, and will never take effect; retry it with a new request_id';
    throw new KvError('REFUSED', message, { advice });
  }
  if (response.version)
    return { requestId, committed: true, version: versionToWire(readVersion(response.version, 0)) };
  // Without a version, a condition has failed. `response.record` then encodes a list with one entry
  // per item: the key's current record if the item's condition failed, and otherwise undefined.
  // Report the first failed item.
  const found = decodeFound(response.record);
  const failedIndex = found.findIndex((record) => record !== undefined);
  return {
    requestId,
    key: (items[failedIndex] as TransactionItem).key,
    found: entryToWire(found[failedIndex]),
  };
}

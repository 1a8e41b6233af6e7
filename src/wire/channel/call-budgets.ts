// Estimates how much memory an incoming call needs, so that the server can charge it to the node's
// memory budget before it starts the call.

import { SMALL_BYTES } from '../../core/byte-budget.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import { decodeTransaction } from '../../core/transactions/transaction.js';
import { v1 } from '../messages/messages.js';

/**
 * Returns the size of the stored records that a call will read, as far as the key index knows it.
 * Returns 0 if all stored records are too small to be charged.
 */
export function estimateReadBytes(call: v1.Call, sizes: RecordSizes): number {
  if (sizes.maxEntryBytes <= SMALL_BYTES) return 0;
  const { kind, key } = call;
  if (kind === v1.CallKind.CALL_COMMIT) return estimateCommitReadBytes(key, call.record, sizes);
  // A linearizable put runs a Paxos round, which reads the current record.
  const isPaxosRound =
    kind === v1.CallKind.CALL_PUT && call.consistency === v1.Consistency.LINEARIZABLE;
  return isPaxosRound || readsRecord(kind) ? sizes.sizeOf(key) : 0;
}

/** Returns the total size of the stored records of all keys in an encoded transaction. */
export function estimateCommitReadBytes(
  firstKey: Uint8Array,
  record: Uint8Array,
  sizes: RecordSizes,
): number {
  const items = decodeTransaction(firstKey, record)?.items ?? [];
  return items.reduce((sum, { key }) => sum + sizes.sizeOf(key), 0);
}

function readsRecord(kind: v1.CallKind): boolean {
  return (
    kind === v1.CallKind.CALL_GET ||
    kind === v1.CallKind.CALL_READ ||
    kind === v1.CallKind.CALL_PREPARE ||
    kind === v1.CallKind.CALL_OUTCOME
  );
}

/**
 * Returns whether a call has no side effects, so that the server may discard a response for which
 * it has no memory, and run the call again later.
 */
export function isRepeatable({ kind }: v1.Call): boolean {
  return (
    kind === v1.CallKind.CALL_GET ||
    kind === v1.CallKind.CALL_READ ||
    kind === v1.CallKind.CALL_CHANGES ||
    kind === v1.CallKind.CALL_SCAN ||
    kind === v1.CallKind.CALL_REPLICA_SCAN ||
    kind === v1.CallKind.CALL_HOLD
  );
}

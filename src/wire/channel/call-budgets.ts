// A node's memory budgets, and estimates of how much an incoming call needs, so that the server can
// charge it before it starts the call.

import { ByteBudget, SMALL_BYTES, type ByteLimits } from '../../core/byte-budget.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import { decodeTransaction } from '../../core/transactions/transaction.js';
import { v1 } from '../messages/messages.js';

/**
 * A client's call holds its memory while it waits for calls between nodes. With a shared budget,
 * client calls could take all the memory and deadlock, so peers have their own budget. A budget
 * closes a connection when buffered data exceeds `bufferBytes`. That must never happen to a peer,
 * which acts for many clients, so peers have no such limit.
 */
export function createBudgets(
  memory: ByteLimits,
): Record<'clientBudget' | 'peerBudget', ByteBudget> {
  const { callBytes } = memory;
  return {
    clientBudget: new ByteBudget(memory),
    peerBudget: new ByteBudget({ callBytes, connectionBytes: callBytes, bufferBytes: Infinity }),
  };
}

/**
 * Returns the size of the stored records that a call will read, as far as `sizes` knows it without
 * reading them. Records of up to `SMALL_BYTES` (1 KiB) are not charged, and count as 0.
 */
export function estimateReadBytes(call: v1.Call, sizes: RecordSizes): number {
  // `maxEntryBytes` is the size of the largest record that the node has seen.
  if (sizes.maxEntryBytes <= SMALL_BYTES) return 0;
  const { kind, key } = call;
  if (kind === v1.CallKind.CALL_COMMIT) return estimateCommitReadBytes(key, call.record, sizes);
  // A linearizable put runs a Paxos round, which reads the current record.
  const isPaxosRound =
    kind === v1.CallKind.CALL_PUT && call.consistency === v1.Consistency.LINEARIZABLE;
  return isPaxosRound || readsRecord(kind) ? sizes.sizeOf(key) : 0;
}

/**
 * Returns the total size of the stored records of all keys in a transaction. A commit call carries
 * the transaction's first key in its `key` field, and the encoded transaction in its `record`
 * field.
 */
export function estimateCommitReadBytes(
  firstKey: Uint8Array,
  record: Uint8Array,
  sizes: RecordSizes,
): number {
  const items = decodeTransaction(firstKey, record)?.items ?? [];
  return items.reduce((sum, { key }) => sum + sizes.sizeOf(key), 0);
}

/**
 * Whether this kind of call reads its key's whole record: a client's get, a replica read, a Paxos
 * prepare, or a query for the outcome of an earlier linearizable write.
 */
function readsRecord(kind: v1.CallKind): boolean {
  return (
    kind === v1.CallKind.CALL_GET ||
    kind === v1.CallKind.CALL_READ ||
    kind === v1.CallKind.CALL_PREPARE ||
    kind === v1.CallKind.CALL_OUTCOME
  );
}

/**
 * Returns whether a call can safely run twice, so that the server may discard a response for which
 * it has no memory, and run the call again later. These calls are reads: `CALL_CHANGES` polls for a
 * watch, and `CALL_HOLD` scans a backup's snapshot.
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

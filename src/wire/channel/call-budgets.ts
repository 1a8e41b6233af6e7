import { SMALL_BYTES, type ByteBudget } from '../../core/byte-budget.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import { pageBytesOf } from '../../core/scans/page-bytes.js';
import { decodeTransaction } from '../../core/transactions/transaction.js';
import { v1 } from '../messages/messages.js';

/**
 * What bounds the memory of calls. Clients have one pair of budgets and other nodes another,
 * because the call of a client waits for calls between nodes. A call that needs both budgets takes
 * `requests` first.
 */
export interface CallBudgets {
  /** For records that come in, from the first byte of their frame until they are answered. */
  readonly requests: ByteBudget;
  /** For records that calls read, from the start of the call until its answer has left. */
  readonly answers: ByteBudget;
  readonly sizes: RecordSizes;
}

/** The bytes of stored records that a call will hold. Watches count their own, once they wake. */
export function bytesReadBy(call: v1.Call, sizes: RecordSizes): number {
  const { kind, key } = call;
  if (kind === v1.CallKind.CALL_APPLY) return 0;
  if (isPage(kind)) return pageBytesOf(limitOf(call), sizes);
  if (sizes.largest <= SMALL_BYTES) return 0;
  if (kind === v1.CallKind.CALL_COMMIT) return bytesOfCommit(key, call.record, sizes);
  const isRound = kind === v1.CallKind.CALL_PUT && call.consistency === v1.Consistency.LINEARIZABLE;
  return isRound || readsRecord(kind) ? sizes.of(key) : 0;
}

export function bytesOfCommit(first: Uint8Array, record: Uint8Array, sizes: RecordSizes): number {
  const parts = decodeTransaction(first, record)?.parts ?? [];
  return parts.reduce((sum, { key }) => sum + sizes.of(key), 0);
}

function readsRecord(kind: v1.CallKind): boolean {
  return (
    kind === v1.CallKind.CALL_GET ||
    kind === v1.CallKind.CALL_READ ||
    kind === v1.CallKind.CALL_PREPARE ||
    kind === v1.CallKind.CALL_OUTCOME
  );
}

function isPage(kind: v1.CallKind): boolean {
  return (
    kind === v1.CallKind.CALL_SCAN ||
    kind === v1.CallKind.CALL_REPLICA_SCAN ||
    kind === v1.CallKind.CALL_HOLD
  );
}

function limitOf({ body }: v1.Call): number {
  try {
    const { limit, step } = v1.RangeRequest.decode(body);
    // The other steps hold and release a snapshot.
    return step === 0 ? limit : 0;
  } catch {
    // The call is refused when it starts.
    return 0;
  }
}

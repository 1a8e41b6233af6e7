import { KvError } from '../../core/errors.js';
import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import { encodeVersion } from '../../core/records/version.js';
import { readTransactionId, type Decision } from '../../core/transactions/decision.js';
import {
  encodeFound,
  MAX_TRANSACTION_BYTES,
  type FoundRecords,
  type TransactionBody,
  type TransactionItem,
} from '../../core/transactions/transaction.js';
import { SUCCESS_RESPONSE, type NodeResponse } from '../../io/messages/link.js';
import { FORGOTTEN_MESSAGE } from '../paxos/linear-responses.js';
import type { MultiStepRequest } from './multi-step-request.js';

/** The maximum total size of the records in a response, so that it fits in one network message. */
const MAX_RESPONSE_RECORD_BYTES = 3 * MAX_TRANSACTION_BYTES;

/**
 * One coordinator's attempt at a transaction. All attempts share one decision. Each attempt has its
 * own commit version, so the decision's version shows which attempt committed.
 */
export interface Attempt extends TransactionBody {
  readonly request: MultiStepRequest;
  readonly decisionKey: Uint8Array;
}

/** The attempts that a node has coordinated, by result. `lost` means that a check failed. */
export type AttemptCounts = Record<'committed' | 'lost' | 'aborted', number>;

/**
 * Builds the client's response. Its `result` is `applied` for a commit, `lost` if a check failed,
 * and `never` for any other abort. Throws REFUSED if tombstone GC may have dropped the decision.
 */
export function buildDecisionResponse(decision: Decision): NodeResponse {
  if (decision.kind === 'forgotten') throw new KvError('REFUSED', FORGOTTEN_MESSAGE);
  if (decision.kind === 'aborted')
    return {
      ...SUCCESS_RESPONSE,
      result: decision.isLost ? RESULT_CODES.lost : RESULT_CODES.never,
    };
  const version = encodeVersion(decision.version);
  return { ...SUCCESS_RESPONSE, result: RESULT_CODES.applied, version };
}

/** Whether the transaction only reads the key, without checking or writing it. */
export function isRead({ expect, write }: TransactionItem): boolean {
  return write === undefined && expect.length === 0;
}

/**
 * Adds to the response the records that were read, or the record that failed its check. They are
 * omitted if they are too large.
 */
export function attachRecords(
  response: NodeResponse,
  { request, decisionKey: key }: Attempt,
  found: FoundRecords,
): NodeResponse {
  const bytes = found.reduce((sum, record) => sum + (record?.length ?? 0), 0);
  if (bytes === 0 || bytes > MAX_RESPONSE_RECORD_BYTES) return response;
  return { ...response, record: encodeFound(request.operation.key, readTransactionId(key), found) };
}

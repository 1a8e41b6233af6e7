// Protobuf conversions for LINEARIZABLE writes in the unary gRPC API. Such a write has one of three
// results: `applied`, `lost` (its compare-and-set condition failed), or `never` (it has not taken
// effect and never will).

import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { encodeExpectation } from '../../core/paxos/expectation.js';
import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import { readVersion, type Version } from '../../core/records/version.js';
import type { NodeResponse } from '../../io/messages/link.js';
import { receiptOrNull, versionFromWire, versionToWire } from './codec.js';
import { entryToWire } from './entry-codec.js';
import { v1 } from './messages.js';

const { Result } = v1.OutcomeResponse;

/**
 * Converts a compare-and-set condition to the coordinator's binary format. Returns empty bytes if
 * there is no condition. Throws INVALID_ARGUMENT if it is malformed.
 */
export function expectationFromWire(
  expect: v1.Expectation.$Properties | null | undefined,
): Uint8Array {
  if (!expect) return NO_BYTES;
  const { version, value, absent } = expect;
  if (version) {
    const expected = versionFromWire(version, 'expect.version');
    return encodeExpectation({ kind: 'version', version: expected });
  }
  if (value) return encodeExpectation({ kind: 'value', value });
  if (absent === true) return encodeExpectation({ kind: 'absent' });
  throw invalidArgument('expect', 'must have a version, a value, or absent = true');
}

/**
 * Builds the response to a LINEARIZABLE write. `id` is the write's version, which is also its
 * request id.
 */
export function linearizableWriteToWire(
  id: Version,
  response: NodeResponse,
): v1.PutResponse.$Properties {
  const { result, record, receipt } = response;
  const commonFields = { requestId: versionToWire(id), receipt: receiptOrNull(receipt) };
  if (result === RESULT_CODES.never) {
    throw new KvError(
      'REFUSED',
      'the write has not taken effect and never will: a query for its outcome arrived first; retry it with a new version',
    );
  }
  return result === RESULT_CODES.lost
    ? { ...commonFields, lost: true, found: entryToWire(record) }
    : { ...commonFields, ...versionField(response) };
}

/** Builds the response to a query for the outcome of an earlier write. */
export function outcomeResponseToWire(response: NodeResponse): v1.OutcomeResponse.$Properties {
  switch (response.result) {
    case RESULT_CODES.applied:
      return { result: Result.APPLIED, ...versionField(response) };
    case RESULT_CODES.lost:
      return { result: Result.LOST, ...versionField(response) };
    case RESULT_CODES.never:
      return { result: Result.NEVER };
    // An outcome query reports an atomic add as `applied`, so `added` cannot occur here.
    case RESULT_CODES.added:
    case undefined:
    default:
      throw new KvError('INTERNAL', 'the coordinator gave no result', { outcome: 'unknown' });
  }
}

function versionField({ version }: NodeResponse): { version?: v1.Version.$Properties } {
  return version === undefined ? {} : { version: versionToWire(readVersion(version, 0)) };
}

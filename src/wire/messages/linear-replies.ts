import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError, type KvErrorDetails, type Outcome } from '../../core/errors.js';
import { encodeExpectation } from '../../core/paxos/expectation.js';
import { ANSWERED } from '../../core/paxos/dedup-table.js';
import { versionOf } from '../../core/records/record.js';
import { formatRequestId } from '../../core/paxos/request-id.js';
import { readVersion, type Version } from '../../core/records/version.js';
import type { NodeAnswer } from '../../io/messages/link.js';
import { receiptOrNull, versionFromWire, versionToWire } from './codec.js';
import { entryToWire } from './entry-codec.js';
import type { KvOperation } from '../server/kv-backend.js';
import { v1 } from './messages.js';

const { Result } = v1.OutcomeResponse;

export const FORGOTTEN: v1.OutcomeResponse.$Properties = { result: Result.FORGOTTEN };

/**
 * The expectation of a unary call in the format of the coordinator; empty if there is none. Throws
 * INVALID_ARGUMENT.
 */
export function expectationFromWire(
  expect: v1.Expectation.$Properties | null | undefined,
): Uint8Array {
  if (!expect) return NO_BYTES;
  const { version, value, absent } = expect;
  if (version) {
    return encodeExpectation({
      kind: 'version',
      version: versionFromWire(version, 'expect.version'),
    });
  }
  if (value) return encodeExpectation({ kind: 'value', value });
  if (absent === true) return encodeExpectation({ kind: 'absent' });
  throw invalidArgument('expect', 'must have a version, a value, or absent = true');
}

/** The answer to a LINEARIZABLE write with the version `id`. */
export function linearToReply(id: Version, answer: NodeAnswer): v1.PutResponse.$Properties {
  const { result, record, receipt } = answer;
  const told = { requestId: versionToWire(id), receipt: receiptOrNull(receipt) };
  if (result === ANSWERED.never) {
    throw new KvError(
      'REFUSED',
      'the outcome of this write was asked for before it took effect, so it never will',
    );
  }
  return result === ANSWERED.lost
    ? { ...told, lost: true, found: entryToWire(record) }
    : { ...told, ...versionField(answer) };
}

export function outcomeToReply(answer: NodeAnswer): v1.OutcomeResponse.$Properties {
  switch (answer.result) {
    case ANSWERED.applied:
      return { result: Result.APPLIED, ...versionField(answer) };
    case ANSWERED.lost:
      return { result: Result.LOST, ...versionField(answer) };
    case ANSWERED.never:
      return { result: Result.NEVER };
    // The outcome of an addition is reported as `applied`, so `added` cannot come here.
    case ANSWERED.added:
    case undefined:
    default:
      throw new KvError('INTERNAL', 'the coordinator gave no result', { outcome: 'unknown' });
  }
}

function versionField({ version }: NodeAnswer): { version?: v1.Version.$Properties } {
  return version === undefined ? {} : { version: versionToWire(readVersion(version, 0)) };
}

/** The request id, if the call is a LINEARIZABLE write that may have taken effect. */
export function requestIdOf(
  { key, kind, options, record }: Pick<KvOperation, 'key' | 'kind' | 'options' | 'record'>,
  outcome: Outcome,
): Pick<KvErrorDetails, 'requestId'> {
  if (outcome === 'none' || record.length === 0 || options.level !== 'LINEARIZABLE') return {};
  return {
    requestId: formatRequestId({ key, version: versionOf(record), isCommit: kind === 'commit' }),
  };
}

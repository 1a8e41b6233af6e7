import {
  decodeAccess,
  decodeAccessIfValid,
  describeChanges,
  EMPTY_ACCESS,
} from '../../core/access/access-record.js';
import { invalidArgument } from '../../core/errors.js';
import { decodeExpectation } from '../../core/paxos/expectation.js';
import { decodeRecord } from '../../core/records/record.js';
import type { NodeCall, Welcome } from '../../io/messages/link.js';

/**
 * Validates a put of the access record, before `GuardedBackend` forwards it to the coordinator.
 * `wallMs` is this node's current time, and `maxDriftMs` is the clock difference that it tolerates.
 *
 * Returns a description of each change, for the audit log. Throws a KvError if the put is rejected.
 */
export function checkAccessChange(
  { record, options }: Pick<NodeCall, 'record' | 'options'>,
  { wallMs, maxDriftMs }: Pick<Welcome, 'wallMs' | 'maxDriftMs'>,
): string[] {
  const fields = decodeRecord(record);
  // If the record could vanish, a node without a copy would accept revoked certificates.
  if (fields === undefined || fields.tombstone || fields.expiresAtMs !== undefined) {
    throw invalidArgument('access record', 'cannot be deleted, and cannot expire');
  }
  // The put must be a compare-and-set, or one admin could overwrite another's revocation unnoticed.
  // It must expect a value (or absence) rather than a version, because the expected value tells the
  // audit log what changes. An atomic add (`options.add`) is not allowed either.
  const expect = decodeExpectation(options.expect);
  if (expect === undefined || expect.kind === 'version' || options.add !== 0) {
    throw invalidArgument('expect', 'must expect the current access record, or its absence');
  }
  const before = expect.kind === 'value' ? decodeAccessIfValid(expect.value) : undefined;
  const after = decodeAccess(fields.value);
  for (const [name, { atMs }] of after.revoked) {
    // A time in the future would reject even the new certificates of a readmitted name until then.
    // A time that is already stored is accepted, or it would block every other change.
    if (atMs - wallMs > maxDriftMs && atMs !== before?.revoked.get(name)?.atMs) {
      const aheadText = `is ${atMs - wallMs} ms ahead of the clock of the node`;
      throw invalidArgument(`revoked.${name}`, `${aheadText}, the limit is ${maxDriftMs}`);
    }
  }
  return describeChanges(before ?? EMPTY_ACCESS, after);
}

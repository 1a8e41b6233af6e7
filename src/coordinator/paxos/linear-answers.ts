import { ANSWERED } from '../../core/paxos/dedup-table.js';
import type { LinearChange, LinearResult } from '../../core/paxos/linear-decision.js';
import { headerOf, isTombstone, VERSION_AT } from '../../core/records/record.js';
import {
  compareVersions,
  encodeVersion,
  writeVersion,
  type Version,
} from '../../core/records/version.js';
import { SUCCEEDED, type NodeAnswer } from '../../io/messages/link.js';
import { failure } from '../answers.js';

export const FORGOTTEN = 'it came too late: no record is left of whether it was applied before';

const NEVER = 'it has not taken effect and never will: its outcome was asked for first';

/** The answer to request `id`, once a majority has accepted `record`. */
export function answerOfChosen(
  kind: LinearChange['kind'],
  record: Uint8Array,
  { code, version }: LinearResult,
  id: Version,
): NodeAnswer {
  switch (kind) {
    case 'read':
      return version === undefined ? SUCCEEDED : { ...SUCCEEDED, record };
    case 'plain':
      if (code === ANSWERED.never) return failure('REFUSED', 'none', NEVER);
      if (code !== ANSWERED.applied) {
        return { ...SUCCEEDED, shadow: shadowOf(record, version as Version) };
      }
      return compareVersions(version as Version, id) === 0
        ? SUCCEEDED
        : { ...SUCCEEDED, version: encodeVersion(version as Version) };
    case 'write':
    case 'add':
    case 'outcome':
      if (code === 0) return failure('REFUSED', 'none', FORGOTTEN);
      return {
        ...SUCCEEDED,
        ...(code === ANSWERED.lost && !isTombstone(record) ? { record } : {}),
        result: code,
        ...(version === undefined ? {} : { version: encodeVersion(version) }),
      };
  }
}

/** The header of the record, with the version that users see: that of its last change. */
function shadowOf(record: Uint8Array, changed: Version): Uint8Array {
  const header = Uint8Array.from(headerOf(record));
  writeVersion(changed, header, VERSION_AT);
  return header;
}

// Converts the result of a successful CASPaxos round into the response for the client.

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

/** The error message for a request that is too old to be found in its key's deduplication table. */
export const FORGOTTEN = 'it came too late: no record is left of whether it was applied before';

/**
 * The error message for a write that was ruled out, because a query for its outcome arrived first.
 */
const NEVER = 'it has not taken effect and never will: its outcome was asked for first';

/** Builds the response to request `id`, once a majority has accepted `record`. */
export function answerOfChosen(
  kind: LinearChange['kind'],
  record: Uint8Array,
  { code, version }: LinearResult,
  id: Version,
): NodeAnswer {
  switch (kind) {
    case 'read':
      return version === undefined ? SUCCEEDED : { ...SUCCEEDED, record };
    // A write below LINEARIZABLE that had to fall back to a round. If a newer change superseded it,
    // the response carries that change's header as `shadow`.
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
      // Code 0 means that the deduplication table no longer knows the request's result.
      if (code === 0) return failure('REFUSED', 'none', FORGOTTEN);
      return {
        ...SUCCEEDED,
        // A failed compare-and-set returns the record that it found.
        ...(code === ANSWERED.lost && !isTombstone(record) ? { record } : {}),
        result: code,
        ...(version === undefined ? {} : { version: encodeVersion(version) }),
      };
  }
}

/**
 * Returns a copy of the record's header with the version that users see, which is that of its last
 * change.
 */
function shadowOf(record: Uint8Array, changed: Version): Uint8Array {
  const header = Uint8Array.from(headerOf(record));
  writeVersion(changed, header, VERSION_AT);
  return header;
}

// Converts the result of a successful CASPaxos round into the response for the client.

import { RESULT_CODES } from '../../core/paxos/dedup-table.js';
import type { LinearChange, LinearResult } from '../../core/paxos/linear-decision.js';
import { headerOf, isTombstone, VERSION_OFFSET } from '../../core/records/record.js';
import {
  compareVersions,
  encodeVersion,
  writeVersion,
  type Version,
} from '../../core/records/version.js';
import { SUCCESS_RESPONSE, type NodeResponse } from '../../io/messages/link.js';
import { buildFailureResponse } from '../responses.js';

/** The error message for a request that is too old to be found in its key's deduplication table. */
export const FORGOTTEN_MESSAGE =
  'it came too late: no record is left of whether it was applied before';

/**
 * The error message for a write that was ruled out, because a query for its outcome arrived first.
 */
const NEVER_APPLIED_MESSAGE =
  'it has not taken effect and never will: its outcome was asked for first';

/** Builds the response to request `id`, once a majority has accepted `record`. */
export function buildChosenResponse(
  kind: LinearChange['kind'],
  record: Uint8Array,
  { code, version }: LinearResult,
  id: Version,
): NodeResponse {
  switch (kind) {
    case 'read':
      return version === undefined ? SUCCESS_RESPONSE : { ...SUCCESS_RESPONSE, record };
    // A write below LINEARIZABLE that had to fall back to a round. If a newer change superseded it,
    // the response carries that change's header as `shadow`.
    case 'plain':
      if (code === RESULT_CODES.never)
        return buildFailureResponse('REFUSED', 'none', NEVER_APPLIED_MESSAGE);
      if (code !== RESULT_CODES.applied) {
        return { ...SUCCESS_RESPONSE, shadow: buildShadowHeader(record, version as Version) };
      }
      return compareVersions(version as Version, id) === 0
        ? SUCCESS_RESPONSE
        : { ...SUCCESS_RESPONSE, version: encodeVersion(version as Version) };
    case 'write':
    case 'add':
    case 'outcome':
      // Code 0 means that the deduplication table no longer knows the request's result.
      if (code === 0) return buildFailureResponse('REFUSED', 'none', FORGOTTEN_MESSAGE);
      return {
        ...SUCCESS_RESPONSE,
        // A failed compare-and-set returns the record that it found.
        ...(code === RESULT_CODES.lost && !isTombstone(record) ? { record } : {}),
        result: code,
        ...(version === undefined ? {} : { version: encodeVersion(version) }),
      };
  }
}

/**
 * Returns a copy of the record's header with the version that users see, which is that of its last
 * change.
 */
function buildShadowHeader(record: Uint8Array, changed: Version): Uint8Array {
  const header = Uint8Array.from(headerOf(record));
  writeVersion(changed, header, VERSION_OFFSET);
  return header;
}

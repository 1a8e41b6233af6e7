// Converts the result of a successful CASPaxos round into the response for the client.

import { RESULT_CODES, UNKNOWN_RESULT } from '../../core/paxos/dedup-table.js';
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
export const FORGOTTEN_MESSAGE = 'the request is too old to tell whether it was already applied';

/**
 * The error message for a write that was ruled out, because a query for its outcome arrived first.
 */
const NEVER_APPLIED_MESSAGE =
  'the write has not taken effect and never will: a query for its outcome arrived first';

/**
 * Builds the response to request `id`, once a majority has accepted `record`.
 *
 * `code` says what became of the request: it was `applied`, it `lost` (to a failed condition or a
 * newer change), or it was ruled out and will `never` apply. `version` is that of the change that
 * took effect or was found. It is undefined if the key was never written.
 */
export function buildChosenResponse(
  kind: LinearChange['kind'],
  record: Uint8Array,
  { code, version }: LinearResult,
  id: Version,
): NodeResponse {
  switch (kind) {
    case 'read':
      return version === undefined ? SUCCESS_RESPONSE : { ...SUCCESS_RESPONSE, record };
    // A write at a level below LINEARIZABLE that had to fall back to a Paxos round.
    case 'plain':
      if (code === RESULT_CODES.never)
        return buildFailureResponse('REFUSED', 'none', NEVER_APPLIED_MESSAGE);
      if (code !== RESULT_CODES.applied) {
        // A newer change shadowed the write. The header has that change's version and flags.
        return {
          ...SUCCESS_RESPONSE,
          shadowingHeader: buildShadowHeader(record, version as Version),
        };
      }
      // A plain write normally has its id as its version. Report the version only if it differs.
      return compareVersions(version as Version, id) === 0
        ? SUCCESS_RESPONSE
        : { ...SUCCESS_RESPONSE, version: encodeVersion(version as Version) };
    // A LINEARIZABLE write, a counter addition, or a query for an earlier request's outcome.
    case 'write':
    case 'add':
    case 'outcome':
      // The key's deduplication table, which lists the results of its recent requests, no longer
      // has this request.
      if (code === UNKNOWN_RESULT)
        return buildFailureResponse('REFUSED', 'none', FORGOTTEN_MESSAGE);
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
 * change. The record's own version is the ballot of the last round, even if that round changed
 * nothing.
 */
function buildShadowHeader(record: Uint8Array, lastChangeVersion: Version): Uint8Array {
  const header = Uint8Array.from(headerOf(record));
  writeVersion(lastChangeVersion, header, VERSION_OFFSET);
  return header;
}

import { maxAcceptedWallMs } from '../../core/clocks/hlc.js';
import { VERSION_OFFSET, versionOf } from '../../core/records/record.js';
import {
  compareBytesAt,
  encodeVersion,
  haveSameWriter,
  VERSION_BYTES,
} from '../../core/records/version.js';
import type { NodeResponse } from '../../io/messages/link.js';
import type { CoordinatorContext } from '../context.js';
import { buildFailureResponse } from '../responses.js';
import type { RequestTarget } from '../validation.js';

const OUTDATED = buildFailureResponse(
  'STALE',
  'none',
  'the key has a newer version, so the write needs a new one',
);

/**
 * Refuses a plain write that would lose to the local replica's record. That record may have been
 * acknowledged before the write began, with a version from a clock that is ahead. Nothing has been
 * sent yet, so the client can stamp the write again, above the version in the response.
 */
export function refuseOutdatedStamp(
  { peekHeader, maxDriftMs }: CoordinatorContext,
  { operation, keyHash }: RequestTarget,
  wallMs: number,
): NodeResponse | undefined {
  const { key, record, options, fresh } = operation;
  if (!options.mayRestamp || !fresh || options.level === 'LINEARIZABLE') return undefined;
  const stored = peekHeader(key, keyHash);
  if (stored === undefined) return undefined;
  if (compareBytesAt(stored, VERSION_OFFSET, record, VERSION_OFFSET, VERSION_BYTES) <= 0)
    return undefined;
  const version = versionOf(stored);
  // A client stamps its own writes in order. And it cannot stamp above a version from a wrong clock,
  // which a round handles instead.
  if (
    haveSameWriter(version, versionOf(record)) ||
    version.wallMs > maxAcceptedWallMs(wallMs, maxDriftMs)
  )
    return undefined;
  return { ...OUTDATED, version: encodeVersion(version) };
}

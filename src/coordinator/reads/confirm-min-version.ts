import { NO_BYTES } from '../../core/bytes.js';
import { changedVersionOf } from '../../core/records/record.js';
import type { NodeResponse } from '../../io/messages/link.js';
import type { CoordinatorContext } from '../context.js';
import type { Operation } from '../request.js';
import { buildRefusalResponse, buildStaleResponse } from '../responses.js';
import { startRead } from './read-operation.js';

/**
 * Completes a read whose `record` is above `minVersion`, although its last change is below. Either
 * a round has missed the required write, or that write has never taken effect, as with a
 * compare-and-set that reached one replica and then failed.
 *
 * A read of all replicas tells which: a replica with the write refuses the repair, and the round
 * that follows applies the write. If a replica is missing, the read is stale.
 */
export function confirmMinVersion(
  context: CoordinatorContext,
  operation: Operation,
  record: Uint8Array,
): void {
  const { kind, key, options, deadlineMs } = operation;
  const onResponse = (response: NodeResponse): void =>
    operation.onResponse(
      response.code === 'NO_QUORUM'
        ? buildStaleResponse(changedVersionOf(record), options.minVersion, response.receipt)
        : response,
    );
  const everywhere = { ...options, level: 'ALL', minIsChange: false } as const;
  const read = {
    kind,
    key,
    record: NO_BYTES,
    options: everywhere,
    fresh: false,
    deadlineMs,
    onResponse,
  };
  const rejection = startRead(context, read, context.clock.monotonicMs());
  if (rejection !== undefined) onResponse(buildRefusalResponse(rejection));
}

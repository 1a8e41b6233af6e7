import { KvError } from '../../core/errors.js';
import { hasSlot } from '../../core/quorums/slots.js';
import type { CoordinatorContext } from '../context.js';
import type { RequestTarget } from '../validation.js';

/**
 * Returns a DISK_FULL error if too few replicas have free disk space to meet the write's
 * consistency level. The coordinator checks this before it sends a write. If it sent the write
 * anyway, the remaining replicas would store it, and the failed write would have an unknown
 * outcome.
 */
export function checkDiskSpace(
  { isDiskFull }: CoordinatorContext,
  { route, counted, needed }: RequestTarget,
): KvError | undefined {
  const { peers } = route;
  let replicasWithSpace = 0;
  // `counted` has the slots that count toward the consistency level, which requires `needed` of
  // them.
  for (let slot = 0; slot < peers.length; slot++) {
    if (hasSlot(counted, slot) && !isDiskFull(peers[slot]?.nodeId ?? '')) replicasWithSpace += 1;
  }
  if (replicasWithSpace >= needed) return undefined;
  const fullNodeIds = peers
    .map(({ nodeId }) => nodeId)
    .filter(isDiskFull)
    .sort();
  const message = `the disk is full on ${fullNodeIds.join(', ')}, and the write needs ${needed} of ${peers.length} replicas`;
  return new KvError('DISK_FULL', message);
}

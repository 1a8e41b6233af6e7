import { KvError } from '../core/errors.js';
import { hasSlot } from '../core/quorums/slots.js';
import type { Context } from './context.js';
import type { Target } from './validation.js';

/**
 * DISK_FULL if too few replicas have room for new data. A write that was sent all the same would be
 * stored by the others, and so have an unknown outcome.
 */
export function checkRoom(
  { isDiskFull }: Context,
  { route, counted, needed }: Target,
): KvError | undefined {
  if (isDiskFull === undefined) return undefined;
  const { peers } = route;
  let withRoom = 0;
  for (let slot = 0; slot < peers.length; slot++) {
    if (hasSlot(counted, slot) && !isDiskFull(peers[slot]?.nodeId ?? '')) withRoom += 1;
  }
  if (withRoom >= needed) return undefined;
  const full = peers
    .map(({ nodeId }) => nodeId)
    .filter(isDiskFull)
    .sort();
  const message = `the disk is full on ${full.join(', ')}, and the write needs ${needed} of ${peers.length} replicas`;
  return new KvError('DISK_FULL', message);
}

import { invariant } from '../core/invariant.js';
import { isRefusedByPromise, isStored, type SlotResponse } from './responses.js';
import type { CoordinatorContext } from './context.js';
import type { PeerState } from './peer-state.js';

/**
 * Starts hinted handoff after a write or Paxos round: stores a hint for each replica that may have
 * missed the record. Call it once no call is pending. `responses[i]` belongs to `peers[i]`.
 *
 * The hint is held by a replica that has the record or a newer one, preferably this node. If no
 * replica confirmed the record, no hint is stored. One may still have it on disk, and anti-entropy
 * will then find it.
 *
 * A replica that refused because of a promise needs no hint. If it promised a ballot, that round
 * delivers the key. If it promised a tombstone GC horizon, the comparison of replicas that precedes
 * the horizon delivers it.
 */
export function keepHints(
  context: CoordinatorContext,
  key: Uint8Array,
  peers: readonly PeerState[],
  responses: readonly SlotResponse[],
): void {
  for (let slot = 0; slot < peers.length; slot++) {
    if (isStored(responses[slot]) || isRefusedByPromise(responses[slot])) continue;
    invariant(responses[slot] !== 'pending', 'hints were kept before all replicas had answered');
    const holder = chooseHintHolder(peers, responses);
    if (holder === undefined) return;
    context.keepHint?.((peers[slot] as PeerState).nodeId, key, holder);
  }
}

function chooseHintHolder(
  peers: readonly PeerState[],
  responses: readonly SlotResponse[],
): string | undefined {
  const holders = peers.filter((_, slot) => isStored(responses[slot]));
  return (holders.find(({ local }) => local) ?? holders[0])?.nodeId;
}

import { invariant } from '../../core/invariant.js';
import { hasSlot, NO_SLOTS, type Slots } from '../../core/quorums/slots.js';
import { isRefusedByPromise, isStored, type SlotResponse } from '../responses.js';
import type { CoordinatorContext } from '../context.js';
import type { PeerState } from '../peers/peer-state.js';

/**
 * Starts hinted handoff after a write or Paxos round: stores a hint for each replica that may have
 * missed the record, so that the key is delivered to it later. Call it once no call is pending.
 * `responses[slot]` belongs to `peers[slot]`.
 *
 * The hint is held by a replica that has the record or a newer one, preferably this node. If no
 * replica confirmed the record, no hint is stored. A replica may have it on disk nevertheless, and
 * anti-entropy will then find it.
 *
 * A replica that refused the record because of a promise needs no hint, as it gets the key another
 * way:
 *
 * - If it promised a higher Paxos ballot, the round with that ballot sends it the key.
 * - If it promised a horizon, the replicas compare their data before that horizon takes effect.
 *
 * The `defenders` of a plain write refuse in the same form, but do get a hint.
 */
export function keepHints(
  context: CoordinatorContext,
  key: Uint8Array,
  peers: readonly PeerState[],
  responses: readonly SlotResponse[],
  defenders: Slots = NO_SLOTS,
): void {
  for (let slot = 0; slot < peers.length; slot++) {
    if (isStored(responses[slot])) continue;
    if (isRefusedByPromise(responses[slot]) && !hasSlot(defenders, slot)) continue;
    invariant(responses[slot] !== 'pending', 'hints were kept before all replicas had answered');
    const holder = chooseHintHolder(peers, responses);
    if (holder === undefined) return;
    context.keepHint((peers[slot] as PeerState).nodeId, key, holder);
  }
}

function chooseHintHolder(
  peers: readonly PeerState[],
  responses: readonly SlotResponse[],
): string | undefined {
  const holders = peers.filter((_, slot) => isStored(responses[slot]));
  return (holders.find(({ local }) => local) ?? holders[0])?.nodeId;
}

import { invariant } from '../core/invariant.js';
import { isPromised, isStored, type SlotAnswer } from './answers.js';
import type { Context } from './context.js';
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
  context: Context,
  key: Uint8Array,
  peers: readonly PeerState[],
  answers: readonly SlotAnswer[],
): void {
  for (let slot = 0; slot < peers.length; slot++) {
    if (isStored(answers[slot]) || isPromised(answers[slot])) continue;
    invariant(answers[slot] !== 'pending', 'hints were kept before all replicas had answered');
    const holder = holderAmong(peers, answers);
    if (holder === undefined) return;
    context.keepHint?.((peers[slot] as PeerState).nodeId, key, holder);
  }
}

function holderAmong(
  peers: readonly PeerState[],
  answers: readonly SlotAnswer[],
): string | undefined {
  const holders = peers.filter((_, slot) => isStored(answers[slot]));
  return (holders.find(({ local }) => local) ?? holders[0])?.nodeId;
}

import { invariant } from '../core/invariant.js';
import { isPromised, isStored, type SlotAnswer } from './answers.js';
import type { Context } from './context.js';
import type { PeerState } from './peer-state.js';

/**
 * Keeps a hint for each replica that may have missed a record. Call it when all have reported.
 *
 * The hint holder is a replica that has the record or a newer one: this node if possible. If no
 * replica confirmed the record, one may still have it on disk, and anti-entropy will find it.
 *
 * A replica that refused because of a promise needs no hint. If it promised a ballot, that round
 * brings it the key. If it promised a tombstone GC horizon, the comparison before the horizon does.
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

import { isReplicaFailure } from '../io/messages/peer.js';
import { EARLIER_INCARNATION, type SlotAnswer } from './answers.js';
import type { PeerState } from './peer-state.js';

/**
 * Which replicas have lost data while this node was running.
 *
 * A replica that lost data may no longer hold what it answered before, so that answer must not
 * count towards a quorum (core/cluster/replica-groups.ts). Each request notes {@link version} when
 * it begins, and discards the answers of replicas that have changed since.
 */
export interface IncarnationChanges {
  /** Grows whenever a replica is found to have a new incarnation. */
  readonly version: number;
  /** The {@link version} at which this replica's last change was found. */
  changedAt(nodeId: string): number;
}

export function hasLostData(changes: IncarnationChanges, since: number, peer: PeerState): boolean {
  return changes.changedAt(peer.nodeId) > since;
}

/**
 * Removes from `answers` and `tally` what replicas answered that have lost data after version
 * `since`. Call it before every verdict. `isCounted` selects the slots that the tally may count.
 */
export function discardEarlierIncarnations(
  changes: IncarnationChanges,
  since: number,
  peers: readonly PeerState[],
  answers: SlotAnswer[],
  tally: { discard(slot: number): void },
  isCounted = isSuccess,
): void {
  if (changes.version === since) return;
  for (const [slot, peer] of peers.entries()) {
    if (!hasLostData(changes, since, peer) || !isCounted(answers[slot] as SlotAnswer)) continue;
    tally.discard(slot);
    answers[slot] = EARLIER_INCARNATION;
  }
}

function isSuccess(answer: SlotAnswer): boolean {
  return typeof answer === 'object' && !isReplicaFailure(answer);
}

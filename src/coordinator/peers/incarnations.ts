import { isReplicaFailure } from '../../io/messages/peer.js';
import { EARLIER_INCARNATION, type SlotResponse } from '../responses.js';
import type { PeerState } from './peer-state.js';

/**
 * Tracks which replicas have lost data while this node was running. A replica announces such a loss
 * by changing its incarnation id.
 *
 * A replica that lost data may no longer hold what it acknowledged before, so its earlier responses
 * must not count toward a quorum (core/cluster/replica-groups.ts). Each request notes
 * {@link version} when it begins, and discards the responses of replicas that have changed since.
 */
export interface IncarnationChanges {
  /** A counter that increases whenever a replica is found to have a new incarnation. */
  readonly version: number;
  /** Returns the {@link version} at which this replica's last change was detected. */
  changedAt(nodeId: string): number;
}

/** Whether the peer has lost data since `changes.version` had the value `since`. */
export function hasLostData(changes: IncarnationChanges, since: number, peer: PeerState): boolean {
  return changes.changedAt(peer.nodeId) > since;
}

/**
 * Discards, from `responses` and `tally`, the responses of replicas that have lost data since
 * `changes.version` had the value `since`. Call it before every check for a quorum. `isCounted`
 * selects the responses that the tally may have counted.
 */
export function discardEarlierIncarnations(
  changes: IncarnationChanges,
  since: number,
  peers: readonly PeerState[],
  responses: SlotResponse[],
  tally: { discard(slot: number): void },
  isCounted = isSuccess,
): void {
  if (changes.version === since) return;
  for (const [slot, peer] of peers.entries()) {
    if (!hasLostData(changes, since, peer) || !isCounted(responses[slot] as SlotResponse)) continue;
    tally.discard(slot);
    // The stored response becomes a failure, which tells the client why it did not count.
    responses[slot] = EARLIER_INCARNATION;
  }
}

function isSuccess(response: SlotResponse): boolean {
  return typeof response === 'object' && !isReplicaFailure(response);
}

import { GUARDED_ACCEPTS, type AcceptGuard } from '../../core/paxos/guard.js';
import { NO_SLOTS, slotBit, type Slots } from '../../core/quorums/slots.js';
import { NO_HORIZON } from '../../core/records/horizon.js';
import type { ApplyAnswer, ApplyCall } from '../../io/messages/peer.js';
import type { Context } from '../context.js';
import type { PeerState } from '../peer-state.js';
import type { Route } from '../routes.js';

/**
 * Chooses the near replicas of a guarded accept (core/paxos/guard.ts): this node and others of its
 * zone, one less than a majority. Returns no slots if a guard would not save time.
 *
 * A guard replaces a round trip by a sync, because the near replicas store the record last. That
 * pays if the round trip leaves the zone. Within one zone, it pays if the other replicas are a
 * majority by themselves, so that the request does not wait for that sync.
 */
export function chooseNearReplicas(context: Context, route: Route, nowMs: number): Slots {
  const { peers, quorum } = route;
  const order = route.readOrder(nowMs);
  const own = peers[order[0] as number] as PeerState;
  if (!own.local || quorum < 2) return NO_SLOTS;
  let near = NO_SLOTS;
  let receiversInZone = 0;
  for (let at = 0; at < order.length; at++) {
    const slot = order[at] as number;
    const peer = peers[slot] as PeerState;
    // If a majority is out of reach, a prepare finds that out while the outcome is still `none`.
    if (peer.isAvoided(nowMs) || peer.obstacle(nowMs) !== undefined) return NO_SLOTS;
    if (at < quorum - 1) {
      if (peer.zone !== own.zone) return NO_SLOTS;
      near |= slotBit(slot);
    } else if (!checksGuards(context, peer)) return NO_SLOTS;
    else if (peer.zone === own.zone) receiversInZone++;
    else return receiversInZone === 0 ? near : NO_SLOTS;
  }
  return quorum === 2 && receiversInZone === 2 ? near : NO_SLOTS;
}

/** Whether a replica can be sent a guarded accept. Earlier releases cannot. */
export function checksGuards({ knownBy }: Context, { nodeId, peer }: PeerState): boolean {
  return peer.seenCommit !== undefined && knownBy?.(nodeId)?.includes(GUARDED_ACCEPTS) === true;
}

/** The accept of a round for one replica, with a guard. The round gets the answer. */
export class GuardedAccept implements ApplyCall {
  readonly source = 'accept';
  readonly horizon = NO_HORIZON;
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly record: Uint8Array;
  readonly deadlineMs: number;
  readonly placementVersion: number;
  readonly traceparent: Uint8Array;

  constructor(
    private readonly round: ApplyCall,
    readonly guard: AcceptGuard,
  ) {
    this.key = round.key;
    this.keyHash = round.keyHash;
    this.record = round.record;
    this.deadlineMs = round.deadlineMs;
    this.placementVersion = round.placementVersion;
    this.traceparent = round.traceparent;
  }

  onApplied(slot: number, answer: ApplyAnswer): void {
    this.round.onApplied(slot, answer);
  }
}

// The coordinator's side of guarded accepts, which save a Paxos round trip
// (core/paxos/accept-guard.ts).
//
// The coordinator first collects one vote less than a majority from its "near" replicas: its own,
// and others in its zone. It then sends the accept to the remaining replicas with a "guard", a
// condition under which the receiver casts the missing vote itself. The guard "holds" if the
// receiver does so and stores the record.
//
// With replicas A (local), B and C: A promises the ballot. B and C get guarded accepts. B's guard
// holds, so A and B form a majority of promises, and A is now sent an ordinary accept.
//
// A "slot" is an index into the key's replica list, and `Slots` is a bit set of them.

import { GUARDED_ACCEPTS, type AcceptGuard } from '../../core/paxos/accept-guard.js';
import { hasSlot, NO_SLOTS, slotBit, type Slots } from '../../core/quorums/slots.js';
import { NO_HORIZON } from '../../core/records/horizon.js';
import type { ApplyResponse, ApplyCall } from '../../io/messages/peer.js';
import { isStored, type SlotResponse } from '../responses.js';
import type { CoordinatorContext } from '../context.js';
import type { PeerState } from '../peer-state.js';
import type { Route } from '../routes.js';
import type { TrailingAccept } from '../trailing-accepts.js';

/**
 * Chooses the near replicas for a guarded accept. Returns no slots if a guard would not save time.
 *
 * A guard trades a round trip for a disk sync, because the near replicas store the record last.
 * That is worthwhile if the round trip would leave the zone. Within one zone, it is worthwhile if
 * the other replicas form a majority by themselves, so that the request does not wait for that
 * sync.
 */
export function chooseNearReplicas(
  context: CoordinatorContext,
  route: Route,
  nowMs: number,
): Slots {
  const { peers, quorum } = route;
  const order = route.readOrder(nowMs);
  const localPeer = peers[order[0] as number] as PeerState;
  if (!localPeer.local || quorum < 2) return NO_SLOTS;
  let near = NO_SLOTS;
  let healthyInZone = 0;
  // In order of preference, the first `quorum - 1` replicas are the near ones.
  for (let rank = 0; rank < order.length; rank++) {
    const slot = order[rank] as number;
    const peer = peers[slot] as PeerState;
    const isReachable = peer.unavailableReason(nowMs) === undefined;
    const isHealthy = isReachable && !peer.isAvoided(nowMs);
    // If a majority may be unreachable, use a prepare, which fails before anything is stored.
    if (rank < quorum && !isHealthy) return NO_SLOTS;
    if (isHealthy && peer.zone === localPeer.zone) healthyInZone++;
    if (rank < quorum - 1) {
      if (peer.zone !== localPeer.zone) return NO_SLOTS;
      near |= slotBit(slot);
    } else if (isReachable && !supportsGuards(context, peer)) {
      // This replica could not cast the missing vote, so the round would tolerate fewer failures
      // than an ordinary one.
      return NO_SLOTS;
    }
  }
  const majorityNeedsOtherZone = healthyInZone < quorum;
  const othersInZoneAreMajority = quorum === 2 && healthyInZone === 3;
  return majorityNeedsOtherZone || othersInZoneAreMajority ? near : NO_SLOTS;
}

/**
 * Whether a replica can be sent a guarded accept. Its release must support them, and it must have
 * reported its count of disk commits (`seenCommit`) on this connection, because a guard includes
 * that count.
 */
function supportsGuards({ knownBy }: CoordinatorContext, { nodeId, peer }: PeerState): boolean {
  return peer.seenCommit !== undefined && knownBy?.(nodeId)?.includes(GUARDED_ACCEPTS) === true;
}

/** The part of a Paxos round that {@link GuardedAccepts} uses. */
export interface GuardedRound extends ApplyCall {
  readonly ballot: Uint8Array;
  readonly responses: readonly SlotResponse[];
  /** Counts the response of a replica toward the round's quorum. */
  count(slot: number, response: ApplyResponse): void;
  /** Records that these replicas will not be sent the record. */
  skip(slots: Slots): void;
}

/**
 * Sends the accepts of one guarded round. The replicas that are not near get the record first, with
 * a guard. Once one guard has held, the record is valid, and the near replicas and those whose
 * guard failed get an ordinary accept.
 */
export class GuardedAccepts {
  /** The slots whose accept is not sent until a guard has held. They count as pending. */
  withheld: Slots = NO_SLOTS;
  /** The slots that have not yet responded to their guarded accept. */
  #awaitingGuardResult: Slots = NO_SLOTS;
  /** The slots whose guard has failed. They still need the record, although they no longer count. */
  #guardFailed: Slots = NO_SLOTS;
  #hasGuardHeld = false;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly peers: readonly PeerState[],
    private readonly round: GuardedRound,
  ) {}

  /**
   * Sends the guarded accepts. The guard names what the near replicas voted on: `base` is the
   * header of the record that the proposal builds on, or of the transaction decision stored under
   * `decisionKey`. `horizon` is their tombstone GC horizon.
   */
  start(near: Slots, { decisionKey, base, horizon }: Omit<AcceptGuard, 'seenCommit'>): void {
    const { context, peers, round } = this;
    for (let slot = 0; slot < peers.length; slot++) {
      if (round.responses[slot] !== 'pending') continue;
      const peer = peers[slot] as PeerState;
      // A replica may have reconnected with another release since the near ones were chosen.
      if (hasSlot(near, slot) || !supportsGuards(context, peer)) {
        this.withheld |= slotBit(slot);
        continue;
      }
      this.#awaitingGuardResult |= slotBit(slot);
      this.#send(slot, { decisionKey, base, horizon, seenCommit: peer.peer.seenCommit as number });
    }
    this.#proceed();
  }

  onApplied(call: AcceptCall, slot: number, response: ApplyResponse): void {
    const { round } = this;
    const peer = this.peers[slot] as PeerState;
    peer.recordResponse(peer.writes, response, call.key.length + call.record.length, call.sentMs);
    if (call.trailing !== undefined) peer.trailingAccepts.remove(call.trailing);
    if (call.guard !== undefined) {
      this.#awaitingGuardResult &= ~slotBit(slot);
      this.#hasGuardHeld ||= isStored(response);
      // A replica whose guard fails refuses with this round's own ballot as `promised`. Any other
      // ballot there belongs to a competing round.
      const promised = response.kind === 'refused' ? response.promised : undefined;
      if (promised && Buffer.compare(promised, round.ballot) === 0)
        this.#guardFailed |= slotBit(slot);
      this.#proceed();
    }
    if (round.responses[slot] === 'pending') round.count(slot, response);
  }

  /** Sends the ordinary accepts if a guard has held, or skips them if all guards have failed. */
  #proceed(): void {
    if (!this.#hasGuardHeld && this.#awaitingGuardResult !== NO_SLOTS) return;
    const { withheld } = this;
    const slotsToSend = withheld | this.#guardFailed;
    this.withheld = this.#guardFailed = NO_SLOTS;
    if (!this.#hasGuardHeld) return this.round.skip(withheld);
    for (let slot = 0; slot < this.peers.length; slot++)
      if (hasSlot(slotsToSend, slot)) this.#send(slot, undefined);
  }

  #send(slot: number, guard: AcceptGuard | undefined): void {
    const { round } = this;
    const peer = this.peers[slot] as PeerState;
    const nowMs = this.context.clock.monotonicMs();
    const trailing = guard === undefined ? peer.trailingAccepts.add(round.keyHash) : undefined;
    peer.recordCallSent(peer.writes, nowMs, round.key.length + round.record.length);
    peer.peer.apply(new AcceptCall(this, round, guard, trailing, nowMs), slot);
  }
}

/**
 * The accept call to one replica. It has either a guard, or a `trailing` entry, which makes reads
 * of the key on that replica wait for it.
 */
class AcceptCall implements ApplyCall {
  readonly source = 'accept';
  readonly horizon = NO_HORIZON;
  readonly key: Uint8Array;
  readonly keyHash: number;
  readonly record: Uint8Array;
  readonly deadlineMs: number;
  readonly placementVersion: number;
  readonly traceparent: Uint8Array;

  constructor(
    private readonly sender: GuardedAccepts,
    round: ApplyCall,
    readonly guard: AcceptGuard | undefined,
    readonly trailing: TrailingAccept | undefined,
    readonly sentMs: number,
  ) {
    this.key = round.key;
    this.keyHash = round.keyHash;
    this.record = round.record;
    this.deadlineMs = round.deadlineMs;
    this.placementVersion = round.placementVersion;
    this.traceparent = round.traceparent;
  }

  onApplied(slot: number, response: ApplyResponse): void {
    this.sender.onApplied(this, slot, response);
  }
}

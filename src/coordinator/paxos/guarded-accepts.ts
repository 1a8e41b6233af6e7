// The coordinator's side of guarded accepts, which save a Paxos round trip by sending the accept
// while one vote of a majority is still missing. The round (round.ts) drives these steps, shown
// here for the coordinator n1 and the replicas n1, n2 and n3:
//
// 1. `chooseNearReplicas` picks one replica less than a majority, all in the coordinator's zone.
//    Here that is only n1. The round collects the votes (usually promises) of these near replicas.
// 2. `start` sends the record to n2 and n3 with a "guard", which says what the near replicas voted
//    for.
// 3. If n2 can cast the same vote, it does so and stores the record: its guard "holds". The votes
//    of n1 and n2 now form a majority. The receiver's check is in core/paxos/accept-guard.ts.
// 4. `onApplied` gets n2's response, and `#sendOrSkipWithheld` sends n1 an ordinary accept.
//
// `Slots` is a bit set of slots.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import type { AcceptGuard } from '../../core/paxos/accept-guard.js';
import { hasSlot, NO_SLOTS, slotBit, type Slots } from '../../core/quorums/slots.js';
import { NO_HORIZON } from '../../core/records/horizon.js';
import type { ApplyResponse, ApplyCall } from '../../io/messages/peer.js';
import { isStored, type SlotResponse } from '../responses.js';
import type { CoordinatorContext } from '../context.js';
import type { PeerState } from '../peers/peer-state.js';
import type { Route } from '../peers/routes.js';
import type { TrailingAccept } from '../../replica/paxos/trailing-accepts.js';

/**
 * Chooses the near replicas for a guarded accept. Returns no slots if a guard would not save time.
 * A guard saves a round trip, but adds a disk sync, because the near replicas store the record only
 * after another replica has.
 */
export function chooseNearReplicas(route: Route, nowMs: number): Slots {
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
    const isHealthy = isReachable && !peer.isSilentOrSuspected(nowMs);
    // If a majority may be unreachable, use a prepare, which fails before anything is stored.
    if (rank < quorum && !isHealthy) return NO_SLOTS;
    if (isHealthy && peer.zone === localPeer.zone) healthyInZone++;
    if (rank < quorum - 1) {
      if (peer.zone !== localPeer.zone) return NO_SLOTS;
      near |= slotBit(slot);
    } else if (isReachable && !canBeGuarded(peer)) {
      // This replica could not cast the missing vote, so the round would tolerate fewer failures
      // than an ordinary one.
      return NO_SLOTS;
    }
  }
  // A round trip to another zone takes longer than the extra disk sync.
  const majorityNeedsOtherZone = healthyInZone < quorum;
  // With three replicas in this zone, the other two form a majority by themselves. The request then
  // does not wait for the extra sync.
  const othersInZoneAreMajority = quorum === 2 && healthyInZone === 3;
  return majorityNeedsOtherZone || othersInZoneAreMajority ? near : NO_SLOTS;
}

/**
 * Whether a replica can be sent a guarded accept. It must have reported its count of disk commits
 * (`seenCommit`) on this connection. A guard includes that count, so that the replica can tell how
 * old the guard is.
 */
function canBeGuarded({ peer }: PeerState): boolean {
  return peer.seenCommit !== undefined;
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
  /**
   * The slots whose guard has failed. Their responses no longer count toward the quorum, but they
   * still get the record once another guard has held.
   */
  #guardFailed: Slots = NO_SLOTS;
  #hasGuardHeld = false;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly peers: readonly PeerState[],
    private readonly round: GuardedRound,
  ) {}

  /**
   * Sends the guarded accepts, and withholds the accepts of the near replicas. The second argument
   * says what the near replicas voted for:
   *
   * - If they promised the ballot, `base` is the header of the record that the proposal builds on.
   *   `horizon` is the version up to which they may have dropped tombstones.
   * - If they accepted a transaction's commit decision, `base` is the header of that decision, and
   *   `decisionKey` is its key.
   */
  start(near: Slots, { decisionKey, base, horizon }: Omit<AcceptGuard, 'seenCommit'>): void {
    const { peers, round } = this;
    for (let slot = 0; slot < peers.length; slot++) {
      if (round.responses[slot] !== 'pending') continue;
      const peer = peers[slot] as PeerState;
      // A replica may have reconnected since the near ones were chosen.
      if (hasSlot(near, slot) || !canBeGuarded(peer)) {
        this.withheld |= slotBit(slot);
        continue;
      }
      this.#awaitingGuardResult |= slotBit(slot);
      this.#send(slot, { decisionKey, base, horizon, seenCommit: peer.peer.seenCommit as number });
    }
    this.#sendOrSkipWithheld();
  }

  /** Handles a replica's response to an accept, whether guarded or ordinary. */
  onApplied(call: AcceptCall, slot: number, response: ApplyResponse): void {
    const { round } = this;
    const peer = this.peers[slot] as PeerState;
    peer.recordResponse(peer.writes, response, call.key.length + call.record.length, call.sentMs);
    if (call.trailing !== undefined) peer.trailingAccepts.remove(call.trailing);
    if (call.guard !== undefined) {
      this.#awaitingGuardResult &= ~slotBit(slot);
      this.#hasGuardHeld ||= isStored(response);
      // A replica whose guard fails refuses with this round's own ballot as `promised`, or with the
      // lower version of a write that it defends. A higher ballot belongs to a competing round.
      const promised = response.kind === 'refused' ? response.promised : undefined;
      if (promised && Buffer.compare(promised, round.ballot) <= 0)
        this.#guardFailed |= slotBit(slot);
      this.#sendOrSkipWithheld();
    }
    if (round.responses[slot] === 'pending') round.count(slot, response);
  }

  /** Sends the ordinary accepts if a guard has held, or skips them if all guards have failed. */
  #sendOrSkipWithheld(): void {
    const isUndecided = !this.#hasGuardHeld && this.#awaitingGuardResult !== NO_SLOTS;
    if (isUndecided) return;
    const { withheld } = this;
    const slotsToSend = withheld | this.#guardFailed;
    this.withheld = NO_SLOTS;
    this.#guardFailed = NO_SLOTS;
    if (!this.#hasGuardHeld) return this.round.skip(withheld);
    for (let slot = 0; slot < this.peers.length; slot++)
      if (hasSlot(slotsToSend, slot)) this.#send(slot, /* guard */ undefined);
  }

  #send(slot: number, guard: AcceptGuard | undefined): void {
    const { round } = this;
    const peer = this.peers[slot] as PeerState;
    const nowMs = this.context.clock.monotonicMs();
    // An ordinary accept is sent late, so the client may get its response first. Until this
    // "trailing" accept completes, reads of the key on that replica wait for it.
    const trailing =
      guard === undefined ? peer.trailingAccepts.add(round.key, round.keyHash) : undefined;
    peer.recordCallSent(peer.writes, nowMs, round.key.length + round.record.length);
    peer.peer.apply(new AcceptCall(this, round, guard, trailing, nowMs), slot);
  }
}

/** The accept call to one replica. A guarded accept has `guard`, and an ordinary one `trailing`. */
class AcceptCall implements ApplyCall {
  readonly source = 'accept';
  readonly horizon = NO_HORIZON;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly record: Uint8Array;
  readonly replacesUpTo: Uint8Array | undefined;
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
    this.replacesUpTo = round.replacesUpTo;
    this.deadlineMs = round.deadlineMs;
    this.placementVersion = round.placementVersion;
    this.traceparent = round.traceparent;
  }

  onApplied(slot: number, response: ApplyResponse): void {
    this.sender.onApplied(this, slot, response);
  }
}

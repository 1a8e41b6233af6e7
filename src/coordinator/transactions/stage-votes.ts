import { NO_BYTES } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { invariant } from '../../core/invariant.js';
import { STUCK_CALL_MS } from '../../core/load/tuning.js';
import { countSlots, hasSlot, NO_SLOTS, slotBit, type Slots } from '../../core/quorums/slots.js';
import type { ApplyResponse } from '../../io/messages/peer.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { CoordinatorContext } from '../context.js';
import { InFlightRequest } from '../in-flight.js';
import type { PeerState } from '../peer-state.js';
import type { Route } from '../routes.js';
import type { Attempt } from './attempt.js';
import { StageCall, type StageMessage } from './stage-call.js';

/**
 * - `unanimous`: the transaction has committed.
 * - `majority`: it may commit, but needs a decision.
 * - `refused`: a majority will never vote, so it cannot commit.
 * - `stalled`: that depends on replicas that have failed or are overdue.
 */
export type StageVerdict = 'unanimous' | 'majority' | 'refused' | 'stalled';

/** Whether to send the replica a stage. One that is sent none is known never to vote. */
export function mayVote(peer: PeerState, nowMs: number): boolean {
  if (peer.unavailableReason(nowMs) !== undefined || peer.suspect) return false;
  // A shorter silence may be this node's own, while it builds a burst of stages.
  const isStuck = peer.writes.isSilent(nowMs, STUCK_CALL_MS) && peer.writes.isAvoided(nowMs);
  return !isStuck || peer.peer.isTransferring === true;
}

/** Sends a stage to its replicas, and counts their votes. */
export class StageVotes extends InFlightRequest implements StageMessage {
  readonly source = 'stage';
  readonly bytes = 0;
  readonly key: Uint8Array;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  /** Called if the last vote arrives after the verdict. */
  onUnanimous: (() => void) | undefined;
  #pending: Slots = NO_SLOTS;
  #voted: Slots = NO_SLOTS;
  #refused: Slots = NO_SLOTS;
  #sentAtMs = 0;
  /** {@link #sentAtMs} by the clock of {@link CoordinatorContext.hedging}. */
  #sinceMs = 0;
  /** When the remaining votes are due. Infinity until a majority has voted. */
  #dueMs = Infinity;
  #cancelTimer: CancelTimer | undefined;
  #settle: (verdict: StageVerdict | Promise<never>) => void = () => {};
  #onNonVoter: ((peer: PeerState) => void) | undefined;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly route: Route,
    private readonly attempt: Attempt,
    readonly record: Uint8Array,
  ) {
    super();
    this.key = attempt.decisionKey;
    this.deadlineMs = attempt.request.deadlineMs;
    this.traceparent = attempt.request.traceparent;
  }

  /**
   * All calls leave at once, before any vote. So if a voter loses its disk, the others have expired
   * by the time that it is rebuilt (core/paxos/accept-guard.ts). Rejects with a KvError.
   */
  collect(): Promise<StageVerdict> {
    const { context } = this;
    const nowMs = (this.#sentAtMs = context.clock.monotonicMs());
    this.#sinceMs = context.hedging.activeTimeMs(nowMs);
    context.inFlight.add(this);
    this.route.peers.forEach((peer, slot) => {
      const seenCommit = peer.local ? context.staging?.replica.commitCounter : peer.peer.seenCommit;
      if (seenCommit === undefined || !mayVote(peer, nowMs)) {
        this.#refused |= slotBit(slot);
        return;
      }
      this.#pending |= slotBit(slot);
      const guard = { decisionKey: undefined, base: NO_BYTES, horizon: NO_BYTES, seenCommit };
      new StageCall(context, peer, this, guard).send(nowMs);
    });
    return new Promise((resolve) => {
      this.#settle = resolve;
      this.#advance(nowMs);
    });
  }

  /**
   * Visits each replica that has not voted, once that is known. The local one is visited now, so
   * that the client's next read waits for it. `holder` is the id of a voter.
   */
  forEachNonVoter(visit: (peer: PeerState, holder: string | undefined) => void): void {
    if (this.#voted === this.route.all) return;
    const voters = this.#peersOf(this.#voted);
    const holder = (voters.find(({ local }) => local) ?? voters[0])?.nodeId;
    this.#onNonVoter = (peer) => void (peer.local || visit(peer, holder));
    this.route.peers.forEach((peer, slot) => {
      const isOpen = hasSlot(this.#pending, slot) && !peer.local;
      if (!isOpen && !hasSlot(this.#voted, slot)) visit(peer, holder);
    });
  }

  onResponse(peer: PeerState, { kind }: ApplyResponse): void {
    const bit = slotBit(this.route.peers.indexOf(peer));
    invariant((this.#pending & bit) !== 0, 'a replica answered a stage twice, or unasked');
    this.#pending &= ~bit;
    if (kind === 'applied') this.#voted |= bit;
    else this.#onNonVoter?.(peer);
    if (kind === 'refused' || kind === 'unreachable') this.#refused |= bit;

    const nowMs = this.context.clock.monotonicMs();
    if (kind === 'applied' && (this.isInFlight || this.#dueMs < Infinity))
      peer.votesLate = !this.isInFlight && nowMs > this.#dueMs;
    if (nowMs >= this.deadlineMs) return;
    if (this.isInFlight) this.#advance(nowMs);
    else if (this.#voted === this.route.all) this.onUnanimous?.();
  }

  #advance(nowMs: number): void {
    const { all, quorum, peers } = this.route;
    if (this.#voted === all) return this.#end('unanimous');
    if (countSlots(this.#refused) > peers.length - quorum) return this.#end('refused');
    if (countSlots(this.#voted) < quorum) {
      if (this.#pending === NO_SLOTS) this.#end('stalled');
    } else if ((this.#voted | this.#pending) !== all) this.#end('majority');
    else if (this.#dueMs === Infinity) this.#awaitLastVotes(nowMs);
  }

  /** Waits as long again as the majority took, which is what the decision would take. */
  #awaitLastVotes(nowMs: number): void {
    const { timers } = this.context;
    const waitMs = nowMs - this.#sentAtMs;
    this.#dueMs = nowMs + waitMs;
    // Votes that are already in the sockets are read before the end of the turn.
    const giveUp = (): void =>
      timers.turn(() => {
        if (!this.isInFlight) return;
        for (const peer of this.#peersOf(this.#pending)) peer.votesLate = true;
        this.#end('majority');
      });
    if (this.#peersOf(this.#pending).some(({ votesLate }) => votesLate)) giveUp();
    else this.#cancelTimer = timers.after(waitMs, giveUp);
  }

  override onTick(nowMs: number): void {
    if (nowMs >= this.attempt.request.abandonAtMs) return this.cancel();
    // Without a majority that responds, a round on the decision would do no better.
    if (countSlots(this.#voted) >= this.route.quorum) return;
    if (countSlots(this.#voted | this.#refused) < this.route.quorum) return;
    const isLate = (peer: PeerState): boolean =>
      this.context.hedging.isLate(peer, peer.writes, this.#sinceMs, nowMs);
    if (this.#peersOf(this.#pending).every(isLate)) this.#end('stalled');
  }

  expire(): void {
    const silent = this.#peersOf(~(this.#voted | this.#refused)).map(({ nodeId }) => nodeId);
    const message = `too few replicas voted on the transaction in time (missing: ${silent.join(', ')})`;
    this.#end(Promise.reject(new KvError('TIMED_OUT', message)));
  }

  cancel(): void {
    this.expire();
  }

  #end(verdict: StageVerdict | Promise<never>): void {
    this.#cancelTimer?.();
    this.context.inFlight.remove(this);
    this.#settle(verdict);
  }

  #peersOf(slots: Slots): PeerState[] {
    return this.route.peers.filter((_, slot) => hasSlot(slots, slot));
  }
}

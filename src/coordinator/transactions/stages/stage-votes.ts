import { NO_BYTES } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { OVERDUE_CALL_MS } from '../../../core/load/tuning.js';
import { hasSlot, type Slots } from '../../../core/quorums/slots.js';
import { hashKey, type KeyHash } from '../../../core/cluster/key-groups.js';
import { haveSameVersion } from '../../../core/transactions/stages/stage-body.js';
import { VoteTally, type StageVerdict } from '../../../core/transactions/stages/vote-tally.js';
import type { ApplyResponse } from '../../../io/messages/peer.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import type { Stage } from '../../../replica/stages/stage.js';
import type { CoordinatorContext } from '../../context.js';
import { InFlightRequest } from '../../in-flight.js';
import type { PeerState } from '../../peers/peer-state.js';
import type { Route } from '../../peers/routes.js';
import type { Attempt } from '../attempt.js';
import { StageCall, type StageMessage } from './stage-call.js';

/** Whether to send the replica a stage. One that is sent none is known never to vote. */
export function mayVote(peer: PeerState, nowMs: number): boolean {
  if (peer.unavailableReason(nowMs) !== undefined || peer.isSuspected) return false;
  // A shorter silence may be this node's own, while it builds a burst of stages.
  const isSilent =
    peer.writes.isSilent(nowMs, OVERDUE_CALL_MS) && peer.writes.isRecentlySilent(nowMs);
  return !isSilent || peer.peer.isTransferring === true;
}

/**
 * Sends a stage to its replicas, feeds their answers to a {@link VoteTally}, and decides how long to
 * wait for them. Answers keep arriving after the verdict.
 */
export class StageVotes extends InFlightRequest implements StageMessage {
  readonly source = 'stage';
  readonly bytes = 0;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly tally: VoteTally;
  /** Called if the last vote arrives after the verdict. */
  onUnanimous: (() => void) | undefined;
  /** The local replica's stage, once it has voted. */
  #ownStage: Stage | undefined;
  #sentAtMs = 0;
  /** {@link #sentAtMs} by the clock of {@link CoordinatorContext.hedging}, which skips pauses. */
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
    this.keyHash = hashKey(this.key, context.keyGroups);
    this.deadlineMs = attempt.request.deadlineMs;
    this.traceparent = attempt.request.traceparent;
    this.tally = new VoteTally(route.all, route.quorum);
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
      if (seenCommit === undefined || !mayVote(peer, nowMs)) return;
      this.tally.recordSent(slot);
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
    const { voted, pending } = this.tally;
    if (voted === this.route.all) return;
    const voters = this.#peersOf(voted);
    const holder = (voters.find(isLocal) ?? voters[0])?.nodeId;
    this.#onNonVoter = (peer) => void (peer.local || visit(peer, holder));
    this.route.peers.forEach((peer, slot) => {
      const isOpen = hasSlot(pending, slot) && !peer.local;
      if (!isOpen && !hasSlot(voted, slot)) visit(peer, holder);
    });
  }

  onResponse(peer: PeerState, response: ApplyResponse): void {
    const answer = this.#toAnswer(peer, response);
    this.tally.recordAnswer(this.route.peers.indexOf(peer), answer);
    this.#updateOwnVote();
    const nowMs = this.context.clock.monotonicMs();
    if (answer !== 'voted') this.#onNonVoter?.(peer);
    else if (this.isInFlight) peer.wasLastVoteOverdue = false;
    else if (this.#dueMs < Infinity) peer.wasLastVoteOverdue = nowMs > this.#dueMs;

    if (nowMs >= this.deadlineMs) return;
    if (this.isInFlight) this.#advance(nowMs);
    else if (this.tally.verdict === 'unanimous') this.onUnanimous?.();
  }

  #toAnswer(peer: PeerState, { kind }: ApplyResponse): 'voted' | 'refused' | 'unknown' {
    if (kind !== 'applied')
      return kind === 'refused' || kind === 'unreachable' ? 'refused' : 'unknown';
    if (!peer.local) return 'voted';
    const stage = this.context.staging?.replica.stages.find(this);
    if (stage === undefined || !haveSameVersion(stage.record, this.record)) return 'unknown';
    this.#ownStage = stage;
    return 'voted';
  }

  /**
   * The local vote is tentative until it is part of a majority. If it never is, it is withdrawn, so
   * that a node which is cut off does not keep the keys locked. Recovery may withdraw it earlier.
   */
  #updateOwnVote(): void {
    const stage = this.#ownStage;
    if (stage === undefined) return;
    if (this.tally.hasMajority) stage.bindVote();
    else if (!this.isInFlight) stage.withdrawVote();
    if (stage.vote === 'withdrawn')
      this.tally.recordWithdrawal(this.route.peers.findIndex(isLocal));
  }

  #advance(nowMs: number): void {
    const { verdict, hasMajority } = this.tally;
    if (verdict !== undefined) this.#end(verdict);
    else if (hasMajority && this.#dueMs === Infinity) this.#awaitLastVotes(nowMs);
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
        for (const peer of this.#peersOf(this.tally.pending)) peer.wasLastVoteOverdue = true;
        this.#end('majority');
      });
    if (this.#peersOf(this.tally.pending).some(({ wasLastVoteOverdue }) => wasLastVoteOverdue))
      giveUp();
    else this.#cancelTimer = timers.after(waitMs, giveUp);
  }

  override onTick(nowMs: number): void {
    if (nowMs >= this.attempt.request.abandonAtMs) return this.cancel();
    const { hasMajority, canDecide, pending } = this.tally;
    if (hasMajority || !canDecide) return;
    const isOverdue = (peer: PeerState): boolean =>
      this.context.hedging.isOverdue(peer, peer.writes, this.#sinceMs, nowMs);
    if (this.#peersOf(pending).every(isOverdue)) this.#end('undecided');
  }

  expire(): void {
    const silent = this.#peersOf(this.tally.silent).map(({ nodeId }) => nodeId);
    const message = `too few replicas voted on the transaction in time (missing: ${silent.join(', ')})`;
    this.#end(Promise.reject(new KvError('TIMED_OUT', message)));
  }

  cancel(): void {
    this.expire();
  }

  #end(verdict: StageVerdict | Promise<never>): void {
    this.#cancelTimer?.();
    this.context.inFlight.remove(this);
    this.#updateOwnVote();
    this.#settle(verdict);
  }

  #peersOf(slots: Slots): PeerState[] {
    return this.route.peers.filter((_, slot) => hasSlot(slots, slot));
  }
}

function isLocal({ local }: PeerState): boolean {
  return local;
}

// The coordinator's side of the vote on one stage. The normal flow is:
//
// 1. `collect` sends the stage to the replicas, and `onResponse` counts their answers.
// 2. Once a majority has voted, `#awaitLastVotes` gives the other replicas a little more time,
//    because a unanimous vote commits without a second round trip.
// 3. `#finish` reports the verdict to the caller of `collect`.
// 4. Replicas that were still pending may answer later. `#onAnswerAfterVerdict` handles that.

import { NO_BYTES } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { OVERDUE_CALL_MS } from '../../../core/load/tuning.js';
import { hasSlot, type Slots } from '../../../core/quorums/slots.js';
import { hashKey, type KeyHash } from '../../../core/cluster/key-groups.js';
import { haveSameVersion } from '../../../core/transactions/stages/stage-body.js';
import {
  VoteTally,
  type StageVerdict,
  type VoteAnswer,
} from '../../../core/transactions/stages/vote-tally.js';
import type { ApplyResponse } from '../../../io/messages/peer.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import type { Stage } from '../../../replica/stages/stage.js';
import type { CoordinatorContext } from '../../context.js';
import { InFlightRequest } from '../../in-flight.js';
import type { PeerState } from '../../peers/peer-state.js';
import type { Route } from '../../peers/routes.js';
import type { Attempt } from '../attempt.js';
import { StageCall, type StageMessage } from './stage-call.js';

/**
 * Whether a replica is healthy enough to be sent a stage. Skipping a doubtful replica is better
 * than waiting for it, because a replica that was never asked is known not to have voted.
 */
export function mayVote(peer: PeerState, nowMs: number): boolean {
  if (peer.unavailableReason(nowMs) !== undefined || peer.isSuspected) return false;
  // While this node builds a burst of stages, it reads no responses, and every replica seems
  // silent. So only a silence of `OVERDUE_CALL_MS` counts. It also counts only if the replica was
  // called recently, because older calls may simply have been lost.
  const isSilent =
    peer.writes.isSilent(nowMs, OVERDUE_CALL_MS) && peer.writes.isRecentlySilent(nowMs);
  // A large message in transit explains a silence.
  return !isSilent || peer.peer.isTransferring === true;
}

/**
 * Sends a stage to its replicas, and decides how long to wait for their votes. {@link VoteTally}
 * derives the verdict: `unanimous`, `majority`, `refused` (no majority can vote) or `undecided`.
 *
 * Until the verdict, this object is a request in flight (`isInFlight`), so the coordinator calls
 * `onTick` periodically and `expire` at the deadline. It is also the message that each
 * {@link StageCall} sends.
 */
export class StageVotes extends InFlightRequest implements StageMessage {
  readonly source = 'stage';
  /** The vote adds nothing to the coordinator's count of bytes in flight. */
  readonly bytes = 0;
  /** The key of the transaction's decision, which also identifies the stage. */
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly tally: VoteTally;
  /** The local replica's stage, once that replica has voted. */
  #ownStage: Stage | undefined;

  /** When the stage was sent, in monotonic time. It shows how long the majority took to vote. */
  #sentAtMs = 0;
  /** The same instant in the unit that `hedging.isOverdue` needs, which excludes process pauses. */
  #sentAtActiveTimeMs = 0;
  /** When the wait of step 2 ends, in monotonic time. Undefined until that wait begins. */
  #lastVotesDueMs: number | undefined;
  #cancelLastVotesTimer: CancelTimer | undefined;

  /** Settles the promise that {@link collect} has returned. */
  #resolveVerdict: (verdict: StageVerdict | Promise<never>) => void = () => {};
  /** Called if the vote becomes unanimous after the verdict was `majority`. */
  onUnanimousAfterVerdict: (() => void) | undefined;
  /** Set by {@link forEachNonVoter}, for the replicas that had not answered by then. */
  #onNonVoterAfterVerdict: ((peer: PeerState) => void) | undefined;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly route: Route,
    private readonly attempt: Attempt,
    /** The encoded stage. */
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
   * Sends the stage, and resolves to the verdict. Rejects with TIMED_OUT if the deadline passes or
   * the request is abandoned first.
   *
   * Suppose that n1 votes and then loses its disk, while the call to n2 is still in transit. n1
   * rebuilds from n2, and finds no stage there. If n2 voted afterwards, this coordinator would
   * count two votes, of which only one exists. So each call carries `seenCommit`, the receiver's
   * commit counter as last seen here, from which n2 can tell that the call predates the rebuild and
   * refuse it. All calls must be sent before the first vote, because a later call could carry a
   * counter from after the rebuild.
   */
  collect(): Promise<StageVerdict> {
    const { context } = this;
    const nowMs = (this.#sentAtMs = context.clock.monotonicMs());
    this.#sentAtActiveTimeMs = context.hedging.activeTimeMs(nowMs);
    context.inFlight.add(this);
    this.route.peers.forEach((peer, slot) => {
      const seenCommit = peer.local ? context.staging.replica.commitCounter : peer.peer.seenCommit;
      if (seenCommit === undefined || !mayVote(peer, nowMs)) return;
      this.tally.recordSent(slot);
      // The guard is only the envelope for `seenCommit`. Its other fields serve guarded accepts.
      const guard = { decisionKey: undefined, base: NO_BYTES, horizon: NO_BYTES, seenCommit };
      new StageCall(context, peer, this, guard).send(nowMs);
    });
    return new Promise((resolve) => {
      this.#resolveVerdict = resolve;
      this.#advance(nowMs);
    });
  }

  /**
   * Calls `visit` for each replica that has not voted, and so needs the committed records.
   * `hintHolderId` names a voter, which can keep hints for that replica.
   *
   * A remote replica that is still pending is visited later, if it answers without a vote. The
   * local replica is visited now even if it is pending, so that the client's next read on this node
   * waits for the records.
   */
  forEachNonVoter(visit: (peer: PeerState, hintHolderId: string | undefined) => void): void {
    const { voted, pending } = this.tally;
    if (voted === this.route.all) return;
    const voters = this.#peersOf(voted);
    const hintHolderId = (voters.find(isLocal) ?? voters[0])?.nodeId;
    this.#onNonVoterAfterVerdict = (peer) => {
      if (!peer.local) visit(peer, hintHolderId);
    };
    this.route.peers.forEach((peer, slot) => {
      const isVisitedLater = hasSlot(pending, slot) && !peer.local;
      if (!isVisitedLater && !hasSlot(voted, slot)) visit(peer, hintHolderId);
    });
  }

  onResponse(peer: PeerState, response: ApplyResponse): void {
    const answer = this.#interpretResponse(peer, response);
    this.tally.recordAnswer(this.route.peers.indexOf(peer), answer);
    this.#updateOwnVote();
    const nowMs = this.context.clock.monotonicMs();
    if (!this.isInFlight) return this.#onAnswerAfterVerdict(peer, answer, nowMs);
    if (answer === 'voted') peer.wasLastVoteOverdue = false;
    // After the deadline, `expire` ends the voting.
    if (nowMs < this.deadlineMs) this.#advance(nowMs);
  }

  #onAnswerAfterVerdict(peer: PeerState, answer: VoteAnswer, nowMs: number): void {
    if (answer !== 'voted') this.#onNonVoterAfterVerdict?.(peer);
    // If this vote would have been in time, the next commit waits for the replica again.
    else if (this.#lastVotesDueMs !== undefined)
      peer.wasLastVoteOverdue = nowMs > this.#lastVotesDueMs;
    if (nowMs < this.deadlineMs && this.tally.verdict === 'unanimous')
      this.onUnanimousAfterVerdict?.();
  }

  /**
   * Also sets `#ownStage`. The local vote counts only if the replica still holds this stage. An
   * `unreachable` replica was never sent the call, so it counts as refusing.
   */
  #interpretResponse(peer: PeerState, { kind }: ApplyResponse): VoteAnswer {
    if (kind !== 'applied')
      return kind === 'refused' || kind === 'unreachable' ? 'refused' : 'unknown';
    if (!peer.local) return 'voted';
    const stage = this.context.staging.replica.stages.find(this);
    if (stage === undefined || !haveSameVersion(stage.record, this.record)) return 'unknown';
    this.#ownStage = stage;
    return 'voted';
  }

  /**
   * A node that is cut off from the others must not keep its keys locked. The vote of its own
   * replica is therefore tentative at first, which means that it can be withdrawn. It becomes
   * binding once a majority has voted, and is withdrawn if the voting ends without a majority. The
   * replica may have withdrawn it even earlier, to unlock the keys (stage-recovery.ts).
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
    if (verdict !== undefined) this.#finish(verdict);
    else if (hasMajority && this.#lastVotesDueMs === undefined) this.#awaitLastVotes(nowMs);
  }

  /**
   * Without the last votes, the commit needs a second round trip. So waiting for them pays off for
   * one round trip at most, which is the time that the majority took. There is no such wait for a
   * replica whose previous vote was overdue.
   */
  #awaitLastVotes(nowMs: number): void {
    const { timers } = this.context;
    const waitMs = nowMs - this.#sentAtMs;
    this.#lastVotesDueMs = nowMs + waitMs;
    // Giving up at the end of the event loop turn lets votes count that are already in the sockets.
    const giveUp = (): void =>
      timers.turn(() => {
        if (!this.isInFlight) return;
        for (const peer of this.#peersOf(this.tally.pending)) peer.wasLastVoteOverdue = true;
        this.#finish('majority');
      });
    if (this.#peersOf(this.tally.pending).some(({ wasLastVoteOverdue }) => wasLastVoteOverdue))
      giveUp();
    else this.#cancelLastVotesTimer = timers.after(waitMs, giveUp);
  }

  /**
   * If the verdict depends only on overdue calls, this ends the vote as `undecided`, provided that
   * enough replicas have answered for a Paxos round to decide instead.
   */
  override onTick(nowMs: number): void {
    if (nowMs >= this.attempt.request.abandonAtMs) return this.cancel();
    const { hasMajority, canDecide, pending } = this.tally;
    if (hasMajority || !canDecide) return;
    const isOverdue = (peer: PeerState): boolean =>
      this.context.hedging.isOverdue(peer, peer.writes, this.#sentAtActiveTimeMs, nowMs);
    if (this.#peersOf(pending).every(isOverdue)) this.#finish('undecided');
  }

  expire(): void {
    const missing = this.#peersOf(this.tally.unanswered).map(({ nodeId }) => nodeId);
    const message = `too few replicas voted on the transaction in time (missing: ${missing.join(', ')})`;
    this.#finish(Promise.reject(new KvError('TIMED_OUT', message)));
  }

  cancel(): void {
    this.expire();
  }

  /** Reports the verdict, or an error in the form of a rejected promise. */
  #finish(verdict: StageVerdict | Promise<never>): void {
    this.#cancelLastVotesTimer?.();
    this.context.inFlight.remove(this);
    this.#updateOwnVote();
    this.#resolveVerdict(verdict);
  }

  #peersOf(slots: Slots): PeerState[] {
    return this.route.peers.filter((_, slot) => hasSlot(slots, slot));
  }
}

function isLocal({ local }: PeerState): boolean {
  return local;
}

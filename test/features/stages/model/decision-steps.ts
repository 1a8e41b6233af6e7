// The model's steps for Paxos rounds on a decision key: recoveries, reads, and every commit without
// a unanimous vote. state.ts explains steps and events, and `planted` conditions are false unless a
// test has planted that defect.

import { countSlots, hasSlot, slotBit } from '../../../../src/core/quorums/slots.js';
import {
  ALL_REPLICAS,
  applyDecision,
  countAnswer,
  decisionOn,
  decisionPromise,
  isFresh,
  isWithdrawn,
  MAJORITY,
  newer,
  planted,
  raiseDecisionPromise,
  stageOn,
} from './rules.js';
import {
  ABORTED,
  ID_BALLOT,
  NO_DECISION,
  UNDECIDED,
  type Event,
  type Outcome,
  type Replica,
  type Round,
  type Stage,
  type State,
} from './state.js';

/** An attempt may propose its commit once a majority has stored its stage or its intent. */
function mayStart(state: State, { plan: { wants } }: Round): boolean {
  if (wants === ABORTED || wants === UNDECIDED) return true;
  const needed = planted(state, 'one vote lets the coordinator propose') ? 1 : MAJORITY;
  return (
    state.stages.some(({ plan, votes }) => plan.version === wants && countSlots(votes) >= needed) ||
    state.writes.some(({ plan, phase }) => plan.version === wants && phase === 'chosen')
  );
}

/**
 * Proposes at the transaction id, which is the lowest ballot and needs no prepare. Only the stage's
 * coordinator may use it or, after the stage was dropped, the fallback to intents.
 */
export function proposeAtId(state: State, round: Round): Event {
  const { transaction, ballot, wants } = round.plan;
  if (ballot !== ID_BALLOT || round.phase !== 'preparing' || !mayStart(state, round)) return;
  const isStaged = state.stages.some(({ plan }) => plan.version === wants);
  if (
    !isStaged &&
    !isFresh(state, transaction) &&
    !planted(state, 'a fallback starts while its stage can commit')
  )
    return;
  propose(round, wants);
  if (planted(state, 'a proposal at ballot 1 needs no accepts')) round.phase = 'chosen';
  return `the commit of ${wants} is proposed without a prepare`;
}

export function promiseDecision(state: State, replica: Replica, round: Round): Event {
  const { transaction, ballot, near } = round.plan;
  if (round.phase !== 'preparing' || ballot === ID_BALLOT) return;
  if (near !== undefined && near !== replica.slot) return;
  if (ballot <= decisionPromise(replica, transaction) || !mayStart(state, round)) return;
  const reported = reportStage(state, replica, transaction);
  if (reported === undefined) return;
  if (reported !== 0) bindVote(state, replica);
  raiseDecisionPromise(replica, transaction, ballot);
  round.found = newer(round.found, decisionOn(replica, transaction));
  if (near === undefined) countPromise(state, replica, round, reported);
  else if (reported === 0 || planted(state, 'a round stays guarded after finding a stage'))
    sendGuards(state, replica, round);
  return `promises ballot ${ballot} for decision ${transaction}, and reports stage ${reported}`;
}

/** The version of the transaction's stage, or 0. Undefined while the promise waits for its sync. */
function reportStage(state: State, replica: Replica, transaction: number): number | undefined {
  const stage = stageOn(state, replica);
  if (stage?.plan.transaction !== transaction || isWithdrawn(stage, replica)) return 0;
  if (!hasSlot(stage.unsyncedOn, replica.slot)) return stage.plan.version;
  return planted(state, 'a promise overlooks an unsynced stage') ? 0 : undefined;
}

/** Once a promise has reported the coordinator's own vote, that vote cannot be withdrawn. */
function bindVote(state: State, replica: Replica): void {
  const stage = stageOn(state, replica) as Stage;
  if (
    replica.slot === stage.plan.coordinator &&
    !planted(state, 'the coordinator withdraws a vote that a round has seen')
  )
    stage.ownVote = 'binding';
}

function countPromise(state: State, { slot }: Replica, round: Round, reported: number): void {
  round.answers |= slotBit(slot);
  if (reported !== 0) round.reported = [...round.reported, reported].sort((a, b) => a - b);
  if (countSlots(round.answers) >= MAJORITY && !needsLastReplica(state, round))
    propose(round, chooseOutcome(state, round));
}

/** Whether the replica that has not promised could complete a majority for a stage. */
function needsLastReplica(state: State, round: Round): boolean {
  if (round.plan.isLegacy || planted(state, 'a round asks only a majority')) return false;
  if (round.answers === ALL_REPLICAS || round.found.outcome !== UNDECIDED) return false;
  return round.reported.length > 0 && findMajorityStage(state, round) === 0;
}

/** The round goes on without the last replica, unless one that lacks the stage has restarted. */
export function stopAsking(state: State, round: Round): Event {
  if (round.phase !== 'preparing' || countSlots(round.answers) < MAJORITY) return;
  const hasRestarted = state.stages.some(({ lostBy }) => (lostBy & round.answers) !== 0);
  if (hasRestarted && !planted(state, 'a round trusts a replica that has restarted')) return;
  propose(round, chooseOutcome(state, round));
  return `ballot ${round.plan.ballot} goes on without the last replica`;
}

/** The version of the stage that two promises have reported, or 0. */
function findMajorityStage(state: State, { reported }: Round): number {
  const [first = 0, second = 0] = reported;
  if (planted(state, 'one stage lets recovery commit')) return first;
  if (planted(state, 'recovery counts two different stages as a majority')) return second && first;
  return reported.find((version, index) => version === reported[index + 1]) ?? 0;
}

/** The recovery rule: without a decision, commit the stage that a majority has reported. */
function chooseOutcome(state: State, round: Round): Outcome {
  const { plan, found } = round;
  const wantsCommit = plan.wants !== ABORTED && plan.wants !== UNDECIDED;
  if (wantsCommit && planted(state, 'a commit ignores an earlier decision')) return plan.wants;
  if (found.outcome !== UNDECIDED) return found.outcome;
  const ignoresStages =
    (plan.wants === ABORTED && planted(state, 'an abort ignores stages')) ||
    (plan.wants === UNDECIDED && planted(state, 'a read of the decision ignores stages'));
  return (ignoresStages ? 0 : findMajorityStage(state, round)) || plan.wants;
}

function propose(round: Round, outcome: Outcome): void {
  round.phase = 'accepting';
  round.proposed = outcome;
  // Clear the fields that no later step reads, so that equivalent states are explored only once.
  round.found = NO_DECISION;
  round.reported = [];
  round.answers = round.guardsInFlightTo = 0;
}

function sendGuards(state: State, near: Replica, round: Round): void {
  round.phase = 'guarded';
  round.proposed = chooseOutcome(state, round);
  round.guardsInFlightTo = ALL_REPLICAS & ~slotBit(near.slot);
}

/** The receiver of a guarded accept supplies the missing promise, unless it holds the stage. */
export function acceptGuarded(state: State, replica: Replica, round: Round): Event {
  const { transaction, ballot } = round.plan;
  if (round.phase !== 'guarded' || !hasSlot(round.guardsInFlightTo, replica.slot)) return;
  if (ballot < decisionPromise(replica, transaction)) return;
  if (decisionOn(replica, transaction).ballot > round.found.ballot) return;
  const ignoresStage = round.plan.isLegacy || planted(state, 'a guarded accept ignores a stage');
  if (stageOn(state, replica)?.plan.transaction === transaction && !ignoresStage) return;
  propose(round, round.proposed);
  return `checks the guard and ${acceptDecision(state, replica, round)}`;
}

export function acceptDecision(_state: State, replica: Replica, round: Round): Event {
  const { transaction, ballot } = round.plan;
  if (round.phase === 'preparing' || round.phase === 'guarded') return;
  if (ballot < decisionPromise(replica, transaction) || hasSlot(round.answers, replica.slot))
    return;
  const result = applyDecision(replica, transaction, { ballot, outcome: round.proposed });
  if (round.phase === 'accepting') countAnswer(round, replica, 'chosen');
  else if (result === 'kept') return;
  const outcome = round.proposed === ABORTED ? 'abort' : round.proposed;
  return `accepts ${outcome} at ballot ${ballot} for decision ${transaction}`;
}

/** A copy does not release a stage, because its decision may never be chosen. */
export function copyDecision(replica: Replica, source: Replica, transaction: number): Event {
  if (applyDecision(replica, transaction, decisionOn(source, transaction)) !== 'stored') return;
  return `copies decision ${transaction} from n${source.slot}`;
}

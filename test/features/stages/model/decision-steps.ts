// Paxos rounds on a decision key: recovery, reads, and every commit without a unanimous vote.

import { countSlots, hasSlot, slotBit } from '../../../../src/core/quorums/slots.js';
import {
  ALL_REPLICAS,
  applyDecision,
  countAnswer,
  decisionOn,
  decisionPromise,
  isFresh,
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

/** The lowest ballot needs no prepare. It belongs to the stage, or after a drop to the fallback. */
export function proposeAtId(state: State, round: Round): Event {
  const { transaction, ballot, wants } = round.plan;
  if (ballot !== ID_BALLOT || round.phase !== 'preparing' || !mayStart(state, round)) return;
  const isStaged = state.stages.some(({ plan }) => plan.version === wants);
  if (!isStaged && !isFresh(state, transaction) && !planted(state, 'a fallback needs no drop'))
    return;
  propose(round, wants);
  if (planted(state, 'a proposal at the id counts as chosen')) round.phase = 'chosen';
  return `the commit of ${wants} is proposed without a prepare`;
}

export function promiseDecision(state: State, replica: Replica, round: Round): Event {
  const { transaction, ballot, near } = round.plan;
  if (round.phase !== 'preparing' || ballot === ID_BALLOT) return;
  if (near !== undefined && near !== replica.slot) return;
  if (ballot <= decisionPromise(replica, transaction) || !mayStart(state, round)) return;
  const reported = reportStage(state, replica, transaction);
  if (reported === undefined) return;
  raiseDecisionPromise(replica, transaction, ballot);
  round.found = newer(round.found, decisionOn(replica, transaction));
  if (near === undefined) countPromise(state, replica, round, reported);
  else if (reported === 0 || planted(state, 'a guarded round ignores a stage'))
    sendGuards(state, replica, round);
  return `promises ballot ${ballot} for decision ${transaction}, and reports stage ${reported}`;
}

/** The version of the transaction's stage, or 0. Undefined while the promise waits for its sync. */
function reportStage(state: State, replica: Replica, transaction: number): number | undefined {
  const stage = stageOn(state, replica);
  if (stage?.plan.transaction !== transaction) return 0;
  if (!hasSlot(stage.unsyncedOn, replica.slot)) return stage.plan.version;
  return planted(state, 'a promise overlooks an unsynced stage') ? 0 : undefined;
}

function countPromise(state: State, replica: Replica, round: Round, reported: number): void {
  const agrees =
    reported === round.commonStage ||
    planted(state, 'one stage lets recovery commit') ||
    (reported !== 0 && planted(state, 'recovery does not compare versions'));
  if (round.answers === 0) round.commonStage = reported;
  else if (!agrees) round.commonStage = 0;
  if (countAnswer(round, replica, 'accepting')) propose(round, chooseOutcome(state, round));
}

/** The recovery rule: without a decision, commit the stage that all promises have reported. */
function chooseOutcome(state: State, { plan, found, commonStage }: Round): Outcome {
  const wantsCommit = plan.wants !== ABORTED && plan.wants !== UNDECIDED;
  if (wantsCommit && planted(state, 'a commit ignores an earlier decision')) return plan.wants;
  if (found.outcome !== UNDECIDED) return found.outcome;
  const ignoresStages =
    (plan.wants === ABORTED && planted(state, 'an abort ignores stages')) ||
    (plan.wants === UNDECIDED && planted(state, 'a read of the decision ignores stages'));
  return commonStage === 0 || ignoresStages ? plan.wants : commonStage;
}

function propose(round: Round, outcome: Outcome): void {
  round.phase = 'accepting';
  round.proposed = outcome;
  // States that differ only in what no step will read should be equal.
  round.found = NO_DECISION;
  round.commonStage = round.guardsInFlightTo = 0;
}

function sendGuards(state: State, near: Replica, round: Round): void {
  round.phase = 'guarded';
  round.proposed = chooseOutcome(state, round);
  round.guardsInFlightTo = ALL_REPLICAS & ~slotBit(near.slot);
}

/** The receiver supplies the missing promise. Its own stage does not matter. */
export function acceptGuarded(state: State, replica: Replica, round: Round): Event {
  const { transaction, ballot } = round.plan;
  if (round.phase !== 'guarded' || !hasSlot(round.guardsInFlightTo, replica.slot)) return;
  if (ballot < decisionPromise(replica, transaction)) return;
  if (decisionOn(replica, transaction).ballot > round.found.ballot) return;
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

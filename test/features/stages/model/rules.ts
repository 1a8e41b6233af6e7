// The rules that several steps of the model (model.ts) share.

import { countSlots, hasSlot, slotBit } from '../../../../src/core/quorums/slots.js';
import type { Defect } from './defects.js';
import {
  ID_BALLOT,
  recordAt,
  UNDECIDED,
  type Decision,
  type KeyRecord,
  type Proposer,
  type Replica,
  type Stage,
  type State,
} from './state.js';

export const ALL_REPLICAS = 0b111;
export const MAJORITY = 2;

/**
 * Whether the test has planted this defect. With no defect, the model follows the real protocol.
 */
export function planted(state: State, defect: Defect): boolean {
  return state.setup.defect === defect;
}

/** A replica takes no steps while it is being rebuilt. */
export function serves({ rebuild }: State, { slot }: Replica): boolean {
  return slot !== rebuild.slot || rebuild.toCopy === 0;
}

export function stageOn(state: State, { slot }: Replica): Stage | undefined {
  return state.stages.find((stage) => hasSlot(stage.heldBy, slot));
}

/** Whether a stage delays a call for the key. `unless` is the defect that lets this call pass. */
export function isLocked(state: State, replica: Replica, unless: Defect): boolean {
  return stageOn(state, replica) !== undefined && !planted(state, unless);
}

export function isWithdrawn({ plan, ownVote }: Stage, { slot }: Replica): boolean {
  return ownVote === 'withdrawn' && slot === plan.coordinator;
}

export function removeStage(stage: Stage, { slot }: Replica): void {
  const others = ~slotBit(slot);
  stage.heldBy &= others;
  stage.unsyncedOn &= others;
  stage.readableOn &= others;
}

/** The replica's answer to a majority read, or undefined if the read has to wait. */
export function read(state: State, replica: Replica): KeyRecord | undefined {
  const stage = stageOn(state, replica);
  if (stage === undefined || hasSlot(stage.unsyncedOn, replica.slot)) return replica.record;
  if (isWithdrawn(stage, replica)) return replica.record;
  if (hasSlot(stage.readableOn, replica.slot))
    return planted(state, 'an early read returns the stored record')
      ? replica.record
      : recordAt(stage.plan.version);
  return planted(state, 'reads pass a stage') ? replica.record : undefined;
}

/**
 * Whether the replica acknowledges a write as shadowed by its record. Such a write does not wait
 * for a stage.
 */
export function supersedes(state: State, replica: Replica, version: number): boolean {
  const stage = planted(state, 'an undecided stage shadows older writes')
    ? stageOn(state, replica)
    : undefined;
  return version <= (stage?.plan.version ?? replica.record.ballot);
}

export function newer<Item extends KeyRecord | Decision>(held: Item, other: Item): Item {
  return other.ballot > held.ballot ? other : held;
}

/**
 * Counts the replica's answer. If it completes a majority, moves the proposer to the phase `next`,
 * and returns true.
 */
export function countAnswer(
  proposer: Proposer,
  { slot }: Replica,
  next: Proposer['phase'],
): boolean {
  proposer.answers |= slotBit(slot);
  if (countSlots(proposer.answers) < MAJORITY) return false;
  proposer.answers = 0;
  proposer.phase = next;
  return true;
}

export function decisionOn(replica: Replica, transaction: number): Decision {
  return replica.decisions[transaction] as Decision;
}

/** The highest ballot that the replica has promised or accepted for the decision key. */
export function decisionPromise(replica: Replica, transaction: number): number {
  return replica.decisionPromises[transaction] as number;
}

export function raiseDecisionPromise(replica: Replica, transaction: number, ballot: number): void {
  if (ballot > decisionPromise(replica, transaction))
    replica.decisionPromises = replica.decisionPromises.with(transaction, ballot);
}

/**
 * The acceptor's rule: `kept` if the replica has this ballot or a later one, and `refused` if it
 * has promised a later one.
 */
export function applyDecision(
  replica: Replica,
  transaction: number,
  decision: Decision,
): 'stored' | 'kept' | 'refused' {
  if (decision.ballot <= decisionOn(replica, transaction).ballot) return 'kept';
  if (decision.ballot < decisionPromise(replica, transaction)) return 'refused';
  replica.decisions = replica.decisions.with(transaction, decision);
  raiseDecisionPromise(replica, transaction, decision.ballot);
  return 'stored';
}

/** The decision records that are known to be final: by a unanimous vote, or by a round. */
export function chosenDecisions(state: State, transaction: number): Decision[] {
  const chosen = [];
  for (const { plan, phase } of state.stages)
    if (plan.transaction === transaction && phase === 'acknowledged')
      chosen.push({ ballot: ID_BALLOT, outcome: plan.version });
  for (const { plan, phase, proposed } of state.rounds)
    if (plan.transaction === transaction && phase === 'chosen' && proposed !== UNDECIDED)
      chosen.push({ ballot: plan.ballot, outcome: proposed });
  return chosen;
}

/** Whether the attempt with this version has committed. */
export function hasCommitted({ stages, rounds }: State, version: number): boolean {
  return (
    stages.some(({ plan, phase }) => phase === 'acknowledged' && plan.version === version) ||
    rounds.some(({ phase, proposed }) => phase === 'chosen' && proposed === version)
  );
}

/** Whether no stage of the transaction, and no proposal at its id, can take effect. */
export function isFresh({ stages, rounds }: State, transaction: number): boolean {
  return (
    stages.every(
      ({ plan, phase }) =>
        plan.transaction !== transaction || phase === 'unsent' || phase === 'dropped',
    ) &&
    rounds.every(
      ({ plan, phase }) =>
        plan.transaction !== transaction || plan.ballot !== ID_BALLOT || phase === 'preparing',
    )
  );
}

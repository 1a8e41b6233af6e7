// The model's steps for crashes, a lost disk and its rebuild. A coordinator's crash needs no step,
// because it is the same as the coordinator taking no further step. state.ts explains steps and
// events, and `planted` conditions are false unless a test has planted that defect.

import { hasSlot, slotBit } from '../../../../src/core/quorums/slots.js';
import {
  ALL_REPLICAS,
  decisionOn,
  decisionPromise,
  isLocked,
  newer,
  planted,
  raiseDecisionPromise,
  removeStage,
  stageOn,
} from './rules.js';
import {
  emptyReplica,
  newRound,
  newWrite,
  type Event,
  type Proposer,
  type Replica,
  type Stage,
  type State,
} from './state.js';

/** A crash loses what is only in memory: a tentative vote, an unsynced stage, or a known commit. */
export function crash(state: State, replica: Replica): Event {
  const stage = state.setup.crashes ? stageOn(state, replica) : undefined;
  if (stage === undefined) return;
  if (stage.ownVote !== 'binding' && replica.slot === stage.plan.coordinator) {
    stage.ownVote = 'binding';
    stage.uncounted = 0;
    stage.readableOn &= ~slotBit(replica.slot);
    return 'crashes, and its vote is binding again';
  }
  if (!hasSlot(stage.unsyncedOn | stage.readableOn, replica.slot)) return;
  if (hasSlot(stage.unsyncedOn, replica.slot)) {
    removeStage(stage, replica);
    return 'crashes and loses its stage';
  }
  stage.readableOn &= ~slotBit(replica.slot);
  return 'crashes and forgets the commit';
}

/**
 * The replica restarts without a stage that it has voted for. A disk loses only its last write, so
 * this is impossible once the replica has promised a ballot for the decision.
 */
export function loseLastWrite(state: State, replica: Replica, stage: Stage): Event {
  if (!state.setup.lostWrite || stage.lostBy !== 0 || stage.votes !== ALL_REPLICAS) return;
  if (stageOn(state, replica) !== stage || decisionPromise(replica, stage.plan.transaction) > 0)
    return;
  removeStage(stage, replica);
  stage.lostBy = slotBit(replica.slot);
  return `restarts without stage ${stage.plan.version}`;
}

/** Paxos rounds stop counting the replica's answers, but its votes for stages still count. */
export function loseDisk(state: State, replica: Replica): Event {
  const { setup, rebuild } = state;
  if (!setup.diskLoss || rebuild.slot !== undefined) return;
  rebuild.slot = replica.slot;
  rebuild.toList = rebuild.toCopy = ALL_REPLICAS & ~slotBit(replica.slot);
  Object.assign(replica, emptyReplica(replica.slot));
  for (const stage of state.stages) {
    removeStage(stage, replica);
    stage.uncounted &= ~slotBit(replica.slot);
  }
  for (const write of state.writes) discardAnswer(write, replica, newWrite(write.plan));
  if (!planted(state, 'a round counts an answer from a lost disk'))
    for (const round of state.rounds) discardAnswer(round, replica, newRound(round.plan));
  return 'loses its disk';
}

function discardAnswer(proposer: Proposer, { slot }: Replica, unstarted: Proposer): void {
  if (!hasSlot(proposer.answers, slot)) return;
  if (proposer.phase === 'preparing') Object.assign(proposer, unstarted);
  else proposer.answers &= ~slotBit(slot);
}

function rebuiltReplica({ replicas, rebuild }: State): Replica {
  return replicas[rebuild.slot as number] as Replica;
}

/**
 * The first step of a rebuild: a source lists its promises. It first waits for its stored stages,
 * and then refuses the stages and guards that are still in transit to it.
 */
export function listPromises(state: State, source: Replica): Event {
  if (!hasSlot(state.rebuild.toList, source.slot)) return;
  if (isLocked(state, source, 'a rebuild copies from a replica that holds a stage')) return;
  const others = ~slotBit(source.slot);
  state.rebuild.toList &= others;
  if (!planted(state, 'a source votes for a stage sent before the rebuild'))
    for (const stage of state.stages) stage.inFlightTo &= others;
  for (const round of state.rounds) round.guardsInFlightTo &= others;
  const target = rebuiltReplica(state);
  target.promised = Math.max(target.promised, source.promised);
  for (const [transaction, ballot] of source.decisionPromises.entries())
    raiseDecisionPromise(target, transaction, ballot);
  return 'lists its promises for the rebuild';
}

/**
 * The second step of a rebuild: a source sends its records. The rebuilt replica takes them even
 * below its promises, and adopts a ballot lease as a promise.
 */
export function sendRecords(state: State, source: Replica): Event {
  const { rebuild } = state;
  if (!hasSlot(rebuild.toCopy & ~rebuild.toList, source.slot)) return;
  rebuild.toCopy &= ~slotBit(source.slot);
  const target = rebuiltReplica(state);
  target.record = newer(target.record, source.record);
  target.promised = Math.max(target.promised, source.record.leasedUntil - 1);
  target.decisions = target.decisions.map((held, transaction) =>
    newer(held, decisionOn(source, transaction)),
  );
  for (const [transaction, { ballot }] of target.decisions.entries())
    raiseDecisionPromise(target, transaction, ballot);
  return 'sends its records for the rebuild';
}

// The model's steps for a stage: it is sent, voted on, and then released or dropped. state.ts
// explains steps and events, and `planted` conditions are false unless a test has planted that
// defect.

import { countSlots, hasSlot, slotBit } from '../../../../src/core/quorums/slots.js';
import type { Defect } from './defects.js';
import {
  ALL_REPLICAS,
  applyDecision,
  chosenDecisions,
  decisionOn,
  decisionPromise,
  isFresh,
  isLocked,
  isWithdrawn,
  newer,
  planted,
  read,
  removeStage,
} from './rules.js';
import {
  ABORTED,
  recordAt,
  UNDECIDED,
  type Decision,
  type Event,
  type Replica,
  type Stage,
  type State,
} from './state.js';

/** The coordinator builds on the record of its own replica. */
export function sendStage(state: State, replica: Replica, stage: Stage): Event {
  const { transaction, coordinator, version } = stage.plan;
  if (stage.phase !== 'unsent' || replica.slot !== coordinator) return;
  if (!isFresh(state, transaction)) return;
  const base = read(state, replica);
  if (base === undefined || base.intent !== 0) return;
  if (version <= base.ballot || version < base.leasedUntil) return;
  stage.phase = 'sent';
  stage.base = base;
  stage.inFlightTo = ALL_REPLICAS;
  return `sends stage ${version}, based on ${base.value}`;
}

function mayVote(state: State, replica: Replica, { plan, base }: Stage): boolean {
  const { record, promised } = replica;
  return (
    !isLocked(state, replica, 'two stages share a key') &&
    (record.ballot <= base.ballot || planted(state, 'a vote ignores a newer record')) &&
    (record.intent === 0 || planted(state, 'a vote ignores an intent')) &&
    (record.leasedUntil <= plan.version || planted(state, 'a vote ignores a ballot lease')) &&
    (promised < plan.version || planted(state, 'a vote ignores a promise for the key')) &&
    (decisionPromise(replica, plan.transaction) === 0 ||
      planted(state, 'a vote ignores a promise for the decision'))
  );
}

/** Writes the stage. Only a setup with crashes needs the sync as a separate step. */
export function writeStage(state: State, replica: Replica, stage: Stage): Event {
  if (!hasSlot(stage.inFlightTo, replica.slot) || !mayVote(state, replica, stage)) return;
  const self = slotBit(replica.slot);
  stage.inFlightTo &= ~self;
  stage.writtenBy |= self;
  stage.heldBy |= self;
  stage.unsyncedOn |= self;
  if (planted(state, 'a vote precedes the sync')) stage.votes |= self;
  return state.setup.crashes
    ? `writes stage ${stage.plan.version}`
    : syncAndVote(state, replica, stage);
}

export function syncAndVote(state: State, replica: Replica, stage: Stage): Event {
  if (!hasSlot(stage.unsyncedOn, replica.slot)) return;
  stage.unsyncedOn &= ~slotBit(replica.slot);
  if (state.setup.withdrawals && replica.slot === stage.plan.coordinator) {
    stage.ownVote = 'tentative';
    stage.uncounted = slotBit(replica.slot);
  } else stage.votes |= slotBit(replica.slot);
  if (planted(state, 'a vote stores the value')) storeValue(replica, stage);
  return `votes for stage ${stage.plan.version}`;
}

export function countOwnVote(state: State, { slot }: Replica, stage: Stage): Event {
  if (!hasSlot(stage.uncounted, slot)) return;
  stage.votes |= stage.uncounted;
  stage.uncounted = 0;
  if (
    stage.ownVote === 'tentative' &&
    !planted(state, 'the coordinator withdraws its vote after counting it')
  )
    stage.ownVote = 'binding';
  return `counts its own vote for stage ${stage.plan.version}`;
}

/**
 * A withdrawal happens in memory. The stage stays on disk, and locks its key, until it is dropped.
 */
export function withdraw(state: State, replica: Replica, stage: Stage): Event {
  if (stage.ownVote !== 'tentative' || replica.slot !== stage.plan.coordinator) return;
  if (!holdsSynced(replica, stage) || hasSlot(stage.readableOn, replica.slot)) return;
  stage.ownVote = 'withdrawn';
  if (!planted(state, 'a withdrawn vote counts')) stage.uncounted = 0;
  if (planted(state, 'a withdrawn vote counts as a refusal'))
    stage.writtenBy &= ~slotBit(replica.slot);
  return `withdraws its vote for stage ${stage.plan.version}`;
}

/** After a unanimous vote, the coordinator tells the client that the transaction has committed. */
export function acknowledge(state: State, replica: Replica, stage: Stage): Event {
  if (stage.phase !== 'sent' || replica.slot !== stage.plan.coordinator) return;
  if (countSlots(stage.votes) < (planted(state, 'a majority of votes commits') ? 2 : 3)) return;
  stage.phase = 'acknowledged';
  return `acknowledges stage ${stage.plan.version}`;
}

/**
 * All replicas but `slot` refuse, so the coordinator gives up the stage. A replica may always
 * refuse, for example because of another key or a full disk. Not being sent the stage counts as
 * refusing.
 */
export function outvote(state: State, slot: number, stage: Stage): Event {
  if (stage.phase !== 'sent') return;
  const refusals = ALL_REPLICAS & ~slotBit(slot) & ~stage.writtenBy;
  if (countSlots(refusals) < (planted(state, 'one refusal drops a stage') ? 1 : 2)) return;
  stage.phase = 'dropped';
  stage.inFlightTo &= ~refusals;
  return `n${slot} is outvoted on stage ${stage.plan.version}`;
}

function holdsSynced({ slot }: Replica, stage: Stage): boolean {
  return hasSlot(stage.heldBy & ~stage.unsyncedOn, slot);
}

export function drop(state: State, replica: Replica, stage: Stage): Event {
  if (!holdsSynced(replica, stage)) return;
  const named = planted(state, 'dropping one stage also drops the other') ? state.stages : [stage];
  if (!named.some(({ phase }) => phase === 'dropped') && !isWithdrawn(stage, replica)) return;
  removeStage(stage, replica);
  return `drops stage ${stage.plan.version}`;
}

/** The decisions that a release may bring to this replica. */
function releasesFor(state: State, replica: Replica, { plan }: Stage): Decision[] {
  if (!planted(state, 'an accepted decision counts as a release'))
    return chosenDecisions(state, plan.transaction);
  return [decisionOn(replica, plan.transaction)].filter(({ outcome }) => outcome !== UNDECIDED);
}

/** Whether the decision commits this stage. With the defect `unless`, any commit counts. */
function commits(state: State, { outcome }: Decision, stage: Stage, unless: Defect): boolean {
  return planted(state, unless) ? outcome !== ABORTED : outcome === stage.plan.version;
}

/** A release has arrived but is not on disk yet. Reads may already return the staged value. */
export function learnCommit(state: State, replica: Replica, stage: Stage): Event {
  if (
    !state.setup.earlyReads ||
    !holdsSynced(replica, stage) ||
    isWithdrawn(stage, replica) ||
    hasSlot(stage.readableOn, replica.slot)
  )
    return;
  const releases = releasesFor(state, replica, stage);
  if (!releases.some((one) => commits(state, one, stage, 'any commit makes a stage readable')))
    return;
  stage.readableOn |= slotBit(replica.slot);
  return `learns that stage ${stage.plan.version} has committed`;
}

/**
 * One batch applies the decision that was chosen at `ballot`, stores the value and removes the
 * stage. A batch that a crash loses is the same as one that was never written.
 */
export function release(state: State, replica: Replica, stage: Stage, ballot: number): Event {
  if (!holdsSynced(replica, stage)) return;
  const { transaction, version } = stage.plan;
  const decision = releasesFor(state, replica, stage).find((one) => one.ballot === ballot);
  if (decision === undefined) return;
  const result = planted(state, 'a release omits the decision')
    ? 'omitted'
    : applyDecision(replica, transaction, decision);
  if (result === 'refused' && !planted(state, 'a refused release ends the stage')) return;
  removeStage(stage, replica);
  const losesValue =
    isWithdrawn(stage, replica) ||
    planted(state, 'a release leaves the value to a later batch') ||
    (result === 'kept' && planted(state, 'a release stores the value only with its decision'));
  if (commits(state, decision, stage, 'any commit stores the staged value') && !losesValue)
    storeValue(replica, stage);
  const held = decisionOn(replica, transaction).ballot;
  return `releases stage ${version} at ballot ${ballot}, having ${result} ballot ${held}`;
}

function storeValue(replica: Replica, { plan }: Stage): void {
  replica.record = newer(replica.record, recordAt(plan.version));
}

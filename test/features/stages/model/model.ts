/*
 * A model of staged commits on three replicas. It visits every order of events, and checks
 * invariants.ts in every state. It checks the protocol, and runs none of its implementation.
 * Read state.ts first, then stage-steps.ts and decision-steps.ts. Ignore every `planted` condition:
 * it is false unless a test has planted that defect.
 *
 * - Any call may be delayed or lost. A response arrives at once, because a delay would only postpone
 *   what its receiver does.
 * - One key stands for each key of a transaction. Further keys could only make a replica refuse or
 *   wait, which it may always do here. A transaction is atomic if each key follows its one outcome.
 * - Several changes in one batch are consecutive steps, so each must see the earlier ones.
 *
 * It leaves out liveness, more replicas, tombstone GC, backups, watches and membership changes.
 */

import { exploreStates, type Exploration } from '../../../support/state-explorer.js';
import {
  acceptDecision,
  acceptGuarded,
  copyDecision,
  promiseDecision,
  proposeAtId,
  stopAsking,
} from './decision-steps.js';
import { crash, listPromises, loseDisk, loseLastWrite, sendRecords } from './fault-steps.js';
import { violation } from './invariants.js';
import { serves } from './rules.js';
import {
  acknowledge,
  countOwnVote,
  drop,
  learnCommit,
  outvote,
  release,
  sendStage,
  syncAndVote,
  withdraw,
  writeStage,
} from './stage-steps.js';
import {
  copyState,
  firstState,
  ID_BALLOT,
  serialize,
  type Event,
  type Replica,
  type Round,
  type Setup,
  type Stage,
  type State,
  type Write,
} from './state.js';
import {
  acceptWrite,
  confirmWrite,
  copyRecord,
  promiseWrite,
  proposeUnderLease,
  storeCommitted,
} from './write-steps.js';

type Step = (state: State) => Event;
type ReplicaStep = (state: State, replica: Replica) => Event;

const STAGE_STEPS = [
  sendStage,
  writeStage,
  syncAndVote,
  countOwnVote,
  withdraw,
  acknowledge,
  drop,
  learnCommit,
  storeCommitted,
  loseLastWrite,
];
const WRITE_STEPS = [promiseWrite, acceptWrite, confirmWrite, storeCommitted];
const ROUND_STEPS = [promiseDecision, acceptGuarded, acceptDecision];

/**
 * Lists the steps that a replica can take. Each looks up its participant by index, in a copy of the
 * state.
 */
function* replicaSteps({ setup, replicas, stages, writes, rounds }: State): Generator<ReplicaStep> {
  const ballots = new Set([ID_BALLOT, ...rounds.map(({ plan }) => plan.ballot)]);
  for (const at of stages.keys()) {
    for (const step of STAGE_STEPS)
      yield (state, replica) => step(state, replica, state.stages[at] as Stage);
    for (const ballot of ballots)
      yield (state, replica) => release(state, replica, state.stages[at] as Stage, ballot);
  }
  for (const at of writes.keys())
    for (const step of WRITE_STEPS)
      yield (state, replica) => step(state, replica, state.writes[at] as Write);
  for (const at of rounds.keys())
    for (const step of ROUND_STEPS)
      yield (state, replica) => step(state, replica, state.rounds[at] as Round);
  for (const from of setup.copies ? replicas.keys() : []) {
    yield (state, replica) => copyRecord(state, replica, state.replicas[from] as Replica);
    for (const { transaction } of setup.stages)
      yield (state, replica) => copyDecision(replica, state.replicas[from] as Replica, transaction);
  }
  yield* [crash, loseDisk, listPromises, sendRecords];
}

/** Lists every step of a setup. Whether a step is possible is decided in each state. */
function* allSteps(first: State): Generator<Step> {
  for (const at of first.stages.keys())
    for (const slot of first.replicas.keys())
      yield (state) => outvote(state, slot, state.stages[at] as Stage);
  for (const at of first.rounds.keys())
    for (const step of [proposeAtId, stopAsking])
      yield (state) => step(state, state.rounds[at] as Round);
  for (const at of first.writes.keys())
    yield (state) => proposeUnderLease(state, state.writes[at] as Write);
  for (const step of replicaSteps(first))
    for (const slot of first.replicas.keys())
      yield (state) => {
        const replica = state.replicas[slot] as Replica;
        const event = serves(state, replica) ? step(state, replica) : undefined;
        return event && `n${slot} ${event}`;
      };
}

/** Recognizes a state that must be reachable, given the event that has led to it. */
export type Goal = (state: State, event: string) => boolean;

/** Explores the setup. Goals show that it is not safe merely because nothing happens. */
export function explore(
  setup: Setup,
  goals: Readonly<Record<string, Goal>> = {},
): Exploration & { readonly unreached: string[] } {
  const first = firstState(setup);
  const candidates = [...allSteps(first)];
  const unreached = new Map(Object.entries(goals));
  function* steps(state: State): Generator<[string, State]> {
    let next = copyState(state);
    for (const step of candidates) {
      const event = step(next);
      if (event === undefined) continue;
      for (const [name, isReached] of unreached) if (isReached(next, event)) unreached.delete(name);
      yield [event, next];
      next = copyState(state);
    }
  }
  const exploration = exploreStates({ first, steps, violation, serialize });
  return { ...exploration, unreached: [...unreached.keys()] };
}

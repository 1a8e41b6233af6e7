// The state of the model (model.ts): three replicas of one key, and the stages, writes and rounds
// that act on them. `Slots` is a bit set of replicas.

import type { Slots } from '../../../../src/core/quorums/slots.js';
import type { Defect } from './defects.js';

// Versions and ballots are small integers, and 0 means none. A value is represented by the version
// that wrote it. Transactions are numbered from 0.

/** The transaction id, which is the lowest ballot of its decision key. */
export const ID_BALLOT = 1;

/** `UNDECIDED`, `ABORTED`, or the version of the attempt that has committed. */
export type Outcome = number;
export const UNDECIDED = 0;
export const ABORTED = 255;

/** The participants and faults of one exploration. */
export interface Setup {
  /** A transaction has two stages if its client sends it again as a fresh request. */
  readonly stages: readonly StagePlan[];
  readonly writes?: readonly WritePlan[];
  readonly rounds?: readonly RoundPlan[];
  /** Replicas crash any number of times. Writing a stage and syncing it are separate steps. */
  readonly crashes?: boolean;
  /** The arrival of a release is a separate step, after which reads get the staged record. */
  readonly earlyReads?: boolean;
  /** Single records and decisions are copied, as by hints and repair. */
  readonly copies?: boolean;
  /** One replica loses its disk and is rebuilt. */
  readonly diskLoss?: boolean;
  /** One replica restarts without a stage that the other two have stored, and nobody notices. */
  readonly lostWrite?: boolean;
  /** The coordinator's own vote is tentative, and may be withdrawn at any time. */
  readonly withdrawals?: boolean;
  readonly defect?: Defect;
}

export interface StagePlan {
  readonly transaction: number;
  readonly coordinator: number;
  readonly version: number;
}

/** A competing write of the key. All but a plain write depend on the value that they replace. */
export type WritePlan = { readonly version: number } & (
  | { readonly kind: 'plain' }
  | { readonly kind: 'compare-and-set'; readonly leasedUntil?: number }
  /** Follows the previous write of the setup, whose ballot lease lets it skip the prepare. */
  | { readonly kind: 'under lease' }
  /** An attempt that commits at `version`. A fallback starts only after a stage was dropped. */
  | { readonly kind: 'intent'; readonly transaction: number; readonly isFallback?: boolean }
);

/** A Paxos round on a decision key. */
export interface RoundPlan {
  readonly transaction: number;
  readonly ballot: number;
  /**
   * What the round proposes if it finds no decision and no stage on a majority. A read wants
   * `UNDECIDED`.
   */
  readonly wants: Outcome;
  /** For a guarded round, the only replica that is asked for a promise. */
  readonly near?: number;
  /**
   * The round behaves as in release 0.9.0: it asks only a majority, and its guards ignore stages.
   */
  readonly isLegacy?: boolean;
}

export interface KeyRecord {
  readonly ballot: number;
  readonly value: number;
  /** The commit version of the attempt that has an intent in this record, or 0. */
  readonly intent: number;
  /** The end of the record's ballot lease: the lowest ballot that is not reserved. */
  readonly leasedUntil: number;
}

export interface Decision {
  readonly ballot: number;
  readonly outcome: Outcome;
}

export interface Replica {
  readonly slot: number;
  record: KeyRecord;
  promised: number;
  /** By transaction. */
  decisions: readonly Decision[];
  decisionPromises: readonly number[];
}

/** An attempt to commit through a stage. Its sets track the stage's progress on each replica. */
export interface Stage {
  readonly plan: StagePlan;
  phase: 'unsent' | 'sent' | 'acknowledged' | 'dropped';
  /** The record from which the coordinator built the stage. */
  base: KeyRecord;
  inFlightTo: Slots;
  /** The replicas that have ever written the stage, and so cannot have refused it. */
  writtenBy: Slots;
  /** The votes that the coordinator has counted. */
  votes: Slots;
  /** The replicas that hold the stage now, so that their key is locked. */
  heldBy: Slots;
  unsyncedOn: Slots;
  /** The holders that know, in memory only, that the stage has committed. */
  readableOn: Slots;
  /** The vote of the coordinator's replica, as that node remembers it. */
  ownVote: 'binding' | 'tentative' | 'withdrawn';
  /** The replica that has lost the stage in a restart without noticing. */
  lostBy: Slots;
  /** The coordinator's own replica, if it has voted and that vote is not counted yet. */
  uncounted: Slots;
}

export interface Proposer {
  phase: 'preparing' | 'guarded' | 'accepting' | 'chosen';
  /** The replicas that have agreed in the current phase. */
  answers: Slots;
}

export interface Write extends Proposer {
  readonly plan: WritePlan;
  /** The newest record that a promise has reported. */
  base: KeyRecord;
}

export interface Round extends Proposer {
  readonly plan: RoundPlan;
  /** The newest decision that a promise has reported. */
  found: Decision;
  /** The versions of the stages that the promises have reported, in ascending order. */
  reported: readonly number[];
  proposed: Outcome;
  guardsInFlightTo: Slots;
}

export interface State {
  readonly setup: Setup;
  readonly replicas: Replica[];
  readonly stages: Stage[];
  readonly writes: Write[];
  readonly rounds: Round[];
  /**
   * `slot` is the replica that has lost its disk. Its rebuild has yet to list the promises of the
   * sources in `toList`, and to copy the records of those in `toCopy`.
   */
  readonly rebuild: { slot: number | undefined; toList: Slots; toCopy: Slots };
}

/**
 * What a step returns. A step that is possible changes the state, and returns a description of the
 * event. Any other step must change nothing, and returns undefined.
 */
export type Event = string | undefined;

export function recordAt(version: number): KeyRecord {
  return { ballot: version, value: version, intent: 0, leasedUntil: 0 };
}

const NO_RECORD = recordAt(0);
export const NO_DECISION: Decision = { ballot: 0, outcome: UNDECIDED };

export function emptyReplica(slot: number): Replica {
  return {
    slot,
    record: NO_RECORD,
    promised: 0,
    decisions: [NO_DECISION, NO_DECISION],
    decisionPromises: [0, 0],
  };
}

export function newWrite(plan: WritePlan): Write {
  const phase = plan.kind === 'plain' ? 'accepting' : 'preparing';
  return { plan, phase, answers: 0, base: NO_RECORD };
}

export function newRound(plan: RoundPlan): Round {
  return {
    plan,
    phase: 'preparing',
    answers: 0,
    found: NO_DECISION,
    reported: [],
    proposed: UNDECIDED,
    guardsInFlightTo: 0,
  };
}

function newStage(plan: StagePlan): Stage {
  return {
    plan,
    phase: 'unsent',
    base: NO_RECORD,
    inFlightTo: 0,
    writtenBy: 0,
    votes: 0,
    heldBy: 0,
    unsyncedOn: 0,
    readableOn: 0,
    ownVote: 'binding',
    lostBy: 0,
    uncounted: 0,
  };
}

export function firstState(setup: Setup): State {
  return {
    setup,
    replicas: [0, 1, 2].map(emptyReplica),
    stages: setup.stages.map(newStage),
    writes: (setup.writes ?? []).map(newWrite),
    rounds: (setup.rounds ?? []).map(newRound),
    rebuild: { slot: undefined, toList: 0, toCopy: 0 },
  };
}

export function copyState(state: State): State {
  return {
    setup: state.setup,
    replicas: state.replicas.map((replica) => ({ ...replica })),
    stages: state.stages.map((stage) => ({ ...stage })),
    writes: state.writes.map((write) => ({ ...write })),
    rounds: state.rounds.map((round) => ({ ...round })),
    rebuild: { ...state.rebuild },
  };
}

const PHASES = [
  'unsent',
  'sent',
  'acknowledged',
  'dropped',
  'preparing',
  'guarded',
  'accepting',
  'chosen',
];
const OWN_VOTES = ['binding', 'tentative', 'withdrawn'];

/** Must include every field that can change. JSON would be many times larger and slower. */
export function serialize({ replicas, stages, writes, rounds, rebuild }: State): string {
  const bytes = [rebuild.slot ?? replicas.length, rebuild.toList, rebuild.toCopy];
  const addRecord = ({ ballot, value, intent, leasedUntil }: KeyRecord) =>
    bytes.push(ballot, value, intent, leasedUntil);
  for (const { record, promised, decisions, decisionPromises } of replicas) {
    addRecord(record);
    bytes.push(promised, ...decisionPromises);
    for (const { ballot, outcome } of decisions) bytes.push(ballot, outcome);
  }
  for (const stage of stages) {
    addRecord(stage.base);
    bytes.push(PHASES.indexOf(stage.phase), stage.inFlightTo, stage.writtenBy, stage.votes);
    bytes.push(stage.heldBy, stage.unsyncedOn, stage.readableOn);
    bytes.push(OWN_VOTES.indexOf(stage.ownVote), stage.lostBy, stage.uncounted);
  }
  for (const { phase, answers, base } of writes) {
    addRecord(base);
    bytes.push(PHASES.indexOf(phase), answers);
  }
  for (const round of rounds) {
    bytes.push(PHASES.indexOf(round.phase), round.answers, round.found.ballot, round.found.outcome);
    bytes.push(round.proposed, round.guardsInFlightTo, round.reported.length, ...round.reported);
  }
  return String.fromCharCode(...bytes);
}

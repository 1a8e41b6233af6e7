// Explores small setups of the model of staged commits (model.ts). Each scenario must be safe in
// every order of events, must reach its goals, and must become unsafe with each of its planted
// defects. To *drop* a stage is to discard it without a decision.
//
// The model has three replicas of one key. Its numbers are versions and ballots, of which only the
// order matters. A value is represented by the version that wrote it.
//
// - `stages`: `STAGE` has version 50. `RESENT` is the same transaction through another coordinator,
//   and `RIVAL` is a second transaction. Both have version 60.
// - `writes` compete for the key: `plain(version)`, `cas(version)` (a compare-and-set),
//   `intent(version)` (a retry with intents), `fallback(version)` (intents after a majority has
//   refused the stage), and `leased(first, second)` (two writes under one ballot lease).
// - `rounds` run on the decision: `abort(ballot)` is a recovery, and `lookup(ballot)` only reads.
//   `commit(version, ballot)` tries to commit, as does `commitAtId(version)` with the lowest
//   ballot, 1, which is the transaction id. `guarded(round, near)` asks only the replica `near` for
//   a promise, and `legacy(round)` behaves as release 0.9.0 does.
// - A last argument `RIVAL.transaction` assigns a write or round to the second transaction.
// - The flags allow further events: `crashes`, `copies` of records by repair, `earlyReads` of a
//   committed stage before its release is stored, a `diskLoss` with a rebuild, a `lostWrite` of a
//   stage in a restart, and `withdrawals` of the coordinator's own vote.

import { describe, expect, test } from 'vitest';
import type { Defect } from './defects.js';
import type { Violation } from './invariants.js';
import { explore, type Goal } from './model.js';
import {
  abort,
  cas,
  commit,
  commitAtId,
  fallback,
  guarded,
  intent,
  leased,
  legacy,
  lookup,
  plain,
  RESENT,
  RIVAL,
  STAGE,
} from './plans.js';
import { ALL_REPLICAS, hasCommitted, stageOn, supersedes } from './rules.js';
import { ABORTED, type Setup, type State } from './state.js';

interface Scenario {
  readonly setup: Setup;
  /** States that must be reachable, which shows that the scenario exercises what it is meant to. */
  readonly goals: Record<string, Goal>;
  /** The first violation that each defect causes. */
  readonly defects: Partial<Record<Defect, Violation>>;
}

/** Matches the text that describes an event, such as a replica that `accepts 50 at ballot 2`. */
const happens =
  (text: string): Goal =>
  (_, event) =>
    event.includes(text);
// Sets of replicas are bit masks, with one bit per replica.
const NOBODY = 0;
const FIRST_REPLICA = 0b001;
const FIRST_TWO_REPLICAS = 0b011;
const isEverywhere = ({ replicas }: State, value: number) =>
  replicas.every(({ record }) => record.value === value);
const lacksVote = ({ stages }: State) => stages[0]?.votes !== ALL_REPLICAS;
/** Whether the stage has committed, and was built from the value `base`. */
const commitsOn = (state: State, base: number) =>
  hasCommitted(state, STAGE.version) && state.stages[0]?.base.value === base;

const SCENARIOS: Record<string, Scenario> = {
  crashes: {
    setup: { stages: [STAGE], rounds: [abort(2)], crashes: true, earlyReads: true },
    goals: {
      'a commit in one round trip': (state) =>
        isEverywhere(state, 50) && state.rounds[0]?.phase === 'preparing',
      'a commit by recovery': (state) => hasCommitted(state, 50) && lacksVote(state),
      'an aborted stage is released': (state, event) =>
        event.includes('releases') && !hasCommitted(state, 50),
      'a release keeps a higher ballot': happens('at ballot 1, having kept ballot 2'),
      'reads wait again after a crash': happens('forgets the commit'),
    },
    defects: {
      'a vote stores the value': 'a dirty read',
      'a majority of votes commits': 'two outcomes',
      'a vote precedes the sync': 'a stale read',
      'one refusal drops a stage': 'a commit after a drop',
      'a vote ignores a promise for the decision': 'two outcomes',
      'a promise overlooks an unsynced stage': 'two outcomes',
      'reads pass a stage': 'a stale read',
      'an early read returns the stored record': 'a stale read',
      'an abort ignores stages': 'two outcomes',
      'one stage lets recovery commit': 'a stale read',
      'a release omits the decision': 'two outcomes',
      'a release leaves the value to a later batch': 'a stale read',
      'a release stores the value only with its decision': 'a stale read',
    },
  },
  'a plain write': {
    setup: { stages: [STAGE], writes: [plain(10)], rounds: [commitAtId(50)], copies: true },
    goals: {
      'a stage builds on the write': (state) => commitsOn(state, 10),
      'a replica gets the value without voting': (state) =>
        isEverywhere(state, 50) && lacksVote(state),
      'a write does not wait': (state) =>
        state.replicas.every((one) => stageOn(state, one) && supersedes(state, one, 10)),
    },
    defects: {
      'a vote ignores a newer record': 'a lost update',
      'plain writes pass a stage': 'a lost update',
      'copies pass a stage': 'a lost update',
      'a stage supersedes older writes': 'a lost write',
    },
  },
  'an older compare-and-set': {
    setup: { stages: [STAGE], writes: [cas(10)] },
    goals: { 'a stage builds on it': (state) => commitsOn(state, 10) },
    defects: { 'accepts pass a stage': 'a lost update' },
  },
  'a newer compare-and-set': {
    setup: { stages: [STAGE], writes: [cas(90)] },
    goals: { 'both take effect': (state) => hasCommitted(state, 50) && isEverywhere(state, 90) },
    defects: {
      'a vote ignores a promise for the key': 'a lost update',
      'prepares pass a stage': 'a lost update',
    },
  },
  'two transactions': {
    setup: { stages: [STAGE, RIVAL], earlyReads: true },
    goals: {
      'a stage builds on an unreleased one': ({ stages: [first, second] }) =>
        first?.heldBy === ALL_REPLICAS && second?.base.value === 50,
    },
    defects: { 'two stages share a key': 'a lost update' },
  },
  'a read of the decision': {
    setup: { stages: [STAGE], rounds: [lookup(2), abort(3)] },
    goals: { 'the read commits': happens('accepts 50 at ballot 2') },
    defects: {
      'a read of the decision ignores stages': 'two outcomes',
      'a refused release ends the stage': 'two outcomes',
    },
  },
  'a missing vote': {
    setup: { stages: [STAGE], rounds: [commitAtId(50), abort(2)] },
    goals: {
      // Some replica has accepted the commit (`answers`), but the abort is chosen.
      'an abort overtakes the commit': ({ rounds: [first, second] }) =>
        first?.answers !== NOBODY && second?.phase === 'chosen' && second.proposed === ABORTED,
    },
    defects: {
      'one vote lets the coordinator propose': 'a stale read',
      'a proposal at the id counts as chosen': 'two outcomes',
      'an accepted decision counts as a release': 'a dirty read',
    },
  },
  'a preempted coordinator': {
    setup: { stages: [STAGE], rounds: [abort(2), commit(50, 3)] },
    goals: {
      'the commit overtakes an abort': (state) =>
        hasCommitted(state, 50) && state.rounds[0]?.proposed === ABORTED,
    },
    defects: { 'a commit ignores an earlier decision': 'two outcomes' },
  },
  'a missing vote and a lost disk': {
    setup: { stages: [STAGE], rounds: [commitAtId(50)], diskLoss: true },
    goals: {
      // The second replica (slot 1) has voted and then lost its disk.
      'a lost vote counts': (state, event) =>
        event.includes('is proposed') &&
        state.stages[0]?.votes === FIRST_TWO_REPLICAS &&
        state.rebuild.slot === 1,
      'the rebuild brings the value': (state, event) =>
        event.includes('sends its records') && isEverywhere(state, 50) && lacksVote(state),
    },
    defects: {
      'a source does not wait for its stages': 'a stale read',
      'a source does not expire stages in flight': 'a stale read',
    },
  },
  'recovery and a lost disk': {
    setup: { stages: [STAGE], rounds: [abort(2)], diskLoss: true },
    goals: {
      // The rebuild's sources are the other two replicas. `toList` has those not yet contacted.
      'the sources commit': ({ rebuild }, event) =>
        rebuild.toList !== NOBODY && event.includes('accepts 50'),
    },
    defects: { 'a round counts an answer from a lost disk': 'two outcomes' },
  },
  'a guarded round': {
    setup: { stages: [STAGE], rounds: [guarded(abort(2), /* near */ 2), commitAtId(50)] },
    goals: {
      'a guarded accept succeeds while another replica has the stage': ({ stages }, event) =>
        stages[0]?.heldBy === FIRST_REPLICA && event.includes('guard and accepts abort'),
    },
    defects: {},
  },
  'a lost write': {
    setup: { stages: [STAGE], rounds: [abort(2)], lostWrite: true },
    goals: {
      // One replica has lost the stage, so the round needs the promises of all three for ballot 2.
      'the third promise commits': ({ stages, rounds, replicas }) =>
        stages[0]?.lostBy !== NOBODY &&
        stages[0]?.phase === 'sent' &&
        rounds[0]?.proposed === 50 &&
        replicas.every(({ decisionPromises }) => decisionPromises[0] === 2),
      'a failover does not wait': happens('goes on without the last replica'),
    },
    defects: {
      'a round asks only a majority': 'two outcomes',
      'a round does not wait after a restart': 'two outcomes',
    },
  },
  'a lost write and a guarded round': {
    setup: { stages: [STAGE], rounds: [guarded(abort(2), /* near */ 2)], lostWrite: true },
    goals: { 'a guarded accept succeeds': happens('guard and accepts abort') },
    defects: {
      'a guarded round ignores a stage': 'two outcomes',
      'a guard ignores a stage': 'two outcomes',
    },
  },
  'a withdrawn vote': {
    setup: { stages: [STAGE], rounds: [abort(2)], withdrawals: true, crashes: true },
    goals: {
      'the key is free without any peer': ({ stages }, event) =>
        event.includes('drops') &&
        stages[0]?.phase === 'sent' &&
        stages[0].writtenBy === FIRST_REPLICA,
      'the others commit': (state) =>
        state.stages[0]?.ownVote === 'withdrawn' && hasCommitted(state, 50),
    },
    defects: {
      'a counted vote is withdrawn': 'two outcomes',
      'a reported vote is withdrawn': 'a stale read',
      'a withdrawn vote counts': 'two outcomes',
      'a withdrawn vote counts as a refusal': 'a commit after a drop',
    },
  },
  'a round of release 0.9.0': {
    setup: { stages: [STAGE], rounds: [legacy(abort(2)), abort(3)] },
    goals: {
      'the rounds disagree': ({ rounds: [first, second] }) =>
        first?.proposed === ABORTED && second?.proposed === 50,
    },
    defects: {},
  },
  'a retry': {
    setup: { stages: [STAGE], writes: [intent(70)], rounds: [commit(70, 2)], earlyReads: true },
    goals: {
      'the retry wins and ends the stage': (state, event) =>
        hasCommitted(state, 70) && event.includes('releases'),
      'the retry finds the commit of the stage': happens('accepts 50 at ballot 2'),
    },
    defects: {
      'any commit stores the staged value': 'a dirty read',
      'any commit makes a stage readable': 'a dirty read',
    },
  },
  'a fallback': {
    setup: { stages: [STAGE], writes: [fallback(70)], rounds: [commitAtId(70)] },
    goals: {
      'the fallback commits before the drop arrives': (state, event) =>
        hasCommitted(state, 70) && event.includes('drops'),
    },
    defects: { 'a fallback needs no drop': 'two outcomes' },
  },
  'a second stage': {
    setup: { stages: [STAGE, RESENT], rounds: [abort(2)] },
    goals: {
      'it commits while the first is held': (state) =>
        hasCommitted(state, 60) && state.stages[0]?.heldBy !== NOBODY,
    },
    defects: {
      'a drop names no version': 'a stale read',
      'recovery does not compare versions': 'a commit after a drop',
    },
  },
  'an intent below a plain write': {
    setup: {
      stages: [STAGE],
      writes: [intent(40, RIVAL.transaction), plain(30)],
      rounds: [commitAtId(40, RIVAL.transaction)],
    },
    goals: { 'both transactions commit': (state) => commitsOn(state, 40) },
    defects: { 'a vote ignores an intent': 'a lost update' },
  },
  'a ballot lease': {
    setup: { stages: [STAGE], writes: [...leased(10, 70), plain(30)] },
    goals: {
      'the lease is used while a stage is held': ({ stages, writes }) =>
        stages[0]?.heldBy !== NOBODY && writes[1]?.phase === 'chosen',
    },
    defects: { 'a vote ignores a ballot lease': 'a lost update' },
  },
};

describe.each(Object.entries(SCENARIOS))(
  'staged commits with %s',
  (_, { setup, goals, defects }) => {
    test('are safe in every order of events, and reach their goals', async ({ annotate }) => {
      const { states, violation, unreached } = explore(setup, goals);
      expect(violation).toBeUndefined();
      expect(unreached).toEqual([]);
      await annotate(`${states} states`);
    });

    test.each(Object.entries(defects))(
      'with the planted defect "%s", lead to %s',
      (defect, expected) => {
        const { violation } = explore({ ...setup, defect: defect as Defect });
        expect(violation?.what, violation?.events.join('\n')).toBe(expected);
      },
    );
  },
);

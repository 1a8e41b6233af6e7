// Explores small setups of the model of staged commits (model.ts). Each scenario must be safe in
// every order of events, must reach its goals, and must become unsafe with each of its planted
// defects.
//
// The model has three replicas of one key. Its numbers are versions and ballots, of which only the
// order matters. A value is represented by the version that wrote it. A setup has three lists, and
// flags that allow further events. Each flag is explained at its first use.
//
// `stages` are the attempts to commit:
// - `STAGE` has version 50, and the first replica is its coordinator.
// - `RESENT` (version 60) is the same transaction, sent again through another coordinator.
// - `RIVAL` (version 60) is a second transaction. Its writes and rounds name `RIVAL.transaction`.
//
// `writes` compete for the key:
// - `plain(version)` is a plain write, and `cas(version)` a compare-and-set.
// - `intent(version)` is an attempt to commit with intents instead of a stage.
//
// `rounds` are Paxos rounds on the transaction's decision:
// - `abort(ballot)` is a recovery. It aborts, unless it finds a decision or a majority of stages.
// - `commit(version, ballot)` tries to commit the attempt with that version.
// - `commitAtId(version)` does so without a prepare, at ballot 1, which is the transaction id.
//
// To *drop* a stage is to discard it without a decision. To *pass* a stage is to ignore its lock.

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
  /**
   * The first violation that each defect causes. `two outcomes` means that two final decisions of
   * one transaction differ.
   */
  readonly defects: Partial<Record<Defect, Violation>>;
}

/** Matches the text that describes an event, such as a replica that `accepts 50 at ballot 2`. */
const happens =
  (text: string): Goal =>
  (_, event) =>
    event.includes(text);
// Sets of replicas are bit masks, with one bit per replica. A stage's `votes` are those that its
// coordinator has counted, and `heldBy` are the replicas that store it now.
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
    // With `crashes`, replicas may crash at any time. With `earlyReads`, a replica that learns of
    // the commit serves the staged value before it has stored the release.
    setup: { stages: [STAGE], rounds: [abort(2)], crashes: true, earlyReads: true },
    goals: {
      // The only round is still `preparing`, so it has not proposed a decision.
      'the votes alone commit, without a round': (state) =>
        isEverywhere(state, 50) && state.rounds[0]?.phase === 'preparing',
      'a commit by recovery': (state) => hasCommitted(state, 50) && lacksVote(state),
      'an aborted stage is released': (state, event) =>
        event.includes('releases') && !hasCommitted(state, 50),
      // The coordinator's release has ballot 1, and the replica has accepted recovery's ballot 2.
      'a release leaves a newer decision record in place': happens(
        'at ballot 1, having kept ballot 2',
      ),
      'a crash makes a replica forget that its stage has committed': happens('forgets the commit'),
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
    // With `copies`, repair may copy records between replicas.
    setup: { stages: [STAGE], writes: [plain(10)], rounds: [commitAtId(50)], copies: true },
    goals: {
      'a stage builds on the write': (state) => commitsOn(state, 10),
      'a replica gets the value without voting': (state) =>
        isEverywhere(state, 50) && lacksVote(state),
      // `supersedes` means that the replica's record is at least as new as version 10. The write is
      // then *shadowed*: it is acknowledged without being stored, and need not wait.
      'all replicas can acknowledge the write despite their stage': (state) =>
        state.replicas.every((one) => stageOn(state, one) && supersedes(state, one, 10)),
    },
    defects: {
      'a vote ignores a newer record': 'a lost update',
      'plain writes pass a stage': 'a lost update',
      'copies pass a stage': 'a lost update',
      // A majority would acknowledge the write, although no replica stores it or anything newer.
      'an undecided stage shadows older writes': 'a false acknowledgment',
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
      'the second stage builds on the first before its release': ({ stages: [first, second] }) =>
        first?.heldBy === ALL_REPLICAS && second?.base.value === 50,
    },
    defects: { 'two stages share a key': 'a lost update' },
  },
  'a read of the decision': {
    // `lookup(ballot)` is a round that only reads the decision. It must still commit a stage that
    // it finds on a majority.
    setup: { stages: [STAGE], rounds: [lookup(2), abort(3)] },
    goals: { 'the read commits': happens('accepts 50 at ballot 2') },
    defects: {
      'a read of the decision ignores stages': 'two outcomes',
      // A replica refuses a release if it has promised a higher ballot, and must then keep the
      // stage.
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
      'a proposal at ballot 1 needs no accepts': 'two outcomes',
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
    // With `diskLoss`, one replica loses its disk, and is rebuilt from the other two, its
    // *sources*.
    setup: { stages: [STAGE], rounds: [commitAtId(50)], diskLoss: true },
    goals: {
      // The second replica (slot 1) has voted and then lost its disk.
      'the coordinator proposes the commit with a vote that is lost': (state, event) =>
        event.includes('is proposed') &&
        state.stages[0]?.votes === FIRST_TWO_REPLICAS &&
        state.rebuild.slot === 1,
      'the rebuild brings the value': (state, event) =>
        event.includes('sends its records') && isEverywhere(state, 50) && lacksVote(state),
    },
    defects: {
      'a rebuild copies from a replica that holds a stage': 'a stale read',
      'a source votes for a stage sent before the rebuild': 'a stale read',
    },
  },
  'recovery and a lost disk': {
    setup: { stages: [STAGE], rounds: [abort(2)], diskLoss: true },
    goals: {
      // `toList` has the sources that the rebuild has not contacted yet.
      'recovery accepts the commit during the rebuild': ({ rebuild }, event) =>
        rebuild.toList !== NOBODY && event.includes('accepts 50'),
    },
    defects: { 'a round counts an answer from a lost disk': 'two outcomes' },
  },
  'a guarded round': {
    // A guarded round asks only the replica `near` for a promise. Another replica supplies the
    // second promise as it accepts, provided that it has no stage and no newer decision.
    setup: { stages: [STAGE], rounds: [guarded(abort(2), /* near */ 2), commitAtId(50)] },
    goals: {
      'a guarded accept succeeds while another replica has the stage': ({ stages }, event) =>
        stages[0]?.heldBy === FIRST_REPLICA && event.includes('guard and accepts abort'),
    },
    defects: {},
  },
  'a stage that a restart loses': {
    // With `lostWrite`, one replica's disk may lose its last write, the stage, after all have
    // voted.
    setup: { stages: [STAGE], rounds: [abort(2)], lostWrite: true },
    goals: {
      // One replica has lost the stage (`lostBy`), and the coordinator has not acknowledged it (it
      // is only `sent`). Recovery proposes the commit once all three have promised its ballot, 2.
      'the third promise commits': ({ stages, rounds, replicas }) =>
        stages[0]?.lostBy !== NOBODY &&
        stages[0]?.phase === 'sent' &&
        rounds[0]?.proposed === 50 &&
        replicas.every(({ decisionPromises }) => decisionPromises[0] === 2),
      // This is allowed only if neither replica that has promised has lost the stage.
      'recovery can propose without the third promise': happens('goes on without the last replica'),
    },
    defects: {
      'a round asks only a majority': 'two outcomes',
      'a round trusts a replica that has restarted': 'two outcomes',
    },
  },
  'a stage that a restart loses, and a guarded round': {
    setup: { stages: [STAGE], rounds: [guarded(abort(2), /* near */ 2)], lostWrite: true },
    goals: { 'a guarded accept succeeds': happens('guard and accepts abort') },
    defects: {
      'a round stays guarded after finding a stage': 'two outcomes',
      'a guarded accept ignores a stage': 'two outcomes',
    },
  },
  'a withdrawn vote': {
    // With `withdrawals`, the coordinator may take back the vote of its own replica, until it has
    // counted that vote or a round has seen it in a promise.
    setup: { stages: [STAGE], rounds: [abort(2)], withdrawals: true, crashes: true },
    goals: {
      // Only the coordinator's replica has ever stored the stage (`writtenBy`). The stage is still
      // `sent`, so the cause of the drop is the withdrawal, and not a refusal by the other two.
      'the coordinator drops its stage without the help of another replica': ({ stages }, event) =>
        event.includes('drops') &&
        stages[0]?.phase === 'sent' &&
        stages[0].writtenBy === FIRST_REPLICA,
      'the other two votes commit despite the withdrawal': (state) =>
        state.stages[0]?.ownVote === 'withdrawn' && hasCommitted(state, 50),
    },
    defects: {
      'the coordinator withdraws its vote after counting it': 'two outcomes',
      'the coordinator withdraws a vote that a round has seen': 'a stale read',
      'a withdrawn vote counts': 'two outcomes',
      'a withdrawn vote counts as a refusal': 'a commit after a drop',
    },
  },
  'a round of release 0.9.0': {
    // A `legacy` round asks only a majority, even if the third replica could have a stage too.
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
    // A fallback is an attempt with intents. It may start only once a majority has refused the
    // stage, which the coordinator then drops.
    setup: { stages: [STAGE], writes: [fallback(70)], rounds: [commitAtId(70)] },
    goals: {
      'the fallback commits before the drop arrives': (state, event) =>
        hasCommitted(state, 70) && event.includes('drops'),
    },
    defects: { 'a fallback starts while its stage can commit': 'two outcomes' },
  },
  'a second stage': {
    setup: { stages: [STAGE, RESENT], rounds: [abort(2)] },
    goals: {
      'the second stage commits while a replica still holds the first': (state) =>
        hasCommitted(state, 60) && state.stages[0]?.heldBy !== NOBODY,
    },
    defects: {
      'dropping one stage also drops the other': 'a stale read',
      'recovery counts two different stages as a majority': 'a commit after a drop',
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
    // Write 10 takes a ballot lease, which lets write 70 (`writes[1]`) skip its prepare.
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

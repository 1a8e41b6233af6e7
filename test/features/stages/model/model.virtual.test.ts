// Explores larger combinations of the scenarios of model.test.ts, which introduces each kind of
// participant and fault. `explore` tries every order of events in the model of staged commits
// (model.ts). No order may violate safety, and at least one must commit the stage.
//
// In a setup, `stages` try to commit, `writes` compete for the same key, and `rounds` are Paxos
// rounds on the decision. The flags allow faults and other events. Only the order of the numbers
// matters: 1 to 3 are ballots, and 10 to 90 are versions. `STAGE` has version 50. `RESENT` (the
// same transaction again) and `RIVAL` (a second transaction) have version 60.

import { expect, test } from 'vitest';
import { explore } from './model.js';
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
import { hasCommitted } from './rules.js';
import type { Setup } from './state.js';

/**
 * Unless it says otherwise, a setup has one stage, which its coordinator or recovery may decide.
 */
const DEFAULTS: Setup = { stages: [STAGE], rounds: [commitAtId(50), abort(2)] };

const SETUPS: Record<string, Partial<Setup>> = {
  'crashes, copies and early reads': {
    writes: [plain(10)],
    crashes: true,
    copies: true,
    earlyReads: true,
  },
  // Every order of the two writes and the stage.
  ...Object.fromEntries(
    (
      [
        [10, 20],
        [20, 10],
        [10, 80],
        [80, 10],
        [80, 90],
        [90, 80],
      ] as const
    ).map(([one, other]) => [
      `a plain write at ${one} and a compare-and-set at ${other}`,
      { writes: [plain(one), cas(other)], rounds: [abort(2)] },
    ]),
  ),
  'two recoveries': { rounds: [commitAtId(50), abort(2), abort(3)], copies: true },
  'a read of the decision before recovery': { rounds: [commitAtId(50), lookup(2), abort(3)] },
  'a read of the decision after recovery': { rounds: [commitAtId(50), abort(2), lookup(3)] },
  'a preempted coordinator': { rounds: [commitAtId(50), abort(2), commit(50, 3)] },
  'a guarded round after a read': {
    rounds: [commitAtId(50), lookup(2), guarded(abort(3), /* near */ 2)],
    crashes: true,
  },
  'two transactions and a plain write': {
    stages: [STAGE, RIVAL],
    writes: [plain(10)],
    rounds: [commitAtId(50), commitAtId(60, RIVAL.transaction)],
    earlyReads: true,
  },
  'two transactions and their recoveries': {
    stages: [STAGE, RIVAL],
    rounds: [abort(2), abort(2, RIVAL.transaction)],
  },
  'a retry below the stage': { writes: [intent(40)], rounds: [commitAtId(50), commit(40, 2)] },
  'a guarded retry and recovery': {
    writes: [intent(60)],
    rounds: [guarded(commit(60, 2), /* near */ 1), abort(3)],
  },
  'a fallback and a retry': {
    writes: [fallback(70), intent(90)],
    rounds: [commitAtId(70), commit(90, 2)],
  },
  'a fallback and a second stage': {
    stages: [STAGE, RESENT],
    writes: [fallback(70)],
    rounds: [commitAtId(50), commitAtId(60), commitAtId(70)],
  },
  'a second stage and recovery': {
    stages: [STAGE, RESENT],
    rounds: [commitAtId(50), commitAtId(60), abort(2)],
    earlyReads: true,
  },
  'a lease that ends below the stage': {
    writes: [...leased(10, 40), plain(30)],
    rounds: [commitAtId(50)],
  },
  'a lease that ends above the stage': {
    writes: [...leased(10, 70), plain(30)],
    rounds: [commitAtId(50)],
  },
  'rounds of this release and of 0.9.0': { rounds: [commitAtId(50), abort(2), legacy(abort(3))] },
  'a guarded round of release 0.9.0': {
    rounds: [legacy(guarded(abort(2), /* near */ 2)), abort(3)],
    withdrawals: true,
  },
  'a stage lost in a restart and a plain write': {
    writes: [plain(10)],
    lostWrite: true,
    copies: true,
  },
  'a stage lost in a restart and a compare-and-set': {
    writes: [cas(90)],
    lostWrite: true,
    earlyReads: true,
  },
  'a stage lost in a restart and a read of the decision': {
    rounds: [lookup(2), abort(3)],
    lostWrite: true,
  },
  'a stage lost in a restart and a retry': {
    writes: [intent(70)],
    rounds: [commit(70, 2)],
    lostWrite: true,
  },
  'a stage lost in a restart and a withdrawn vote': {
    lostWrite: true,
    withdrawals: true,
    crashes: true,
  },
  'a withdrawn vote and a plain write': { writes: [plain(10)], withdrawals: true, crashes: true },
  'a withdrawn vote and a compare-and-set': {
    writes: [cas(90)],
    withdrawals: true,
    earlyReads: true,
  },
  'a withdrawn vote and two recoveries': {
    rounds: [abort(2), legacy(abort(3))],
    withdrawals: true,
    crashes: true,
  },
  'a withdrawn vote and a rival': {
    stages: [STAGE, RIVAL],
    rounds: [commitAtId(50), commitAtId(60, RIVAL.transaction)],
    withdrawals: true,
  },
  'a lost disk and a withdrawn vote': { withdrawals: true, diskLoss: true },
  'a lost disk and a plain write': { writes: [plain(10)], diskLoss: true },
  'a lost disk and a compare-and-set': {
    writes: [cas(90)],
    rounds: [commitAtId(50)],
    diskLoss: true,
    earlyReads: true,
    crashes: true,
  },
  'a lost disk and two recoveries': { rounds: [abort(2), abort(3)], diskLoss: true },
  'a lost disk and a guarded round': {
    rounds: [commitAtId(50), guarded(abort(2), /* near */ 2)],
    diskLoss: true,
    copies: true,
  },
  'a lost disk and a second stage': { stages: [STAGE, RESENT], rounds: [abort(2)], diskLoss: true },
  'a lost disk and a retry': {
    writes: [intent(70)],
    rounds: [commitAtId(50), commit(70, 2)],
    diskLoss: true,
  },
  'a lost disk and a lease': {
    writes: [...leased(10, 70), plain(30)],
    rounds: [commitAtId(50)],
    diskLoss: true,
  },
};

test.for(Object.entries(SETUPS))(
  'staged commits with %s are safe in every order of events',
  async ([, setup], { annotate }) => {
    const { states, violation, unreached } = explore(
      { ...DEFAULTS, ...setup },
      { 'the stage commits': (state) => hasCommitted(state, STAGE.version) },
    );
    expect(violation).toBeUndefined();
    expect(unreached).toEqual([]);
    await annotate(`${states} states`);
  },
);

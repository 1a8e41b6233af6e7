// The product asserts the premises on which staged commits are correct
// (src/coordinator/transactions/README.md). These tests plant a defect for each assertion, and
// check that the assertion then fails. `around` replaces a method for one test, and passes the
// original as the first argument.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `setUpUpdate` stores `old` in the keys `a` and `b`. It returns an uncommitted transaction that
//   checks that `a` is `old`, and sets both keys to `new`.
// - `outcomeOf` asks for a transaction's outcome, with a round that forces a decision.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `sim.store` writes a record directly to the given replicas.

import { expect, test, vi } from 'vitest';
import { StageVotes } from '../../../src/coordinator/transactions/stages/stage-votes.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { ABORTED, encodeDecision, type Decision } from '../../../src/core/transactions/decision.js';
import { RecordGroup } from '../../../src/replica/commit/record-group.js';
import { StageGroup } from '../../../src/replica/stages/stage-group.js';
import { Stage, StagedKey } from '../../../src/replica/stages/stage.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { letDefectPassAssertions, takeFailedAssertions } from '../../support/assertions.js';
import { around } from '../transactions/interference.js';
import { outcomeOf, setUpUpdate } from './safeguards.js';
import { commit, holdBack, onNodes, type Transaction } from './scenes.js';

/** Long enough for the releases that follow a commit to be stored. */
const RELEASE_MS = 20;

/** Maps the message of an assertion to a function that plants the defect before the commit. */
const DEFECTS: Record<string, (sim: SimCluster, update: Transaction) => unknown> = {
  // A release applies its own call, which carries the decision, and one `StagedKey` per record.
  // This defect skips the decision.
  'a stage would be released without a decision': () =>
    around(RecordGroup, 'applyReleased', (apply, [call]) =>
      call.source === 'release' ? undefined : apply(call),
    ),
  async 'a replica would vote for a stage after a round on its decision'(sim, update) {
    // Replicas skip their check for an earlier round. The query then runs such a round.
    around(StageGroup, 'hasSeenNoRound', () => true);
    await outcomeOf(sim, 'n2', update);
  },
  'a stage would commit without the votes of a majority'(sim) {
    // Only n1 votes. When the wait for the other votes times out, the defect reports a majority.
    holdBack(sim, 'stage', 'n2 n3');
    around(StageVotes, 'collect', (collect) => collect().catch(() => 'majority' as const));
  },
  async 'a replica would vote for a stage despite an intent or a newer record'(sim) {
    // Replicas skip their check that each key is free and unchanged.
    around(StageGroup, 'mayLock', () => true);
    // n2 gets a record that is 100 ms newer than the transaction.
    vi.spyOn(sim, 'wallMs', 'get').mockReturnValueOnce(sim.wallMs + 100);
    await sim.store(['n2'], 'a', 'newer');
  },
  // This defect skips the records.
  'a committed stage would be released without its records': () =>
    around(RecordGroup, 'applyReleased', (apply, [call]) =>
      call instanceof StagedKey ? undefined : apply(call),
    ),
  'an uncommitted value would be stored': () =>
    // `reserveSpace` runs when a replica votes. The defect stores the records that early.
    around(StageGroup, 'reserveSpace', (reserve, [stage], group) => {
      for (const write of stage.writes) group['records'].applyReleased(write);
      return reserve(stage);
    }),
};

test.each(Object.entries(DEFECTS))(
  'with a planted defect, the assertion "%s" fails',
  (message, plant) =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      // Failed assertions are only recorded, for `takeFailedAssertions`.
      letDefectPassAssertions();
      await plant(sim, update);
      // Some defects keep the commit from finishing, so its timeout is short.
      await commit(sim, 'n1', update, { deadlineMs: sim.deadlineOn('n1', 100) });
      await sim.sleep(RELEASE_MS);
      expect(takeFailedAssertions()).toContain(message);
    }),
);

// A slow recovery can end after the release, when tombstone GC has already dropped the decision.
test.each<{ decision: Decision; failed: string[] }>([
  { decision: ABORTED, failed: ['a stage would be both committed and aborted'] },
  { decision: { kind: 'forgotten', horizon: ZERO_VERSION }, failed: [] },
])(
  'a committed stage that then learns the decision $decision.kind fails these assertions: $failed',
  ({ decision, failed }) =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      const stages: Stage[] = [];
      around(Stage, 'learn', (learn, [record], stage) => {
        stages.push(stage);
        learn(record);
      });
      await commit(sim, 'n1', update);
      await sim.sleep(RELEASE_MS);
      letDefectPassAssertions();
      const stage = stages[0] as Stage;
      stage.learn(encodeDecision(stage.key, decision, ZERO_VERSION, ZERO_VERSION));
      expect(takeFailedAssertions()).toEqual(failed);
      expect(stage.isCommitted).toBe(true);
    }),
);

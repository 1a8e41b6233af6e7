// Each premise of "Why stages are correct" has an assertion, which a planted defect must fail.

import { expect, test, vi } from 'vitest';
import { StageVotes } from '../../../src/coordinator/transactions/stages/stage-votes.js';
import { RecordGroup } from '../../../src/replica/commit/record-group.js';
import { StageGroup } from '../../../src/replica/stages/stage-group.js';
import { StagedKey } from '../../../src/replica/stages/stage.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { letDefectPassAssertions, takeFailedAssertions } from '../../support/assertions.js';
import { around } from '../transactions/interference.js';
import { outcomeOf, prepareUpdate } from './safeguards.js';
import { commit, holdBack, onNodes, type Transaction } from './scenes.js';

/** By the message that must be reported. Each is played before the commit. */
const DEFECTS: Record<string, (sim: SimCluster, update: Transaction) => unknown> = {
  'a stage would be released without a decision': () =>
    around(RecordGroup, 'applyReleased', (apply, [call]) =>
      call.source === 'release' ? undefined : apply(call),
    ),
  async 'a replica would vote for a stage after a round on its decision'(sim, update) {
    around(StageGroup, 'hasSeenNoRound', () => true);
    await outcomeOf(sim, 'n2', update);
  },
  'a stage would commit without the votes of a majority'(sim) {
    holdBack(sim, 'stage', 'n2 n3');
    around(StageVotes, 'collect', (collect) => collect().catch(() => 'majority' as const));
  },
  async 'a replica would vote for a stage despite an intent or a newer record'(sim) {
    around(StageGroup, 'mayLock', () => true);
    vi.spyOn(sim, 'wallMs', 'get').mockReturnValueOnce(sim.wallMs + 100);
    await sim.store(['n2'], 'a', 'newer');
  },
  'a committed stage would be released without its records': () =>
    around(RecordGroup, 'applyReleased', (apply, [call]) =>
      call instanceof StagedKey ? undefined : apply(call),
    ),
  'an uncommitted value would be stored': () =>
    around(StageGroup, 'reserveSpace', (reserve, [stage], group) => {
      for (const write of stage.writes) group['records'].applyReleased(write);
      return reserve(stage);
    }),
};

test.each(Object.entries(DEFECTS))('it is noticed if %s', (message, plant) =>
  onNodes('abc', async (sim) => {
    const update = await prepareUpdate(sim);
    letDefectPassAssertions();
    await plant(sim, update);
    await commit(sim, 'n1', update, { deadlineMs: sim.deadlineOn('n1', 100) });
    await sim.sleep(20);
    expect(takeFailedAssertions()).toContain(message);
  }),
);

// The decision of a staged commit is a tombstone, and replicas refuse records below their horizon.
// So tombstone GC must not pass a stage, and no replica may vote below its horizon.
//
// The tests run on the simulated nodes n1, n2 and n3. scenes.ts explains the helpers, and commit
// results such as `never`. `testSafeguard` runs a scene twice, the second time with a planted
// defect (safeguards.ts).

import { expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { horizonVersion } from '../../../src/core/records/horizon.js';
import { StageGroup } from '../../../src/replica/stages/stage-group.js';
import { refused } from '../../../src/replica/failure.js';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { type SimCluster, withSimCluster } from '../../sim/world/sim-cluster.js';
import { around } from '../transactions/interference.js';
import {
  ALL,
  KEYS,
  neighborOf,
  NEW,
  OLD,
  outcomeOf,
  setUpUpdate,
  readSettled,
  testSafeguard,
} from './safeguards.js';
import {
  commit,
  commitUnreleased,
  holdBack,
  pauseRecovery,
  read,
  stagedOn,
  transactionOf,
} from './scenes.js';

const QUICK_GC = { horizonEveryMs: 500, horizonLagMs: 2_000, antiEntropyMs: 500 };

/**
 * Makes waits for stages fail, as they do when a recovery fails. Anti-entropy then goes on despite
 * a stage, so that only the rule under test holds back tombstone GC.
 */
function giveUpOnStages(): void {
  around(StageTable, 'whenReleased', async () => refused('UNAVAILABLE', 'recovery has failed'));
}

function hasRecord(sim: SimCluster, key: Uint8Array): boolean {
  return ALL.some((id) => sim.machine(id).disk.holds(recordKey(key)) !== undefined);
}

/**
 * Deletes another key in the partition of `key`, so that tombstone GC has work there. Returns the
 * deleted key.
 */
async function leaveTombstone(sim: SimCluster, key: string): Promise<Uint8Array> {
  await sim.store(ALL, neighborOf(key), undefined);
  return Buffer.from(neighborOf(key));
}

testSafeguard(
  'a stage stores its values even if tombstone GC has since promised a higher horizon',
  {
    play: () =>
      withSimCluster(3, QUICK_GC, async (sim) => {
        const update = await setUpUpdate(sim);
        giveUpOnStages();
        const resume = await commitUnreleased(sim, update);
        expect(await outcomeOf(sim, 'n1', update)).toBe('applied');
        await sim.sleep(6_000);
        const { promised } = sim
          .node('n2')
          .replica.horizons.of(partitionOf(hashKey(update.firstKey, false)));
        expect(horizonVersion(promised).wallMs).toBeGreaterThan(update.id.wallMs);
        resume();
        await sim.sleep(1_000);
        return commit(sim, 'n1', transactionOf(sim, { a: 'later' }, { a: 'new', b: 'new' }));
      }),
    expected: 'applied',
    defect: 'a horizon passes a stage',
    plant: () => around(StageTable, 'hasAnyUpTo', () => false),
    resultWithDefect: 'none',
  },
);

testSafeguard('tombstone GC keeps the decision of a commit by a majority while its stages remain', {
  play: () =>
    withSimCluster(3, QUICK_GC, async (sim) => {
      const update = await setUpUpdate(sim);
      giveUpOnStages();
      const resume = pauseRecovery();
      holdBack(sim, 'stage', 'n3');
      const releases = holdBack(sim, 'release');
      expect(await commit(sim, 'n1', update)).toBe('applied');
      sim.machine('n1').crash(true);
      sim.machine('n1').start();
      await sim.sleep(8_000);
      expect(stagedOn(sim)).toBe('n1 n2');
      sim.machine('n1').crash(false);
      releases.stop();
      resume();
      return read(sim, 'n2', KEYS);
    }),
  expected: NEW,
  defect: 'a horizon passes a stage',
  plant: () => around(StageTable, 'hasAnyUpTo', () => false),
  resultWithDefect: OLD,
});

test.each(KEYS)('tombstone GC in the partition of the staged key %s waits for the release', (key) =>
  withSimCluster(3, QUICK_GC, async (sim) => {
    const update = await setUpUpdate(sim);
    giveUpOnStages();
    const resume = await commitUnreleased(sim, update);
    const tombstone = await leaveTombstone(sim, key);
    const unrelated = await leaveTombstone(sim, 'c');
    await sim.until(() => !hasRecord(sim, unrelated));
    await sim.sleep(2_000);
    expect(hasRecord(sim, tombstone)).toBe(true);
    resume();
    expect(await readSettled(sim)).toEqual(NEW);
    await sim.until(() => !hasRecord(sim, tombstone) && !hasRecord(sim, update.decisionKey));
  }),
);

testSafeguard('an aborted transaction cannot commit after tombstone GC has dropped its decision', {
  play: () =>
    withSimCluster(3, QUICK_GC, async (sim) => {
      const update = await setUpUpdate(sim);
      expect(await outcomeOf(sim, 'n2', update)).toBe('never');
      await sim.until(() => !hasRecord(sim, update.decisionKey));
      await commit(sim, 'n1', update);
      return readSettled(sim);
    }),
  expected: OLD,
  defect: 'a replica votes below its horizon',
  plant: () => around(StageGroup, 'hasSeenNoRound', () => true),
  resultWithDefect: NEW,
});

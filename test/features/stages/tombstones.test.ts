// The decision of a staged commit is stored as a tombstone, which tombstone GC drops once the
// horizon has passed it. Replicas also refuse records below their horizon. So a horizon must not
// pass a stage. And no replica may vote for a transaction whose id is below its horizon, because GC
// may have dropped a decision to abort it.
//
// A new horizon takes effect only once all replicas agree to it. On request, a replica records
// the horizon as *promised*. But it refuses to agree while it has a stage up to that horizon.
//
// - `withSimCluster(3)` simulates n1, n2 and n3 in virtual time.
// - `setUpUpdate` stores `old` in the keys `a` and `b`. It returns an uncommitted transaction that
//   checks that `a` is `old`, and sets both keys to `new`.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commit` and `outcomeOf` (a query that forces a decision) yield `applied`, `never` (aborted) or
//   `none` (an error, without effect).
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk. `readSettled` reads `a` and `b` once all nodes
//   serve and no stage is left. `sim.store` writes a record directly to the given replicas.
// - `testSafeguard` runs `play` twice, the second time with a planted defect.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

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
  neighborOf as otherKeyInPartitionOf,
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

/** Tombstone GC runs twice a second, and drops tombstones that are older than two seconds. */
const QUICK_GC = { horizonEveryMs: 500, horizonLagMs: 2_000, antiEntropyMs: 500 };

/**
 * Makes waits for stages fail, as they do when a recovery fails. Anti-entropy then goes on despite
 * a stage, so that only the rule under test holds back tombstone GC.
 */
function giveUpOnStages(): void {
  around(StageTable, 'whenReleased', async () => refused('UNAVAILABLE', 'recovery has failed'));
}

/** A planted defect: a replica agrees to a horizon as if it had no stage at or below it. */
function letHorizonsPassStages(): void {
  around(StageTable, 'hasAnyUpTo', () => false);
}

function hasRecord(sim: SimCluster, key: Uint8Array): boolean {
  return ALL.some((id) => sim.machine(id).disk.holds(recordKey(key)) !== undefined);
}

/**
 * Deletes another key in the partition of `key`, so that tombstone GC has work there. Returns the
 * deleted key.
 */
async function leaveTombstone(sim: SimCluster, key: string): Promise<Uint8Array> {
  await sim.store(ALL, otherKeyInPartitionOf(key), undefined);
  return Buffer.from(otherKeyInPartitionOf(key));
}

testSafeguard('a stage stores its values even if its replica has since promised a higher horizon', {
  play: () =>
    withSimCluster(3, QUICK_GC, async (sim) => {
      const update = await setUpUpdate(sim);
      giveUpOnStages();
      const resume = await commitUnreleased(sim, update);
      expect(await outcomeOf(sim, 'n1', update)).toBe('applied');
      // The query has stored the decision, a tombstone that GC wants to drop. After many runs of
      // GC, n2 has promised a horizon above the stage, but the stage keeps it from taking effect.
      await sim.sleep(6_000);
      const { promised } = sim
        .node('n2')
        .replica.horizons.of(partitionOf(hashKey(update.firstKey, /* keyGroups */ false)));
      expect(horizonVersion(promised).wallMs).toBeGreaterThan(update.id.wallMs);
      resume();
      // After the release, a second transaction checks that both new values are there.
      await sim.sleep(1_000);
      return commit(sim, 'n1', transactionOf(sim, { a: 'later' }, { a: 'new', b: 'new' }));
    }),
  expected: 'applied',
  defect: 'a horizon passes a stage',
  plant: letHorizonsPassStages,
  // The horizon takes effect, so the replicas refuse the stage's records, and the second
  // transaction fails.
  resultWithDefect: 'none',
});

testSafeguard('GC keeps the decision of a commit with two of three votes while stages remain', {
  play: () =>
    withSimCluster(3, QUICK_GC, async (sim) => {
      const update = await setUpUpdate(sim);
      giveUpOnStages();
      const resume = pauseRecovery();
      // n3 never votes. Without a unanimous vote, n1 must store the decision in order to commit.
      holdBack(sim, 'stage', 'n3');
      const releases = holdBack(sim, 'release');
      expect(await commit(sim, 'n1', update)).toBe('applied');
      // The restart makes n1 forget the decision in its memory, so that only the tombstone has it.
      sim.machine('n1').crash(/* powerLoss */ true);
      sim.machine('n1').start();
      // Ample time for GC to drop the decision, if it wrongly could.
      await sim.sleep(8_000);
      expect(stagedOn(sim)).toBe('n1 n2');
      // Without n1, recovery finds only one stage, and would abort if the decision were gone.
      sim.machine('n1').crash(/* powerLoss */ false);
      releases.stop();
      resume();
      return read(sim, 'n2', KEYS);
    }),
  expected: NEW,
  defect: 'a horizon passes a stage',
  plant: letHorizonsPassStages,
  resultWithDefect: OLD,
});

test.each(KEYS)('tombstone GC in the partition of the staged key %s waits for the release', (key) =>
  withSimCluster(3, QUICK_GC, async (sim) => {
    const update = await setUpUpdate(sim);
    giveUpOnStages();
    const resume = await commitUnreleased(sim, update);
    const tombstone = await leaveTombstone(sim, key);
    const unrelated = await leaveTombstone(sim, 'c');
    // GC works in the partition of `c`, which has no stage. Give it a few more runs after that.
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
      // The aborted transaction arrives late, when no replica remembers the abort.
      await commit(sim, 'n1', update);
      return readSettled(sim);
    }),
  expected: OLD,
  defect: 'a replica votes below its horizon',
  // `hasSeenNoRound` allows a vote only if the replica has no trace of the transaction, and the
  // transaction's id is above the horizon. GC has removed the traces, so only the horizon is left.
  plant: () => around(StageGroup, 'hasSeenNoRound', () => true),
  resultWithDefect: NEW,
});

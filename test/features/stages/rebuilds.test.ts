// A rebuild, and the repair of a damaged record, copy records from other replicas, their *sources*.
// Stages are never copied, so these tests check that no staged commit is lost or undone that way.
// `sim.wipe` restarts a node with an empty disk, which starts a rebuild. `sim.damage` corrupts one
// record on disk, which starts a repair.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `setUpUpdate` stores `old` in the keys `a` and `b`. It returns an uncommitted transaction that
//   checks that `a` is `old`, and sets both keys to `new`.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commit` and `outcomeOf` (a query that forces a decision) yield `applied`, `lost` (a check
//   failed) or `none` (an error, without effect).
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk. `readSettled` reads `a` and `b` once all nodes
//   serve and no stage is left. `sim.store` writes a record directly to the given replicas.
// - `isConnected` holds once all nodes serve, which is after any rebuild has ended.
// - `testSafeguard` runs `play` twice, the second time with a planted defect.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { expect, test } from 'vitest';
import { StageReleases } from '../../../src/coordinator/transactions/stages/stage-releases.js';
import { toLatin1 } from '../../../src/core/bytes.js';
import { MemberListStore } from '../../../src/replica/membership/member-list-store.js';
import { Guards } from '../../../src/replica/paxos/guards.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { ReadGate } from '../../../src/replica/reads/read-gate.js';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import type { ChangingCluster } from '../membership/changing-cluster.js';
import { around } from '../transactions/interference.js';
import {
  isConnected,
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
  onNodes,
  pauseRecovery,
  read,
  stagedOn,
  transactionOf,
  valueOn,
} from './scenes.js';

/** A rebuild or repair finishes within this time, unless it waits for a stage. */
const LONG_ENOUGH_TO_COPY_MS = 8_000;
/** Long enough for the calls in flight to arrive and be stored. */
const DELIVERY_MS = 15;

/** Short intervals of background repair, so that a damaged record is replaced within a test. */
const QUICK_REPAIR = { antiEntropyMs: 1_000 };

/** A planted defect: a source lets others copy from it before it has released its stages. */
function skipWaitForStages(): void {
  around(StageTable, 'whenReleased', async () => undefined);
}

/**
 * Commits so that n1 has the records, n2 has only the stage, and n3 has nothing. Pauses recovery,
 * and returns the function that resumes it.
 */
async function commitWithoutN3(sim: ChangingCluster): Promise<() => void> {
  const resume = pauseRecovery();
  const held = [
    holdBack(sim, 'stage', 'n3'),
    holdBack(sim, 'accept', 'n3'),
    holdBack(sim, 'release', 'n2 n3'),
  ];
  // The coordinator would otherwise send the committed records to n3, which has not voted.
  around(StageReleases, 'sendRecords', () => {});
  expect(await commit(sim, 'n1', await setUpUpdate(sim))).toBe('applied');
  await sim.sleep(DELIVERY_MS);
  expect(stagedOn(sim)).toBe('n2');
  for (const calls of held) calls.stop();
  return resume;
}

function isRepaired(sim: ChangingCluster, id: string): boolean {
  return sim.machine(id).disk.flippedKeys().length === 0;
}

/**
 * Waits until all nodes serve, and reads from n1 and n3 alone. n3 has missed the commit, so the
 * result shows whether n1 got the commit back.
 */
async function readWithoutN2(sim: ChangingCluster): Promise<unknown> {
  await sim.until(() => isConnected(sim));
  sim.machine('n2').crash(/* powerLoss */ false);
  return read(sim, 'n3', KEYS);
}

testSafeguard('a rebuild gets a commit that is left only in the stage of a source', {
  play: () =>
    onNodes('abc', async (sim) => {
      const resume = await commitWithoutN3(sim);
      sim.wipe('n1');
      await sim.sleep(LONG_ENOUGH_TO_COPY_MS);
      resume();
      return readWithoutN2(sim);
    }),
  expected: NEW,
  defect: 'a source does not wait for its stages',
  plant: skipWaitForStages,
  resultWithDefect: OLD,
});

test.each([
  { zones: 'abc', staged: 'n1 n2 n3', wiped: ['n1'] },
  { zones: 'abcde', staged: 'n1 n2 n3 n4 n5', wiped: ['n1', 'n2'] },
])(
  'with nodes in the zones $zones, the sources decide a stage while $wiped are rebuilt',
  ({ zones, staged, wiped }) =>
    onNodes(zones, async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), staged);
      for (const id of wiped) sim.wipe(id);
      // The rebuilds begin while the stages are still undecided.
      await sim.sleep(1_000);
      resume();
      await sim.until(() => isConnected(sim));
      for (const id of wiped) expect(KEYS.map((key) => valueOn(sim, id, key))).toEqual(NEW);
    }),
);

testSafeguard('a delayed stage does not form a majority with a vote that was lost with its disk', {
  play: () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      // Advance the clock past the transaction's id.
      await sim.sleep(2);
      const resume = pauseRecovery();
      const [toN1, toN3] = [holdBack(sim, 'stage', 'n1'), holdBack(sim, 'stage', 'n3')];
      // The commit's timeout must outlast the rebuild of n2.
      const result = commit(sim, 'n1', update, { deadlineMs: sim.deadlineOn('n1', 20_000) });
      await sim.sleep(DELIVERY_MS);
      expect(stagedOn(sim)).toBe('n2');
      sim.wipe('n2');
      await sim.until(() => isConnected(sim));
      // n2 has forgotten its stage, so n2 and n3 can store a write that makes the check fail. The
      // delayed stages must not complete a majority with the lost vote of n2.
      await sim.store(['n2', 'n3'], 'a', 'other');
      await Promise.all([toN1.deliver(), toN3.deliver()]);
      resume();
      return [await result, await readSettled(sim)];
    }),
  expected: ['lost', ['other', 'old']],
  defect: 'sources still vote for stages that were sent before the rebuild',
  // A source calls `expire` when a rebuild begins, to refuse all stages that are still in transit.
  plant: () => around(Guards, 'expire', () => {}),
  resultWithDefect: ['applied', ['other', 'new']],
});

testSafeguard('a stage in a restored old folder neither overwrites later values nor blocks reads', {
  play: () =>
    onNodes('abc', async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim));
      const machine = sim.machine('n2');
      const folder = machine.disk.backup();
      resume();
      await readSettled(sim);
      expect(await commit(sim, 'n1', transactionOf(sim, { a: 'later', b: undefined }))).toBe(
        'applied',
      );
      // Let the saved folder, which has the stage, become several seconds out of date.
      await sim.sleep(3_000);
      machine.crash(/* powerLoss */ true);
      machine.disk.restore(folder);
      expect(stagedOn(sim)).toBe('n2');
      // n2 learns that it has lost writes, and is rebuilt. With recovery paused, only the rebuild
      // can remove the stage, which would otherwise block the reads.
      pauseRecovery();
      machine.start();
      await sim.until(() => isConnected(sim));
      sim.machine('n1').crash(/* powerLoss */ false);
      return read(sim, 'n2', KEYS);
    }),
  expected: ['later', undefined],
  defect: 'a rebuild keeps the stage',
  // A node that has lost writes calls `discardLostStages` to delete the stages in its folder.
  plant: () => around(MemberListStore, 'discardLostStages', async () => {}),
  resultWithDefect: ['TIMED_OUT', 'TIMED_OUT'],
});

testSafeguard('the repair of a record gets a commit that is left only in the stage of a source', {
  play: () =>
    onNodes(
      'abc',
      async (sim) => {
        const resume = await commitWithoutN3(sim);
        sim.damage('n1', 'a');
        await sim.sleep(LONG_ENOUGH_TO_COPY_MS);
        resume();
        await sim.until(() => isRepaired(sim, 'n1'));
        return readWithoutN2(sim);
      },
      QUICK_REPAIR,
    ),
  expected: NEW,
  defect: 'a source neither waits for its stages nor consults them in a read',
  plant() {
    skipWaitForStages();
    // `beforeRead` makes a read wait for the key's stage, which would also protect the repair.
    around(ReadGate, 'beforeRead', () => undefined);
  },
  resultWithDefect: ['old', 'new'],
});

testSafeguard('two replicas with the same damaged record repair it from their committed stage', {
  play: () =>
    onNodes(
      'abc',
      async (sim) => {
        const resume = await commitUnreleased(sim, await setUpUpdate(sim));
        sim.damage('n2', 'a');
        sim.damage('n3', 'a');
        await sim.until(() =>
          ['n2', 'n3'].every((id) => sim.node(id).replica.corruptKeys.length > 0),
        );
        resume();
        await sim.sleep(LONG_ENOUGH_TO_COPY_MS);
        // A second transaction checks both new values. It needs a majority with intact records.
        return commit(sim, 'n1', transactionOf(sim, { a: 'later' }, { a: 'new', b: 'new' }));
      },
      QUICK_REPAIR,
    ),
  expected: 'applied',
  defect: 'a repair ignores the local stage',
  // A repair looks up the key's stage with `findSynced`. This reports that there is none.
  plant: () => around(StageTable, 'findSynced', () => undefined),
  resultWithDefect: 'none',
});

test('a damaged record is not replaced from a stage that aborts', () =>
  onNodes(
    'abc',
    async (sim) => {
      const resume = pauseRecovery();
      holdBack(sim, 'stage', 'n1 n3');
      void commit(sim, 'n1', await setUpUpdate(sim));
      await sim.until(() => stagedOn(sim) === 'n2');
      sim.damage('n2', 'a');
      // The repair has ample time, but must wait while the stage is undecided.
      await sim.sleep(7_000);
      expect(isRepaired(sim, 'n2')).toBe(false);
      // Only n2 has voted, so recovery aborts the transaction.
      resume();
      await sim.until(() => isRepaired(sim, 'n2'));
      expect(await readSettled(sim)).toEqual(OLD);
    },
    QUICK_REPAIR,
  ));

test('a stage is released although an earlier repair has left its key in doubt', () =>
  onNodes(
    'abc',
    async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), 'n2');
      const key = Buffer.from('a');
      const ballot = encodeVersion({ ...ZERO_VERSION, wallMs: sim.wallMs });
      // Leave `a` as an earlier repair would: with a promised ballot, and marked as in doubt.
      await sim.node('n2').replica.promiseTransfer.install([{ key, ballot, isInDoubt: true }]);
      sim.damage('n2', 'a');
      await sim.until(() => sim.node('n2').replica.corruptKeys.length > 0);
      resume();
      expect(await readSettled(sim)).toEqual(NEW);
    },
    QUICK_REPAIR,
  ));

test('a repair does not store a newer record while a stage locks the key', () =>
  onNodes(
    'abc',
    async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), 'n2');
      const later = await sim.store(['n1'], 'a', 'later');
      sim.damage('n2', 'a');
      const { replica } = sim.node('n2');
      await sim.until(() => replica.corruptKeys.length > 0);
      const key = Buffer.from('a');
      // Undefined means that the repair has done nothing. If it stored the later record, n2 would
      // acknowledge that write, and still serve reads from the stage.
      expect(
        await replica.sweeper.repair(key, hashKey(key, /* keyGroups */ false), later),
      ).toBeUndefined();
      resume();
      expect(await readSettled(sim)).toEqual(['later', 'new']);
    },
    QUICK_REPAIR,
  ));

test('a repair from a stage that has since been released does not replace a later record', () =>
  onNodes(
    'abc',
    async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), 'n2');
      const { replica } = sim.node('n2');
      const key = Buffer.from('a');
      const staged = replica.stages.findSynced({
        key,
        keyHash: hashKey(key, /* keyGroups */ false),
      });
      expect(staged).toBeDefined();
      resume();
      expect(await readSettled(sim)).toEqual(NEW);
      await sim.store(['n1', 'n2'], 'a', 'later');
      sim.damage('n2', 'a');
      await sim.until(() => replica.corruptKeys.length > 0);
      // A repair that still holds the old stage's record does nothing, and returns undefined.
      expect(
        await replica.sweeper.repair(
          key,
          hashKey(key, /* keyGroups */ false),
          staged?.record,
          staged,
        ),
      ).toBeUndefined();
      // The background repair then copies the later record from n1.
      await sim.until(() => replica.corruptKeys.length === 0);
      expect(await readSettled(sim)).toEqual(['later', 'new']);
    },
    QUICK_REPAIR,
  ));

test("a stage is released although the replica's record of the decision is damaged", () =>
  onNodes(
    'abc',
    async (sim) => {
      const update = await setUpUpdate(sim);
      const resume = await commitUnreleased(sim, update);
      // The query's round stores the decision on the replicas, so that there is one to damage.
      await outcomeOf(sim, 'n1', update);
      await sim.sleep(DELIVERY_MS);
      sim.damage('n2', toLatin1(update.decisionKey));
      await sim.until(() => sim.node('n2').replica.corruptKeys.length > 0);
      resume();
      expect(await readSettled(sim)).toEqual(NEW);
    },
    QUICK_REPAIR,
  ));

test('if the repairs of two decisions wait for each other, --accept-loss loses no commit', () =>
  onNodes(
    'abc',
    async (sim) => {
      // Two transactions in one partition stay staged on all nodes. n2 has a damaged decision of
      // the first, and n3 of the second. The repair on n2 waits for n3 to release a stage, which
      // needs the damaged decision of n3, and vice versa.
      const resumes = [];
      for (const [id, update] of Object.entries({
        n2: await setUpUpdate(sim),
        n3: transactionOf(sim, { [otherKeyInPartitionOf('a')]: '' }),
      })) {
        resumes.push(await commitUnreleased(sim, update));
        // The query's round stores the decision.
        await outcomeOf(sim, 'n1', update);
        await sim.sleep(DELIVERY_MS);
        sim.damage(id, toLatin1(update.decisionKey));
        await sim.until(() => sim.node(id).replica.corruptKeys.length > 0);
      }
      for (const resume of resumes) resume();
      // Let the repairs block each other. Then, as `--accept-loss` does, make n2 replace its
      // damaged record by the newest one that it can read now.
      await sim.sleep(1_000);
      await sim
        .node('n2')
        .maintenance.recordRepair.acceptLoss(
          /* onGivenUp */ () => {},
          new AbortController().signal,
        );
      expect(await readSettled(sim)).toEqual(NEW);
    },
    QUICK_REPAIR,
  ));

test('two wiped nodes copy from the only survivor although it has a stage, and then ask for --trust-folder', () =>
  onNodes('abc', async (sim) => {
    // Only n3 has `b`, so `b` shows whether a wiped node has copied from n3.
    await sim.store(['n3'], 'b', 'old');
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new' }));
    for (const id of ['n1', 'n2']) sim.wipe(id);
    resume();
    // Ample time for the copy. A majority has lost its data, so the wiped nodes do not serve until
    // the operator accepts the possible loss with --trust-folder.
    await sim.sleep(10_000);
    expect(valueOn(sim, 'n2', 'b')).toBe('old');
    expect(sim.node('n2').replica.servingState.reason).toContain('--trust-folder');
  }));

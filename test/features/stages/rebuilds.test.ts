// A rebuild, and the repair of a damaged record, copy records from other replicas, their *sources*.
// Stages are never copied, so these tests check that no staged commit is lost or undone that way.
//
// `onNodes` simulates the nodes n1, n2, ..., one for each zone letter, in virtual time. scenes.ts
// explains the helpers, and commit results such as `never`. `testSafeguard` runs a scene twice, the
// second time with a planted defect (safeguards.ts).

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
  onNodes,
  pauseRecovery,
  read,
  stagedOn,
  transactionOf,
  valueOn,
} from './scenes.js';

/** Short intervals of background repair, so that a damaged record is replaced within a test. */
const REPAIRING = { antiEntropyMs: 1_000 };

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
  const lost = [
    holdBack(sim, 'stage', 'n3'),
    holdBack(sim, 'accept', 'n3'),
    holdBack(sim, 'release', 'n2 n3'),
  ];
  around(StageReleases, 'sendRecords', () => {});
  expect(await commit(sim, 'n1', await setUpUpdate(sim))).toBe('applied');
  await sim.sleep(15);
  expect(stagedOn(sim)).toBe('n2');
  for (const calls of lost) calls.stop();
  return resume;
}

function isRepaired(sim: ChangingCluster, id: string): boolean {
  return sim.machine(id).disk.flippedKeys().length === 0;
}

/** Reads from n1 and n3 alone, which shows whether n1 got the commit back. */
async function readWithoutN2(sim: ChangingCluster): Promise<unknown> {
  await sim.until(() => isConnected(sim));
  sim.machine('n2').crash(false);
  return read(sim, 'n3', KEYS);
}

testSafeguard('a rebuild gets a commit that is left only in the stage of a source', {
  play: () =>
    onNodes('abc', async (sim) => {
      const resume = await commitWithoutN3(sim);
      sim.wipe('n1');
      await sim.sleep(8_000);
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
      await sim.sleep(2);
      const resume = pauseRecovery();
      const [toN1, toN3] = [holdBack(sim, 'stage', 'n1'), holdBack(sim, 'stage', 'n3')];
      const result = commit(sim, 'n1', update, { deadlineMs: sim.deadlineOn('n1', 20_000) });
      await sim.sleep(15);
      expect(stagedOn(sim)).toBe('n2');
      sim.wipe('n2');
      await sim.until(() => isConnected(sim));
      await sim.store(['n2', 'n3'], 'a', 'other');
      await Promise.all([toN1.deliver(), toN3.deliver()]);
      resume();
      return [await result, await readSettled(sim)];
    }),
  expected: ['lost', ['other', 'old']],
  defect: 'a rebuild does not expire the stages in transit',
  plant: () => around(Guards, 'expire', () => {}),
  resultWithDefect: ['applied', ['other', 'new']],
});

testSafeguard('a stage in a restored old folder does not overwrite later values', {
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
      await sim.sleep(3_000);
      machine.crash(true);
      machine.disk.restore(folder);
      expect(stagedOn(sim)).toBe('n2');
      pauseRecovery();
      machine.start();
      await sim.until(() => isConnected(sim));
      sim.machine('n1').crash(false);
      return read(sim, 'n2', KEYS);
    }),
  expected: ['later', undefined],
  defect: 'a rebuild keeps the stage',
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
        await sim.sleep(8_000);
        resume();
        await sim.until(() => isRepaired(sim, 'n1'));
        return readWithoutN2(sim);
      },
      REPAIRING,
    ),
  expected: NEW,
  defect: 'a source does not wait for its stages',
  plant() {
    skipWaitForStages();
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
        await sim.sleep(8_000);
        return commit(sim, 'n1', transactionOf(sim, { a: 'later' }, { a: 'new', b: 'new' }));
      },
      REPAIRING,
    ),
  expected: 'applied',
  defect: 'a repair ignores the local stage',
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
      await sim.sleep(7_000);
      expect(isRepaired(sim, 'n2')).toBe(false);
      resume();
      await sim.until(() => isRepaired(sim, 'n2'));
      expect(await readSettled(sim)).toEqual(OLD);
    },
    REPAIRING,
  ));

test('a stage is released although an earlier repair has left its key in doubt', () =>
  onNodes(
    'abc',
    async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), 'n2');
      const key = Buffer.from('a');
      const ballot = encodeVersion({ ...ZERO_VERSION, wallMs: sim.wallMs });
      await sim.node('n2').replica.promiseTransfer.install([{ key, ballot, isInDoubt: true }]);
      sim.damage('n2', 'a');
      await sim.until(() => sim.node('n2').replica.corruptKeys.length > 0);
      resume();
      expect(await readSettled(sim)).toEqual(NEW);
    },
    REPAIRING,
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
      // Otherwise n2 would acknowledge the later write, and still serve reads from the stage.
      expect(await replica.sweeper.repair(key, hashKey(key, false), later)).toBeUndefined();
      resume();
      expect(await readSettled(sim)).toEqual(['later', 'new']);
    },
    REPAIRING,
  ));

test('a repair from a stage that has since been released does not replace a later record', () =>
  onNodes(
    'abc',
    async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim), 'n2');
      const { replica } = sim.node('n2');
      const key = Buffer.from('a');
      const staged = replica.stages.findSynced({ key, keyHash: hashKey(key, false) });
      expect(staged).toBeDefined();
      resume();
      expect(await readSettled(sim)).toEqual(NEW);
      await sim.store(['n1', 'n2'], 'a', 'later');
      sim.damage('n2', 'a');
      await sim.until(() => replica.corruptKeys.length > 0);
      expect(
        await replica.sweeper.repair(key, hashKey(key, false), staged?.record, staged),
      ).toBeUndefined();
      await sim.until(() => replica.corruptKeys.length === 0);
      expect(await readSettled(sim)).toEqual(['later', 'new']);
    },
    REPAIRING,
  ));

test("a stage is released although the replica's record of the decision is damaged", () =>
  onNodes(
    'abc',
    async (sim) => {
      const update = await setUpUpdate(sim);
      const resume = await commitUnreleased(sim, update);
      await outcomeOf(sim, 'n1', update);
      await sim.sleep(15);
      sim.damage('n2', toLatin1(update.decisionKey));
      await sim.until(() => sim.node('n2').replica.corruptKeys.length > 0);
      resume();
      expect(await readSettled(sim)).toEqual(NEW);
    },
    REPAIRING,
  ));

test('if the repairs of two decisions wait for each other, --accept-loss loses no commit', () =>
  onNodes(
    'abc',
    async (sim) => {
      // n2 and n3 each get a damaged decision. Each repair waits for the other node's stage.
      const resumes = [];
      for (const [id, update] of Object.entries({
        n2: await setUpUpdate(sim),
        n3: transactionOf(sim, { [neighborOf('a')]: '' }),
      })) {
        resumes.push(await commitUnreleased(sim, update));
        await outcomeOf(sim, 'n1', update);
        await sim.sleep(15);
        sim.damage(id, toLatin1(update.decisionKey));
        await sim.until(() => sim.node(id).replica.corruptKeys.length > 0);
      }
      for (const resume of resumes) resume();
      await sim.sleep(1_000);
      await sim
        .node('n2')
        .maintenance.recordRepair.acceptLoss(() => {}, new AbortController().signal);
      expect(await readSettled(sim)).toEqual(NEW);
    },
    REPAIRING,
  ));

test('two wiped nodes copy from the only survivor although it has a stage, and then ask for --trust-folder', () =>
  onNodes('abc', async (sim) => {
    await sim.store(['n3'], 'b', 'old');
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new' }));
    for (const id of ['n1', 'n2']) sim.wipe(id);
    resume();
    await sim.sleep(10_000);
    expect(valueOn(sim, 'n2', 'b')).toBe('old');
    expect(sim.node('n2').replica.servingState.reason).toContain('--trust-folder');
  }));

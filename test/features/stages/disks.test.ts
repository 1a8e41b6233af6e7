// Staged commits on disks that fail a sync, fill up, or damage a stored stage.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `setUpUpdate` stores `old` in the keys `a` and `b`. It returns an uncommitted transaction that
//   checks that `a` is `old`, and sets both keys to `new`.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commit` and `outcomeOf` (a query that forces a decision) yield `applied`, `lost` (a check
//   failed), `never` (aborted), `none` (an error, without effect) or `unknown` (an error, perhaps
//   with effect).
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk. `readSettled` reads `a` and `b` once all nodes
//   serve and no stage is left.
// - `testSafeguard` runs `play` twice, the second time with a planted defect.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { StoreError, type StoreSpace } from '../../../src/io/ports/store.js';
import { RecordGroup } from '../../../src/replica/commit/record-group.js';
import { refused } from '../../../src/replica/failure.js';
import { rangeContains } from '../../../src/replica/folder/block-remains.js';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import { ALL_STAGES } from '../../../src/replica/store/layout.js';
import { ReopeningStore } from '../../../src/replica/store/reopening-store.js';
import { termsOf } from '../../sim/defects/wrap.js';
import { SimDisk } from '../../sim/world/disk.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { around } from '../transactions/interference.js';
import {
  ALL,
  KEYS,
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
  read,
  stagedOn,
  transactionOf,
  valueOn,
  type HeldCalls,
} from './scenes.js';

/** Long enough for replicas to reopen their stores, and to recover their stages. */
const RECOVERY_MS = 1_000;

/**
 * On each of these nodes, fails the sync of the next batch that adds or removes a stage. With
 * `isOnDisk`, the batch is stored nevertheless. Returns the disks that have not failed yet.
 */
function failSync(
  sim: SimCluster,
  ids: readonly string[],
  isOnDisk: boolean,
): ReadonlySet<SimDisk> {
  const disks = new Set(ids.map((id) => sim.machine(id).disk));
  around(SimDisk, 'commit', async (write, given, disk) => {
    const [changes] = given;
    const fails =
      changes.some(([key]) => rangeContains(ALL_STAGES, Buffer.from(key, 'latin1'))) &&
      disks.delete(disk);
    if (!fails || isOnDisk) await write(...given);
    if (fails) throw new StoreError('failed', 'the sync failed');
  });
  return disks;
}

describe.each([
  { fate: 'reaches the disk', isOnDisk: true },
  { fate: 'is lost', isOnDisk: false },
])('if the batch of a failed sync $fate,', ({ isOnDisk }) => {
  test('a transaction commits if the sync of one stage fails', () =>
    onNodes('abc', async (sim) => {
      const notYetFailed = failSync(sim, ['n2'], isOnDisk);
      expect(await commit(sim, 'n1', await setUpUpdate(sim))).toBe('applied');
      await sim.sleep(RECOVERY_MS);
      expect([notYetFailed.size, await readSettled(sim)]).toEqual([0, NEW]);
    }));

  test('a commit whose stages all fail to sync has an unknown outcome, and follows what the disks hold', () =>
    onNodes('abc', async (sim) => {
      const update = await setUpUpdate(sim);
      failSync(sim, ALL, isOnDisk);
      expect(await commit(sim, 'n1', update)).toBe('unknown');
      await sim.sleep(RECOVERY_MS);
      expect([await readSettled(sim), await outcomeOf(sim, 'n1', update)]).toEqual(
        isOnDisk ? [NEW, 'applied'] : [OLD, 'never'],
      );
    }));

  test('a stage is released although the sync of its release and of a new promise for its key fails', () =>
    onNodes('abc', async (sim) => {
      const releases = holdBack(sim, 'release', 'n3');
      expect(await commit(sim, 'n1', await setUpUpdate(sim))).toBe('applied');
      await sim.until(() => stagedOn(sim) === 'n3');
      // Let the calls in flight finish, so that the next batch is the release.
      await sim.sleep(10);
      const notYetFailed = failSync(sim, ['n3'], isOnDisk);
      // The release and a prepare for `a` reach n3 together, and so share the batch that fails.
      const key = Buffer.from('a');
      const ballot = encodeVersion({ ...ZERO_VERSION, wallMs: sim.wallMs });
      const { call } = releases.calls[0] as HeldCalls['calls'][number];
      const prepare = {
        key,
        keyHash: hashKey(key, /* keyGroups */ false),
        ballot,
        // Optional fields: no earlier ballot was refused, and the sender has no cached record.
        above: NO_BYTES,
        known: NO_BYTES,
      };
      void releases.deliver();
      // The prepare borrows its other fields, such as the deadline, from the release.
      sim
        .node('n3')
        .replica.prepare({ ...termsOf(call), ...prepare, onPrepared() {} }, /* slot */ 0);
      await sim.sleep(RECOVERY_MS);
      expect([notYetFailed.size, stagedOn(sim), await readSettled(sim)]).toEqual([0, '', NEW]);
    }));

  test('a commit survives, and no read sees the old values, if the syncs of all releases fail', () =>
    onNodes('abc', async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim));
      const notYetFailed = failSync(sim, ALL, isOnDisk);
      resume();
      // Keep reading while the releases fail and are repeated. A read may fail meanwhile.
      for (let i = 0; i < 30; i++) {
        expect(await read(sim, 'n2', KEYS)).not.toContain('old');
        await sim.sleep(5);
      }
      expect([notYetFailed.size, await readSettled(sim)]).toEqual([0, NEW]);
    }));
});

testSafeguard('a stage that reaches the disk in a failed sync locks its keys', {
  play: () =>
    onNodes('abc', async (sim) => {
      failSync(sim, ALL, /* isOnDisk */ true);
      await commit(sim, 'n1', await setUpUpdate(sim));
      await sim.sleep(RECOVERY_MS);
      // The stages are on disk, so the first transaction commits, and the rival's check must fail.
      // The restart reveals any stage that the replicas have overlooked.
      const rival = await commit(sim, 'n2', transactionOf(sim, { a: 'rival' }, { a: 'old' }));
      for (const id of ALL) sim.machine(id).crash(/* powerLoss */ false);
      for (const id of ALL) sim.machine(id).start();
      return [rival, await readSettled(sim)];
    }),
  expected: ['lost', NEW],
  defect: 'stages are not reloaded after a failed sync',
  plant() {
    // `reset` loads the stages from disk. Only its first call, at the node's start, still works.
    const started = new Set<StageTable>();
    around(StageTable, 'reset', (reset, given, stages) => {
      if (!started.has(stages)) reset(...given);
      started.add(stages);
    });
  },
  resultWithDefect: ['applied', ['rival', 'new']],
});

/** From now on, all stores count as full, and admit nothing but deletes. */
function fillDisks(): void {
  const space: StoreSpace = {
    isFull: true,
    reservedBytes: 0,
    admit: (_, kind) => kind === 'delete',
  };
  const spy = vi.spyOn(ReopeningStore.prototype, 'space', 'get').mockReturnValue(space);
  onTestFinished(() => spy.mockRestore());
}

testSafeguard('keys can be deleted from disks that fill up between the vote and the release', {
  play: () =>
    onNodes('abc', async (sim) => {
      const resume = await commitUnreleased(sim, await setUpUpdate(sim));
      fillDisks();
      resume();
      await sim.sleep(RECOVERY_MS);
      // A second transaction checks both new values, and deletes `a`.
      return commit(sim, 'n1', transactionOf(sim, { a: undefined }, { a: 'new', b: 'new' }));
    }),
  expected: 'applied',
  defect: 'a release needs free disk space',
  // A release normally uses the space that its vote has reserved. This one asks for space again,
  // and is refused, so the stage keeps its keys locked.
  plant: () =>
    around(RecordGroup, 'applyReleased', (apply, [write], group) =>
      group['rules'].space?.admit(write.record.length, 'repair') === false
        ? refused('STORE_FAILED', 'the disk is full')
        : apply(write),
    ),
  resultWithDefect: 'none',
});

test('a replica whose disk is full does not vote', () =>
  onNodes('abc', async (sim) => {
    const stages = holdBack(sim, 'stage');
    const result = commit(sim, 'n1', await setUpUpdate(sim));
    await sim.until(() => stages.calls.length === 3);
    fillDisks();
    expect(await stages.deliver()).toMatchObject(ALL.map(() => ({ kind: 'refused' })));
    expect([await result, await readSettled(sim)]).toEqual(['none', OLD]);
  }));

test('a replica whose disk refuses all writes keeps its stage until the disk recovers', () =>
  onNodes('abc', async (sim) => {
    const resume = await commitUnreleased(sim, await setUpUpdate(sim));
    sim.machine('n2').disk.full = true;
    resume();
    // Ample time for recovery, which succeeds on n1 and n3 only.
    await sim.sleep(2_000);
    expect([stagedOn(sim), await read(sim, 'n2', KEYS)]).toEqual(['n2', NEW]);
    sim.machine('n2').disk.full = false;
    expect(await readSettled(sim)).toEqual(NEW);
  }));

function damageStage(sim: SimCluster, id: string): void {
  expect(sim.machine(id).disk.flipBit((key) => rangeContains(ALL_STAGES, key))).toBeDefined();
}

/** Restarts these nodes with a damaged stage, and asks for the outcome of its transaction. */
async function restartDamaged(sim: SimCluster, ...ids: string[]): Promise<string | undefined> {
  const update = await setUpUpdate(sim);
  const resume = await commitUnreleased(sim, update);
  for (const id of ids) {
    sim.machine(id).crash(/* powerLoss */ true);
    damageStage(sim, id);
    sim.machine(id).start();
  }
  // Let the nodes start and find the damage.
  await sim.sleep(3_000);
  const outcome = await outcomeOf(sim, 'n1', update);
  resume();
  return outcome;
}

test('if one replica restarts with a damaged stage, the others commit, and that replica is rebuilt', () =>
  onNodes('abc', async (sim) => {
    expect([await restartDamaged(sim, 'n2'), await read(sim, 'n3', KEYS)]).toEqual([
      'applied',
      NEW,
    ]);
    await sim.until(() => sim.serves('n2'));
    expect(KEYS.map((key) => valueOn(sim, 'n2', key))).toEqual(NEW);
  }));

testSafeguard(
  'an acknowledged commit is not reported as aborted if two replicas restart with a damaged stage',
  {
    play: () => onNodes('abc', (sim) => restartDamaged(sim, 'n2', 'n3')),
    // The query fails, because no majority can answer it.
    expected: 'none',
    defect: 'a replica ignores a damaged stage',
    // The read of all stages gets an empty range instead.
    plant: () =>
      around(SimDisk, 'snapshot', (walk, [range, ...rest]) =>
        walk(range === ALL_STAGES ? { ...range, lt: range.gte } : range, ...rest),
      ),
    resultWithDefect: 'never',
  },
);

test('a running replica releases a stage from memory if the copy on disk is damaged', () =>
  onNodes('abc', async (sim) => {
    const resume = await commitUnreleased(sim, await setUpUpdate(sim));
    damageStage(sim, 'n2');
    resume();
    expect(await readSettled(sim)).toEqual(NEW);
  }));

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
  prepareUpdate,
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

/** Fails the next batch on each of these nodes that adds or removes a stage. Returns who is left. */
function failSync(
  sim: SimCluster,
  ids: readonly string[],
  isOnDisk: boolean,
): ReadonlySet<SimDisk> {
  const disks = new Set(ids.map((id) => sim.machine(id).disk));
  around(SimDisk, 'commit', async (write, given, disk) => {
    const fails =
      given[0].some(([key]) => rangeContains(ALL_STAGES, Buffer.from(key, 'latin1'))) &&
      disks.delete(disk);
    if (!fails || isOnDisk) await write(...given);
    if (fails) throw new StoreError('failed', 'the sync failed');
  });
  return disks;
}

describe.each([true, false])('a failed sync (on disk: %s)', (isOnDisk) => {
  test('of one stage leaves the commit to the others', () =>
    onNodes('abc', async (sim) => {
      const spared = failSync(sim, ['n2'], isOnDisk);
      expect(await commit(sim, 'n1', await prepareUpdate(sim))).toBe('applied');
      await sim.sleep(1_000);
      expect([spared.size, await readSettled(sim)]).toEqual([0, NEW]);
    }));

  test('of all stages has an unknown outcome, which the disks decide', () =>
    onNodes('abc', async (sim) => {
      const update = await prepareUpdate(sim);
      failSync(sim, ALL, isOnDisk);
      expect(await commit(sim, 'n1', update)).toBe('unknown');
      await sim.sleep(1_000);
      expect([await readSettled(sim), await outcomeOf(sim, 'n1', update)]).toEqual(
        isOnDisk ? [NEW, 'applied'] : [OLD, 'never'],
      );
    }));

  test('of a release and a promise for its key does not keep the stage', () =>
    onNodes('abc', async (sim) => {
      const releases = holdBack(sim, 'release', 'n3');
      expect(await commit(sim, 'n1', await prepareUpdate(sim))).toBe('applied');
      await sim.until(() => stagedOn(sim) === 'n3');
      await sim.sleep(10);
      const spared = failSync(sim, ['n3'], isOnDisk);
      const key = Buffer.from('a');
      const ballot = encodeVersion({ ...ZERO_VERSION, wallMs: sim.wallMs });
      const { call } = releases.calls[0] as HeldCalls['calls'][number];
      const prepare = {
        key,
        keyHash: hashKey(key, false),
        ballot,
        above: NO_BYTES,
        known: NO_BYTES,
      };
      void releases.deliver();
      sim.node('n3').replica.prepare({ ...termsOf(call), ...prepare, onPrepared() {} }, 0);
      await sim.sleep(1_000);
      expect([spared.size, stagedOn(sim), await readSettled(sim)]).toEqual([0, '', NEW]);
    }));

  test('of all releases loses nothing, and no read sees the old values', () =>
    onNodes('abc', async (sim) => {
      const resume = await commitUnreleased(sim, await prepareUpdate(sim));
      const spared = failSync(sim, ALL, isOnDisk);
      resume();
      for (let i = 0; i < 30; i++) {
        expect(await read(sim, 'n2', KEYS)).not.toContain('old');
        await sim.sleep(5);
      }
      expect([spared.size, await readSettled(sim)]).toEqual([0, NEW]);
    }));
});

testSafeguard('a stage that reaches the disk in a failed sync locks its keys', {
  play: () =>
    onNodes('abc', async (sim) => {
      failSync(sim, ALL, true);
      await commit(sim, 'n1', await prepareUpdate(sim));
      await sim.sleep(1_000);
      const rival = await commit(sim, 'n2', transactionOf(sim, { a: 'rival' }, { a: 'old' }));
      for (const id of ALL) sim.machine(id).crash(false);
      for (const id of ALL) sim.machine(id).start();
      return [rival, await readSettled(sim)];
    }),
  expected: ['lost', NEW],
  defect: 'stages are loaded only at a start',
  plant() {
    const started = new Set<StageTable>();
    around(StageTable, 'reset', (reset, given, stages) => {
      if (!started.has(stages)) reset(...given);
      started.add(stages);
    });
  },
  harm: ['applied', ['rival', 'new']],
});

/** From now on, all stores have only their reserve left, and admit nothing but deletes. */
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
      const resume = await commitUnreleased(sim, await prepareUpdate(sim));
      fillDisks();
      resume();
      await sim.sleep(1_000);
      return commit(sim, 'n1', transactionOf(sim, { a: undefined }, { a: 'new', b: 'new' }));
    }),
  expected: 'applied',
  defect: 'a release needs space',
  plant: () =>
    around(RecordGroup, 'applyReleased', (apply, [write], group) =>
      group['rules'].space?.admit(write.record.length, 'repair') === false
        ? refused('STORE_FAILED', 'the disk is full')
        : apply(write),
    ),
  harm: 'none',
});

test('a full disk does not vote', () =>
  onNodes('abc', async (sim) => {
    const stages = holdBack(sim, 'stage');
    const result = commit(sim, 'n1', await prepareUpdate(sim));
    await sim.until(() => stages.calls.length === 3);
    fillDisks();
    expect(await stages.deliver()).toMatchObject(ALL.map(() => ({ kind: 'refused' })));
    expect([await result, await readSettled(sim)]).toEqual(['none', OLD]);
  }));

test('a disk that takes no write at all keeps its stage until it does', () =>
  onNodes('abc', async (sim) => {
    const resume = await commitUnreleased(sim, await prepareUpdate(sim));
    sim.machine('n2').disk.full = true;
    resume();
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
  const update = await prepareUpdate(sim);
  const resume = await commitUnreleased(sim, update);
  for (const id of ids) {
    sim.machine(id).crash(true);
    damageStage(sim, id);
    sim.machine(id).start();
  }
  await sim.sleep(3_000);
  const outcome = await outcomeOf(sim, 'n1', update);
  resume();
  return outcome;
}

test('a replica with a damaged stage leaves the commit to the others, and is rebuilt', () =>
  onNodes('abc', async (sim) => {
    expect([await restartDamaged(sim, 'n2'), await read(sim, 'n3', KEYS)]).toEqual([
      'applied',
      NEW,
    ]);
    await sim.until(() => sim.serves('n2'));
    expect(KEYS.map((key) => valueOn(sim, 'n2', key))).toEqual(NEW);
  }));

testSafeguard('two replicas with a damaged stage do not deny their votes', {
  play: () => onNodes('abc', (sim) => restartDamaged(sim, 'n2', 'n3')),
  expected: 'none',
  defect: 'they skip the stage',
  plant: () =>
    around(SimDisk, 'snapshot', (walk, [range, ...rest]) =>
      walk(range === ALL_STAGES ? { ...range, lt: range.gte } : range, ...rest),
    ),
  harm: 'never',
});

test('a stage that is damaged on disk is released from memory', () =>
  onNodes('abc', async (sim) => {
    const resume = await commitUnreleased(sim, await prepareUpdate(sim));
    damageStage(sim, 'n2');
    resume();
    expect(await readSettled(sim)).toEqual(NEW);
  }));

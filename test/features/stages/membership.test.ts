// An acknowledged commit that exists only as stages must survive membership changes, rescues and
// downgrades. Each of `CASES` is run twice, the second time with a planted defect, which must make
// the commit lost or unavailable.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { describe, expect, test, vi } from 'vitest';
import { StageRecovery } from '../../../src/coordinator/transactions/stages/stage-recovery.js';
import { StagedCommits } from '../../../src/coordinator/transactions/stages/staged-commits.js';
import { routeOf } from '../../../src/coordinator/peers/routes.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { applyChange, type MemberChange } from '../../../src/core/members/member-change.js';
import { computeReplicas, idsOf, type Roster } from '../../../src/core/members/member-list.js';
import { hashKey, type KeyHash } from '../../../src/core/cluster/key-groups.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { ListBallots } from '../../../src/maintenance/members/list-ballots.js';
import { Reconfiguration } from '../../../src/maintenance/members/reconfiguration.js';
import { LocalReplica } from '../../../src/replica/local-replica.js';
import { MemberListStore } from '../../../src/replica/membership/member-list-store.js';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import { SimNode } from '../../sim/world/node.js';
import { WITHOUT_STAGES } from '../../sim/world/upgrades.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import {
  adding,
  removing,
  type ChangingCluster,
  type Setting,
} from '../membership/changing-cluster.js';
import { around, Gate, refusals } from '../transactions/interference.js';
import { neighborOf as otherKeyInPartitionOf } from './safeguards.js';
import {
  commit,
  commitUnreleased,
  holdBack,
  onNodes,
  read,
  stagedOn,
  transactionOf,
} from './scenes.js';

/** Long enough for the other nodes to notice that a node has stopped or started. */
const NOTICE_MS = 1_000;
/** Long enough for the calls in flight to arrive and be stored. */
const DELIVERY_MS = 15;

const NEW = { a: 'new', b: 'new' };
/** Enough for any change or rebuild of these scenes. */
const SETTLE_MS = 8_000;

const partitionOfKey = (key: string): number =>
  partitionOf(hashKey(Buffer.from(key), /* keyGroups */ false));

/** Returns a key whose replicas are `ids`, and that is not in the partition of the key `unlike`. */
function findKey(roster: Roster, ids: string, unlike = ''): string {
  const replicas = computeReplicas(roster);
  for (let i = 0; ; i++) {
    const partition = partitionOfKey(`k${i}`);
    const hasReplicas =
      idsOf(replicas[partition] ?? [])
        .sort()
        .join(' ') === ids;
    if (hasReplicas && partition !== partitionOfKey(unlike)) return `k${i}`;
  }
}

/** Reads a key as soon as the read succeeds. Returns `unavailable` if it keeps failing. */
async function readEventually(sim: ChangingCluster, key = 'b'): Promise<string | undefined> {
  const endMs = sim.wallMs + SETTLE_MS;
  while (sim.wallMs < endMs) {
    await sim.sleep(200);
    const [value] = await read(sim, 'n1', [key]);
    if (value === undefined || value === 'new') return value;
  }
  return 'unavailable';
}

/** Commits through n1, which chooses between stages and intents. Any releases are lost. */
async function commitWithoutRelease(sim: ChangingCluster): Promise<void> {
  const releases = holdBack(sim, 'release');
  expect(await commit(sim, 'n1', transactionOf(sim, NEW))).toBe('applied');
  await sim.sleep(DELIVERY_MS);
  releases.stop();
}

/** Restarts all nodes with a version of the software that knows these features. */
async function installVersion(sim: ChangingCluster, knows: readonly string[]): Promise<void> {
  for (const machine of sim.world.nodes) {
    machine.crash(/* powerLoss */ false);
    machine.knows = knows;
    machine.start();
  }
  // Let the nodes connect.
  await sim.sleep(2_000);
}

/** A planted defect: replicas vote even during a membership change or an upgrade. */
function stageAlways(): void {
  vi.spyOn(LocalReplica.prototype, 'mayStage', 'get').mockReturnValue(true);
}

/**
 * Crashes the nodes in `lost`, and starts a rescue without them. n1 restarts first, so that it
 * forgets the decisions that it has made as a coordinator.
 */
async function rescue(sim: ChangingCluster, ...lost: string[]): Promise<unknown> {
  sim.machine('n1').crash(/* powerLoss */ true);
  sim.machine('n1').start();
  await sim.sleep(NOTICE_MS);
  for (const id of lost) sim.machine(id).crash(/* powerLoss */ true);
  await sim.sleep(NOTICE_MS);
  return sim.begin({ kind: 'rescue', lost, absent: [] });
}

/**
 * Changes the members while n3, which has stages, is down. Then restarts n3, and reads `key`, whose
 * record only n1 has stored. Returns undefined if n2 and n3 report the key as absent while n1 is
 * down.
 */
async function returnAfterChange(
  sim: ChangingCluster,
  change: MemberChange,
  key: string,
  stopRefusingWrites: () => void,
): Promise<string | undefined> {
  sim.machine('n3').crash(/* powerLoss */ true);
  await sim.sleep(NOTICE_MS);
  await sim.change(change);
  expect(stagedOn(sim)).toBe('n3');

  // While n1 is down, the read may fail, but n2 and n3 must not report the key as absent.
  sim.machine('n1').crash(/* powerLoss */ false);
  stopRefusingWrites();
  sim.machine('n3').start();
  await sim.until(() => stagedOn(sim) === '' && sim.node('n3').replica.connected);
  await sim.sleep(NOTICE_MS);
  const [value] = await read(sim, 'n2', [key]);
  sim.machine('n1').start();
  await sim.until(() => sim.node('n3').replica.memberList.hasAllPartitions);
  return value && readEventually(sim, key);
}

/** The part that two cases share: n1 is the only replica of the key that survives. */
const LONE_SURVIVOR = {
  defect: 'recovery insists on a majority',
  // After a rescue, `chooseDeciders` narrows the route to the survivors. This keeps all replicas.
  plant: () => around(StageRecovery, 'chooseDeciders', async (_, [, route]) => route),
  resultWithDefect: 'unavailable',
  async scene(sim: ChangingCluster) {
    const key = findKey(sim.list, 'n1 n2 n3');
    const resume = await commitUnreleased(sim, transactionOf(sim, { [key]: 'new' }));
    await rescue(sim, 'n2', 'n3');
    resume();
    return readEventually(sim, key);
  },
};

interface Case {
  /** Completes "in the case of". */
  readonly name: string;
  readonly zones: string;
  readonly setting?: Setting;
  /** Runs before the nodes start. */
  setUp?(): unknown;
  /** Returns what a QUORUM read finds of an acknowledged commit. */
  scene(sim: ChangingCluster): Promise<string | undefined>;
  readonly defect: string;
  plant(): unknown;
  /** What `scene` returns with the planted defect. Undefined means that the commit is lost. */
  readonly resultWithDefect: string | undefined;
}

const CASES: readonly Case[] = [
  {
    name: 'a membership change that begins before its release',
    zones: 'abc',
    async scene(sim) {
      const resume = await commitUnreleased(sim, transactionOf(sim, NEW));
      await sim.begin(removing('n3'));
      // The change has time to switch to the new members, but must wait for the stages.
      await sim.sleep(2_000);
      resume();
      await sim.until(() => sim.list.next === undefined);
      return readEventually(sim);
    },
    defect: 'a node with stages is ready for the switch',
    // An empty `waitReason` means that the node is ready.
    plant: () =>
      around(Reconfiguration, 'report', (report) =>
        report().waitReason.includes('staged') ? { ...report(), waitReason: '' } : report(),
      ),
    resultWithDefect: 'unavailable',
  },
  {
    name: 'a commit that begins after all nodes have reported being ready to switch to new members',
    zones: 'abc',
    async scene(sim) {
      // Pause the proposal of the switched member list, the only list that has the field `before`.
      const gate = new Gate();
      around(ListBallots, 'propose', async (propose, given) => {
        if (given[1]?.before !== undefined) await gate.pass();
        return propose(...given);
      });
      await sim.begin(removing('n3'));
      await sim.until(() => gate.isReached);
      await commitWithoutRelease(sim);
      gate.open();
      return readEventually(sim);
    },
    defect: 'replicas vote during a change',
    // The commit must use intents. With the defect, its stages are still open at the switch.
    plant: stageAlways,
    resultWithDefect: 'unavailable',
  },
  {
    name: 'the return of a voter that was declared dead, and has lost one partition of its stage',
    zones: 'aaa',
    setting: { spares: 1 },
    async scene(sim) {
      // n4 joins while n3 is declared dead (`absent`). The key `moving` passes from n3 to n4, and
      // the key `staying` keeps its replicas. n3 must discard its whole stage, so it has to get the
      // record of `staying` back from the others.
      const change = { ...adding('n4', 'a'), absent: ['n3'] };
      const roster = applyChange(sim.list, change, /* version */ 0);
      const [moving, staying] = [findKey(roster, 'n1 n2 n4'), findKey(roster, 'n1 n2 n3')];
      // n2 neither votes nor accepts the record of `staying`.
      const { writes } = refusals();
      writes.add(`n2 ${staying}`);
      holdBack(sim, 'stage', 'n2');
      const transaction = transactionOf(sim, { [moving]: 'new', [staying]: 'new' });
      expect(await commit(sim, 'n1', transaction)).toBe('applied');
      return returnAfterChange(sim, change, staying, () => writes.clear());
    },
    defect: 'the voter keeps the other partitions of its stage',
    // `partitions` are those of the discarded stages, which n3 must copy again. This lists none.
    plant: () =>
      around(MemberListStore, 'findLostStages', (find, given) => ({
        ...find(...given),
        partitions: new Set<number>(),
      })),
    resultWithDefect: undefined,
  },
  {
    name: 'the return of a voter that was declared dead, and has two stages that share a partition',
    zones: 'aaa',
    setting: { spares: 1 },
    async scene(sim) {
      // As above, but the loss spreads over two stages. n3 discards the first because of `moving`,
      // and so loses the partition of `shared`. That discards the second stage, which has
      // `staying`.
      const change = { ...adding('n4', 'a'), absent: ['n3'] };
      const roster = applyChange(sim.list, change, /* version */ 0);
      const [moving, shared] = [findKey(roster, 'n1 n2 n4'), findKey(roster, 'n1 n2 n3')];
      const staying = findKey(roster, 'n1 n2 n3', shared);
      const { writes } = refusals();
      writes.add(`n2 ${staying}`);
      holdBack(sim, 'stage', 'n2');
      const releases = holdBack(sim, 'release', 'n3');
      const transactions = [
        transactionOf(sim, { [moving]: 'new', [shared]: 'new' }),
        transactionOf(sim, { [otherKeyInPartitionOf(shared)]: 'new', [staying]: 'new' }),
      ];
      const results = await Promise.all(transactions.map((one) => commit(sim, 'n1', one)));
      expect(results).toEqual(['applied', 'applied']);
      releases.stop();
      return returnAfterChange(sim, change, staying, () => writes.clear());
    },
    defect: 'the voter keeps the other partitions of the second stage',
    // n3 discards both stages, but copies only the partitions of the first again.
    plant: () =>
      around(MemberListStore, 'findLostStages', (find, given) => {
        const lostStages = find(...given);
        return { ...lostStages, partitions: new Set([...lostStages.stages][0]?.partitions) };
      }),
    resultWithDefect: undefined,
  },
  { name: 'a rescue with one survivor among three nodes', zones: 'abc', ...LONE_SURVIVOR },
  {
    name: 'a rescue with one survivor among its three replicas, on five nodes',
    zones: 'aaaaa',
    setting: { replication: 3 },
    ...LONE_SURVIVOR,
  },
  {
    name: 'a rescue in which the other survivor is being rebuilt',
    zones: 'abcde',
    async scene(sim) {
      // A node takes part in a rescue before it has its data only if the member list has changed at
      // least once. Any change will do.
      await sim.change({ kind: 'zone', id: 'n5', zone: 'f', absent: [] });
      const resume = await commitUnreleased(sim, transactionOf(sim, NEW), 'n1 n2 n3 n4 n5');
      sim.wipe('n2');
      await sim.until(() => sim.machine('n2').node?.replica.connected === true);
      await rescue(sim, 'n3', 'n4', 'n5');
      expect(sim.serves('n2')).toBe(false);
      resume();
      return readEventually(sim);
    },
    defect: 'recovery waits for the survivor that is being rebuilt',
    // `findSurvivors` must leave out n2, which has no data yet. All survivors have to agree.
    plant: () => around(Reconfiguration, 'findSurvivors', async () => ['n1', 'n2']),
    resultWithDefect: 'unavailable',
  },
  {
    name: 'the loss of one of two disks',
    zones: 'ab',
    async scene(sim) {
      await commitWithoutRelease(sim);
      sim.wipe('n1');
      return readEventually(sim);
    },
    defect: 'stages are used with an even number of replicas',
    // Always finds a route for stages. Any key hash will do, because both nodes hold all keys.
    plant: () =>
      around(StagedCommits, 'chooseRoute', (_, __, self) =>
        routeOf(self['context'].routes(), 0 as KeyHash),
      ),
    resultWithDefect: 'unavailable',
  },
  {
    name: 'a downgrade before finalize',
    zones: 'abc',
    setUp: () =>
      around(SimNode, 'start', (start, _, machine) => {
        // A node's first start, before it has any links, is with a version that lacks stages.
        if (machine.links === undefined) machine.knows = WITHOUT_STAGES;
        start();
      }),
    async scene(sim) {
      await installVersion(sim, KNOWN_FEATURES);
      await commitWithoutRelease(sim);
      // The earlier version does not load stages from disk.
      around(StageTable, 'reset', () => {});
      await installVersion(sim, WITHOUT_STAGES);
      return readEventually(sim);
    },
    defect: 'replicas vote as soon as they are upgraded',
    // Until finalize, commits must use intents, which the earlier version can read.
    plant: stageAlways,
    resultWithDefect: undefined,
  },
];

describe.each(CASES.map((one) => [one.name, one] as const))('in the case of %s,', (_, one) => {
  test('an acknowledged commit survives, and no member keeps a stage', async () => {
    one.setUp?.();
    await onNodes(
      one.zones,
      async (sim) => {
        expect(await one.scene(sim)).toBe('new');
        await sim.untilChangeEnds();
        for (const { id } of sim.list.members) expect(stagedOn(sim)).not.toContain(id);
      },
      one.setting,
    );
  });

  test(`the commit is ${one.resultWithDefect ?? 'lost'} with the planted defect "${one.defect}"`, async () => {
    letDefectPassAssertions();
    one.setUp?.();
    one.plant();
    expect(await onNodes(one.zones, (sim) => one.scene(sim), one.setting)).toBe(
      one.resultWithDefect,
    );
  });
});

test('if a survivor loses its disk during a rescue, --trust-folder completes the rescue, and the commit stays atomic', () =>
  onNodes('abcde', async (sim) => {
    const resume = await commitUnreleased(sim, transactionOf(sim, NEW), 'n1 n2 n3 n4 n5');
    await rescue(sim, 'n3', 'n4', 'n5');
    sim.wipe('n2');
    resume();
    const n2 = sim.machine('n2');
    await sim.until(() => n2.node?.replica.servingState.reason.includes('--trust-folder') === true);
    n2.crash(/* powerLoss */ false);
    // Restart n2 with --trust-folder.
    n2.seeded = { trustFolder: true };
    n2.start();
    await sim.untilChangeEnds();
    // The operator has accepted the loss of a majority's votes, but not half a commit.
    expect([
      ['new', 'new'],
      [undefined, undefined],
    ]).toContainEqual(await read(sim, 'n1', ['a', 'b']));
  }));

// What an operator sees during and after rescues and removals, in a simulated cluster. `sim.begin`
// starts a change, and `sim.change` also waits for its end. `sim.has` tells whether a node's disk
// has the key `key`, and `sim.wipe` restarts a node with an empty disk.
import { expect, test } from 'vitest';
import { EVERY_PARTITION } from '../../../src/core/members/member-list.js';
import { findMembershipProblem } from '../../../src/node/status.js';
import {
  adding,
  KEY,
  withChangingCluster,
  removing,
  replacing,
  type ChangingCluster,
} from './changing-cluster.js';

const FIVE = { zones: ['a', 'a', 'a', 'a', 'a'] };
const RESCUE = { kind: 'rescue', lost: ['n3', 'n4', 'n5'], absent: [] } as const;

/** Cuts the power of the nodes, and gives the others time to notice. */
async function crash(sim: ChangingCluster, ids: readonly string[]): Promise<void> {
  for (const id of ids) sim.machine(id).crash(/* powerLoss */ true);
  await sim.sleep(3_000);
}

/** Starts the nodes, and gives them ample time to find out whether they are still members. */
async function start(sim: ChangingCluster, ids: readonly string[]): Promise<void> {
  for (const id of ids) sim.machine(id).start();
  await sim.sleep(35_000);
}

test('nodes that a rescue has given up stay out, also if they restart among themselves', () =>
  withChangingCluster(FIVE, async (sim) => {
    await (await sim.connect()).put('key', 'value', { consistency: 'ALL' });
    const holders = RESCUE.lost.filter((id) => sim.has(id));
    await crash(sim, RESCUE.lost);
    await sim.change(RESCUE);
    await start(sim, RESCUE.lost);
    await crash(sim, ['n1', 'n2', ...RESCUE.lost]);
    await start(sim, RESCUE.lost);
    for (const id of RESCUE.lost) {
      expect(findMembershipProblem(sim.node(id))).toEqual({
        state: 'removed',
        reason: expect.stringMatching(/rescue.*empty its folder/),
      });
      expect(await sim.write(id, /* list version */ 1)).toMatchObject({ kind: 'refused' });
    }
    expect(RESCUE.lost.filter((id) => sim.has(id))).toEqual(holders);
  }));

test('a node that a rescue has given up can be added again, but only with an empty folder', () =>
  withChangingCluster(FIVE, async (sim) => {
    await crash(sim, RESCUE.lost);
    await sim.change(RESCUE);
    await start(sim, ['n3']);
    await expect(sim.begin(adding('n3'))).rejects.toThrow('from before the rescue');
    sim.wipe('n3');
    await sim.sleep(5_000);
    await sim.change(adding('n3'));
    expect(findMembershipProblem(sim.node('n3'))).toBeUndefined();
  }));

test('a removed node stays out when it restarts alone', () =>
  withChangingCluster({}, async (sim) => {
    await sim.change(removing('n3'));
    await sim.sleep(3_000);
    await crash(sim, ['n1', 'n2', 'n3']);
    await start(sim, ['n3']);
    expect(findMembershipProblem(sim.node('n3'))?.reason).toContain('Stop it');
    expect(await sim.write('n3', /* list version */ 1)).toMatchObject({ kind: 'refused' });
  }));

test('a rescue names the partitions of which no copy is left', () =>
  withChangingCluster(FIVE, async (sim) => {
    await crash(sim, RESCUE.lost);
    const { layout } = sim.world.members;
    // The partitions whose replicas are all among the lost nodes n3 to n5.
    const gone = EVERY_PARTITION.filter((at) => layout.replicasOf(at).every(({ id }) => id > 'n2'));
    expect(gone).not.toEqual([]);
    expect((await sim.begin(RESCUE)).withoutCopy).toEqual(gone);
  }));

test('a replacement or a rescue that is over can be repeated, and changes nothing', () =>
  withChangingCluster({}, async (sim) => {
    const rescue = { kind: 'rescue', lost: ['n2', 'n4'], absent: [] } as const;
    await crash(sim, ['n3']);
    await sim.change(replacing('n3', 'n4', /* dead */ 'n3'));
    // An empty description means that no change has started.
    expect((await sim.begin(replacing('n3', 'n4', /* dead */ 'n3'))).change).toBe('');
    await expect(sim.begin(replacing('n9', 'n2'))).rejects.toThrow('not one of the members');
    await crash(sim, rescue.lost);
    await sim.change(rescue);
    expect(await sim.begin(rescue)).toMatchObject({ change: '', endangered: [] });
  }));

test('a node that answers cannot be declared dead or absent', () =>
  withChangingCluster({}, async (sim) => {
    const request = (...absent: string[]) =>
      sim
        .node('n1')
        .members.request(replacing('n3', 'n4', /* dead */ ...absent), sim.deadlineOn('n1'));
    for (const id of ['n1', 'n2', 'n3'])
      await expect(request(id)).rejects.toThrow(`${id} is not down`);
    expect(sim.list.version).toBe(1);
    await crash(sim, ['n3']);
    expect((await request('n3')).change).toContain('n3 leaves');
  }));

test('explain tells a replica that is being rebuilt from one that is down', () =>
  withChangingCluster({}, async (sim) => {
    await crash(sim, ['n2']);
    sim.wipe('n3');
    await sim.sleep(10_000);
    const copies = await sim.node('n1').coordinator.explain(KEY, sim.deadlineOn('n1'));
    const of = (id: string) => JSON.stringify(copies.find(({ node }) => node === id));
    expect(of('n3')).toContain('being rebuilt');
    expect(of('n2')).toContain('not connected');
  }));

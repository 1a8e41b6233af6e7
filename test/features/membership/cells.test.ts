// Membership changes and failures in a simulated cluster with cells. In `removing` and
// `removingCell`, the ids after the first are nodes that the operator declares dead.
//
// `sim.begin` starts a change, and `sim.change` also waits for its end. `addingCells` takes nodes
// as `ID/ZONE`, `removingCell` removes the whole cell of a node, and `replicating` sets the
// replication factor. `sim.wipe` restarts a node with an empty disk.

import { expect, test } from 'vitest';
import { hasWholeCells } from '../../../src/core/cluster/cells.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import {
  addingCells,
  removing,
  removingCell,
  replacing,
  replicating,
  withChangingCluster,
  type ChangingCluster,
} from './changing-cluster.js';

const KEYS = Array.from({ length: 20 }, (_, index) => `key${index}`);
const SECOND_CELL = addingCells('n4/a n5/b n6/c');
/** How many of the 256 partitions the placement hash gives to the cell of n4, n5 and n6. */
const SECOND_CELL_PARTITIONS = 122;

/** Runs a scene on the cells n1 to n3 and n4 to n6, which hold `KEYS`. n7 is a spare node. */
function withTwoCells(scene: (sim: ChangingCluster) => Promise<void>): Promise<void> {
  return withChangingCluster({ spares: 4 }, async (sim) => {
    const kv = await sim.connect();
    await Promise.all(KEYS.map((key) => kv.put(key, key, { consistency: 'ALL' })));
    await sim.change(SECOND_CELL);
    await scene(sim);
  });
}

async function readKeys(sim: ChangingCluster): Promise<string[]> {
  const kv = await sim.connect();
  const values = await Promise.all(KEYS.map((key) => kv.get(key)));
  return values.filter((value) => value !== undefined);
}

/** Cuts the power of these nodes, and gives the others time to notice. */
async function crash(sim: ChangingCluster, ...ids: string[]): Promise<void> {
  for (const id of ids) sim.machine(id).crash(/* powerLoss */ true);
  await sim.sleep(3_000);
}

/** Whether the members of each cell hold exactly the same partitions. */
const isWhole = (sim: ChangingCluster) => hasWholeCells(sim.world.members.layout.placement);
const recordsOn = (sim: ChangingCluster, id: string) => sim.node(id).replica.trees.totals().records;

test('no request fails while a second cell joins, and the first one leaves', () =>
  withChangingCluster({ spares: 3 }, async (sim) => {
    const kv = await sim.connect();
    const done = new AbortController();
    const load = KEYS.slice(0, 6).map(async (key, index) => {
      const consistency = index % 2 ? 'QUORUM' : 'LINEARIZABLE';
      for (let count = 0; !done.signal.aborted; count++) {
        await kv.put(key, String(count), { consistency });
        await sim.sleep(50);
        expect(await kv.get(key, { consistency })).toBe(String(count));
      }
    });
    await sim.change(SECOND_CELL);
    // Repeating a finished change starts nothing.
    expect((await sim.begin(SECOND_CELL)).change).toBe('');
    await sim.change(removingCell('n2'));
    done.abort();
    await Promise.all(load);
    expect(idsOf(sim.list.members)).toEqual(['n4', 'n5', 'n6']);
  }));

test('the removal of a cell waits for a dead member, until it is aborted or the member is declared dead', () =>
  withTwoCells(async (sim) => {
    await crash(sim, 'n5');
    const begun = await sim.begin(removingCell('n4'));
    // n6 is in the same cell, so this request names the change that is already in progress.
    expect(await sim.begin(removingCell('n6'))).toEqual(begun);
    await sim.change({ kind: 'abort', absent: [] });
    expect(isWhole(sim)).toBe(true);
    await sim.begin(removingCell('n4'));
    await crash(sim, 'n3');
    await sim.change(removingCell('n5', 'n5', 'n3'));
    // n3 missed the change. It returns with the list of six members, of which only three still run.
    await crash(sim, 'n4', 'n6');
    sim.machine('n3').start();
    await sim.until(
      () => sim.machine('n3').node !== undefined && recordsOn(sim, 'n3') >= KEYS.length,
    );
    expect(await readKeys(sim)).toEqual(KEYS);
  }));

test('a cell that lost a dead member is filled again, and a replacement keeps it whole', () =>
  withTwoCells(async (sim) => {
    await crash(sim, 'n5');
    await sim.change(removing('n5', 'n5'));
    expect(isWhole(sim)).toBe(false);
    await sim.change(addingCells('n7/b'));
    sim.wipe('n5');
    await sim.sleep(5_000);
    // n5 has returned as an empty spare node.
    await sim.change(replacing('n2', 'n5'));
    expect(isWhole(sim)).toBe(true);
    expect(await readKeys(sim)).toEqual(KEYS);
    await expect(sim.begin(replacing('typo', 'n4'))).rejects.toThrow('not one of the members');
  }));

test('a lower replication factor empties one node of each cell, and can be undone', () =>
  withTwoCells(async (sim) => {
    await sim.change(replicating(2));
    await sim.until(() => recordsOn(sim, 'n3') + recordsOn(sim, 'n6') === 0);
    sim.wipe('n6');
    await sim.until(() => sim.machine('n6').node?.replica.connected === true);
    expect(await readKeys(sim)).toEqual(KEYS);
    await sim.change(replicating(3));
    expect(isWhole(sim)).toBe(true);
    expect(recordsOn(sim, 'n6')).toBe(recordsOn(sim, 'n4'));
  }));

test('a rescue keeps the keys of a cell that has one survivor', () =>
  withTwoCells(async (sim) => {
    await crash(sim, 'n4', 'n5');
    await sim.change({ kind: 'rescue', lost: ['n4', 'n5'], absent: [] });
    expect(await readKeys(sim)).toEqual(KEYS);
  }));

test('a rescue of a whole cell loses only its keys, and says so', () =>
  withTwoCells(async (sim) => {
    const lost = ['n4', 'n5', 'n6'];
    const lostKeys = recordsOn(sim, 'n4');
    await crash(sim, ...lost);
    expect((await sim.begin({ kind: 'rescue', lost, absent: [] })).withoutCopy).toHaveLength(
      SECOND_CELL_PARTITIONS,
    );
    await sim.untilChangeEnds();
    expect(await readKeys(sim)).toHaveLength(KEYS.length - lostKeys);
  }));

test('a cell whose folders are all empty waits for the other cell, and does not start as new', () =>
  withChangingCluster({ zones: 'abcabc'.split(''), cells: true, spares: 0 }, async (sim) => {
    const [kept, wiped] = [
      ['n1', 'n2', 'n3'],
      ['n4', 'n5', 'n6'],
    ];
    const states = () => wiped.map((id) => sim.node(id).replica.servingState.state);
    await crash(sim, ...kept);
    for (const id of wiped) sim.wipe(id);
    await sim.sleep(10_000);
    expect(states()).toEqual(['waiting', 'waiting', 'waiting']);
    for (const id of kept) sim.machine(id).start();
    await sim.until(() => states().every((state) => state === 'refilling'));
  }));

test('a cell that restarts from old copies of its folders learns of its loss before it serves', () =>
  withTwoCells(async (sim) => {
    const cell = ['n4', 'n5', 'n6'].map((id) => sim.machine(id));
    const copies = cell.map(({ disk }) => disk.backup());
    const kv = await sim.connect();
    await Promise.all(KEYS.map((key) => kv.put(key, 'newer', { consistency: 'ALL' })));
    await sim.sleep(5_000);
    await crash(sim, ...idsOf(cell));
    for (const [index, machine] of cell.entries()) {
      // Delay the other cell's messages, so that the restored nodes hear from each other first.
      for (const id of ['n1', 'n2', 'n3'])
        sim.world.network.delay(sim.machine(id).host, machine.host, 100);
      machine.disk.restore(copies[index]);
      machine.start();
    }
    const state = () => sim.machine('n4').node?.replica.servingState.state ?? 'waiting';
    await sim.until(() => state() !== 'waiting');
    expect(state()).toBe('refilling');
  }));

test('a new cell is checked with the zones that its nodes report', () =>
  withChangingCluster({ zones: ['a', 'a', 'a'], spares: 3 }, async (sim) => {
    // The change names no zones. Each node reports the zone in its identity file (mocked here).
    for (const id of ['n4', 'n5', 'n6'])
      Object.assign(sim.node(id).reconfiguration.ports, { certifiedMember: { id, zone: 'a' } });
    await sim.change(addingCells('n4 n5 n6'));
    expect(isWhole(sim)).toBe(true);
  }));

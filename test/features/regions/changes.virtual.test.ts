// Membership changes across regions. `inRegions(count, scene)` simulates that many distant regions
// of three nodes: n1 to n3 in the east, n4 to n6 in the west, and n7 to n9 in the north. By
// default, every node is a replica. `underLoad` writes and reads from the east while its callback
// runs, and returns failed requests and stale reads as `problems`. `replicating` sets the
// replication factor.
import { expect, test, vi } from 'vitest';
import { Rebuild } from '../../../src/maintenance/bootstrap/rebuild.js';
import {
  adding,
  withChangingCluster,
  removing,
  replicating,
} from '../membership/changing-cluster.js';
import { inRegions, underLoad } from './stage.js';

test.each(['QUORUM', 'LOCAL_QUORUM'] as const)(
  'no request at %s fails on the way from three replicas to six and back',
  (level) =>
    inRegions(
      2,
      async (sim) => {
        const { problems } = await underLoad(sim, level, async () => {
          await sim.sleep(3_000);
          for (const factor of [6, 5, 4, 3]) await sim.change(replicating(factor));
        });

        expect(problems).toEqual([]);
      },
      { replication: 3 },
    ),
);

test('no request fails while a second region joins a region of four nodes, and leaves again, one replica at a time', () =>
  withChangingCluster({ zones: ['east', 'east', 'east', 'east'], spares: 3 }, async (sim) => {
    const west = ['n5', 'n6', 'n7'];
    const { problems } = await underLoad(sim, 'LOCAL_QUORUM', async () => {
      for (const id of west) {
        await sim.change(replicating(sim.list.replication + 1));
        await sim.change(adding(id, 'west'));
      }
      for (const id of west) {
        await sim.change(removing(id));
        await sim.change(replicating(sim.list.replication - 1));
      }
    });
    expect(problems).toEqual([]);
  }));

test.each([6, 5])(
  'a node is rebuilt from its own region first, in a cluster that began with %d replicas',
  (replication) =>
    inRegions(
      2,
      async (sim) => {
        await sim.change(replicating(6));
        using copy = vi.spyOn(Rebuild.prototype, 'copyFrom');
        sim.wipe('n6');
        await sim.until(() => sim.serves('n6'));
        const sources = copy.mock.calls.map(([{ nodeId }]) => nodeId);
        expect(sources.slice(0, 2).sort()).toEqual(['n4', 'n5']);
      },
      { replication },
    ),
);

test('of three regions, a lost one is removed without a rescue', () =>
  inRegions(3, async (sim) => {
    const north = ['n7', 'n8', 'n9'];
    for (const id of north) sim.machine(id).crash(/* powerLoss */ true);
    for (const [at, id] of north.entries())
      await sim.change(removing(id, /* dead */ ...north.slice(at)));
    expect(sim.list.members).toHaveLength(6);
  }));

const keysOf = (prefix: string) => Array.from({ length: 9 }, (_, i) => `${prefix}/${i}`);

test('during the rescue of one of two regions, reads find a QUORUM write that has one copy left', () =>
  inRegions(2, async (sim) => {
    const kv = await sim.connect();
    const lost = ['n4', 'n5', 'n6'];
    // Each key is on a majority: one eastern node and the whole west. The prefix says how the key
    // is read later: by a get, by the Paxos round of a compare-and-set, or by a scan.
    for (const [at, key] of ['get', 'round', 'scan'].flatMap(keysOf).entries())
      await sim.store([`n${1 + (at % 3)}`, ...lost], key, 'kept');
    for (const id of lost) sim.machine(id).crash(/* powerLoss */ true);
    await sim.sleep(1_000);
    // Keeps the survivors from comparing their records, so that the rescue stays unfinished.
    for (const id of ['n2', 'n3'])
      sim.node(id).reconfiguration.finalSync.run = async () => ({ blocked: 'it is slow' });
    await sim.switchTo({ kind: 'rescue', lost, absent: [] });

    for (const key of keysOf('get')) expect(await kv.get(key)).toBe('kept');
    for (const key of keysOf('round')) await kv.cas(key, { expect: 'absent' }, 'overwritten');
    for (const key of keysOf('round')) expect(await kv.get(key)).toBe('kept');
    const scanned: string[] = [];
    for await (const { key } of kv.scan({ prefix: 'scan/' }))
      scanned.push(Buffer.from(key).toString());
    expect(scanned).toEqual(keysOf('scan'));
  }));

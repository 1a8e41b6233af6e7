// A node whose volume is mounted too late starts once on an empty folder, and later on its own
// again. If both holders of a write do that, they must not serve the key as absent. The cluster is
// simulated, and `PARTITION` is that of the key `key`.
import { expect, test } from 'vitest';
import { idsOf } from '../../../src/core/members/member-list.js';
import { findMembershipProblem } from '../../../src/node/status.js';
import { SimDisk } from '../../sim/world/disk.js';
import { createStream } from '../../sim/world/seed.js';
import {
  adding,
  withChangingCluster,
  PARTITION,
  type ChangingCluster,
} from './changing-cluster.js';

/** What a node starts on: an empty disk, its own disk, or its own disk with `--trust-folder`. */
type Folder = 'empty' | 'original' | 'trusted';

/** Cuts the power of the nodes, starts them on `folder`, and gives them time to settle. */
async function restart(
  sim: ChangingCluster,
  ids: readonly string[],
  folder: Folder,
): Promise<void> {
  for (const id of ids) {
    const machine = sim.machine(id);
    machine.crash(/* powerLoss */ true);
    machine.standIn =
      folder === 'empty' ? new SimDisk(createStream(1, id), sim.world.shape.disk) : undefined;
    machine.seeded = { ...machine.seeded, trustFolder: folder === 'trusted' };
    machine.start();
  }
  await sim.sleep(10_000);
}

test.each(['n4', 'n4 n5'])(
  'after adding %s, a write survives if its only two holders start without their volumes',
  (added) =>
    withChangingCluster({ zones: ['a', 'a', 'a'] }, async (sim) => {
      await sim.change(adding(added, /* zone */ 'a'));
      const { layout } = sim.world.members;
      const replicas = idsOf(layout.replicasOf(PARTITION)).sort();
      const holders = replicas.slice(1);
      const first = holders[0] as string;
      // Stores `key`, with the value `key`, on two of its three replicas. Undefined means success.
      for (const id of holders)
        expect(await sim.write(id, layout.placement.version)).toBeUndefined();
      const kv = await sim.connect();
      const writtenMeanwhile: string[] = [];

      for (const folder of ['empty', 'original'] as const) {
        await restart(sim, holders, folder);
        await expect(kv.get('key')).rejects.toMatchObject({ code: 'NO_QUORUM' });
        const advice = findMembershipProblem(sim.node(first))?.reason;
        expect(advice).toContain('volumes that were not mounted');
        expect(advice).toContain(`restart ${first} once with --trust-folder`);
        // Partitions that have a majority without the two holders must still accept writes.
        const keys = Array.from({ length: 30 }, (_, i) => `${folder}/${i}`);
        const puts = await Promise.allSettled(keys.map((key) => kv.put(key, key)));
        const acknowledged = keys.filter((_, i) => puts[i]?.status === 'fulfilled');
        expect(acknowledged).not.toEqual([]);
        writtenMeanwhile.push(...acknowledged);
      }

      await restart(sim, [first], 'trusted');
      expect(replicas.filter((id) => sim.serves(id))).toEqual(replicas);
      for (const key of ['key', ...writtenMeanwhile]) expect(await kv.get(key)).toBe(key);
    }),
);

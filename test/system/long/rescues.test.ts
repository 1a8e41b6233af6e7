// In the simulation, nodes are lost for good at a random point of a membership change. The operator
// must be able to remove them, and may lose only keys that the rescue has reported as at risk.

import { expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import type { MemberChangeStarted } from '../../../src/io/messages/member-rpcs.js';
import {
  adding,
  withChangingCluster,
  removing,
  replacing,
} from '../../features/membership/changing-cluster.js';
import { createStream } from '../../sim/world/seed.js';

/** The partitions that a rescue reports as possibly losing writes, and as having no copy left. */
type Loss = Pick<MemberChangeStarted, 'endangered' | 'withoutCopy'>;

const SEEDS = Array.from({ length: 40 }, (_, at) => at + 1);
const OPERATOR_REACTS_AFTER_MS = 4_000;
const KEYS = Array.from({ length: 20 }, (_, at) => `key/${at}`);

test.each(SEEDS)(
  'nodes that are lost during a membership change can be removed (seed %i)',
  (seed) => {
    const random = createStream(seed, 'rescue');
    const zones = Array.from({ length: 3 + random.below(3) }, () => random.pick(['a', 'b', 'c']));
    const spare = `n${zones.length + 1}`;
    return withChangingCluster({ zones }, async (sim) => {
      const kv = await sim.connect();
      for (const key of KEYS) await kv.put(key, key, { consistency: 'ALL' });
      await sim.begin(random.pick([adding(spare, 'a'), removing('n2'), replacing('n2', spare)]));
      // Usually wait until the change has passed its first phase.
      if (random.chance(0.6)) await sim.until(() => sim.list.version > 2);
      await sim.sleep(random.below(40));
      const others = idsOf(sim.world.members.layout.nodes).filter((id) => id !== 'n1');
      const dead = random.shuffled(others).slice(0, 2 + random.below(2));
      for (const id of dead) sim.machine(id).crash(/* powerLoss */ true);
      await sim.sleep(OPERATOR_REACTS_AFTER_MS);

      const { layout } = sim.world.members;
      // The operator tries a rescue. If that is refused as unnecessary, they remove each lost node.
      const { memberList } = sim.node('n1').replica;
      const lost = (): string[] => dead.filter((id) => memberList.layout.has(id));
      const untilChangeEnds = () => sim.until(() => !memberList.layout.isChanging);
      const loss = await sim.begin({ kind: 'rescue', lost: lost(), absent: [] }).then(
        (begun): Loss => begun,
        async (error: unknown): Promise<Loss> => {
          if (!String(error).includes('no rescue is needed')) throw error;
          for (let [id] = lost(); id !== undefined; [id] = lost()) {
            await sim.begin(removing(id, /* declared dead: */ ...lost()));
            await untilChangeEnds();
          }
          return { endangered: [], withoutCopy: [] };
        },
      );
      await untilChangeEnds();
      expect(lost()).toEqual([]);
      const missing: string[] = [];
      for (const key of KEYS) {
        const partition = partitionOf(hashKey(Buffer.from(key), /* keyGroups */ false));
        const holders = layout.isMoving(partition)
          ? layout.formerReplicasOf(partition)
          : layout.replicasOf(partition);
        // A key may be lost only if the rescue has reported its partition, and the nodes that held
        // it are dead.
        const mayBeLost =
          (loss.endangered.includes(partition) && holders.every(({ id }) => dead.includes(id))) ||
          (loss.withoutCopy.includes(partition) &&
            layout.replicasOf(partition).every(({ id }) => dead.includes(id)));
        if ((await kv.get(key)) !== key && !mayBeLost) missing.push(key);
        await kv.put(key, 'after', { consistency: 'ALL' });
      }
      expect(missing).toEqual([]);
    });
  },
);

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

type Loss = Pick<MemberChangeStarted, 'endangered' | 'withoutCopy'>;

const SEEDS = Array.from({ length: 40 }, (_, at) => at + 1);
const KEYS = Array.from({ length: 20 }, (_, at) => `key/${at}`);

test.each(SEEDS)('nodes that are lost during a change can be given up: seed %i', (seed) => {
  const stream = createStream(seed, 'rescue');
  const zones = Array.from({ length: 3 + stream.below(3) }, () => stream.pick(['a', 'b', 'c']));
  const spare = `n${zones.length + 1}`;
  return withChangingCluster({ zones }, async (sim) => {
    const kv = await sim.connect();
    for (const key of KEYS) await kv.put(key, key, { consistency: 'ALL' });
    await sim.begin(stream.pick([adding(spare, 'a'), removing('n2'), replacing('n2', spare)]));
    if (stream.chance(0.6)) await sim.until(() => sim.list.version > 2);
    await sim.sleep(stream.below(40));
    const others = idsOf(sim.world.members.layout.nodes).filter((id) => id !== 'n1');
    const dead = stream.shuffled(others).slice(0, 2 + stream.below(2));
    for (const id of dead) sim.machine(id).crash(true);
    await sim.sleep(4_000);

    const { layout } = sim.world.members;
    // The operator does what the refusals advise.
    const { memberList } = sim.node('n1').replica;
    const lost = (): string[] => dead.filter((id) => memberList.layout.has(id));
    const over = () => sim.until(() => !memberList.layout.isChanging);
    const loss = await sim.begin({ kind: 'rescue', lost: lost(), absent: [] }).then(
      (begun): Loss => begun,
      async (error: unknown): Promise<Loss> => {
        if (!String(error).includes('no rescue is needed')) throw error;
        for (let [id] = lost(); id !== undefined; [id] = lost()) {
          await sim.begin(removing(id, ...lost()));
          await over();
        }
        return { endangered: [], withoutCopy: [] };
      },
    );
    await over();
    expect(lost()).toEqual([]);
    const missing: string[] = [];
    for (const key of KEYS) {
      const partition = partitionOf(hashKey(Buffer.from(key), false));
      const holders = layout.isMoving(partition)
        ? layout.formerReplicasOf(partition)
        : layout.replicasOf(partition);
      const isGone =
        (loss.endangered.includes(partition) && holders.every(({ id }) => dead.includes(id))) ||
        (loss.withoutCopy.includes(partition) &&
          layout.replicasOf(partition).every(({ id }) => dead.includes(id)));
      if ((await kv.get(key)) !== key && !isGone) missing.push(key);
      await kv.put(key, 'after', { consistency: 'ALL' });
    }
    expect(missing).toEqual([]);
  });
});

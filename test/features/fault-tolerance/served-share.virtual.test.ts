// Checks the predicted share of available keys against a simulated cluster: one put and one get for
// each partition, at every consistency level, while some nodes are down.

import { expect, test } from 'vitest';
import { computeAvailableFraction } from '../../../src/core/cluster/fault-tolerance.js';
import { partitionOf, PARTITIONS } from '../../../src/core/cluster/placement.js';
import { CONSISTENCY_LEVELS, isLocal } from '../../../src/core/quorums/consistency.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { withChangingCluster } from '../membership/changing-cluster.js';

function oneKeyPerPartition(prefix: string): string[] {
  const keys = new Map<number, string>();
  for (let n = 0; keys.size < PARTITIONS; n++)
    keys.set(
      partitionOf(hashKey(Buffer.from(`${prefix}/${n}`), /* keyGroups */ false)),
      `${prefix}/${n}`,
    );
  return [...keys.values()];
}

test.each([
  { layout: 'a b c', replication: 1, down: ['n3'] },
  { layout: 'a a b b', replication: 3, down: ['n3', 'n4'] },
  { layout: 'a b c d', replication: 3, down: [] },
  { layout: 'a a a a a', replication: 4, down: ['n1', 'n2'] },
  { layout: 'a a a b b b', replication: 3, down: ['n2'] },
  { layout: 'a a a b b b', replication: 6, down: ['n1', 'n4', 'n5'] },
])(
  'in zones $layout with $replication replicas and $down down, exactly the predicted share of requests succeeds',
  ({ layout, replication, down }) => {
    const zones = layout.split(' ');
    return withChangingCluster({ zones, replication, spares: 0 }, async (sim) => {
      await sim.sleep(2_000);
      const kv = await sim.connect();
      for (const id of down) sim.machine(id).crash(/* powerLoss */ true);
      // Let the others notice the crashes.
      await sim.sleep(5_000);
      for (const level of CONSISTENCY_LEVELS) {
        // The zone matters only for the LOCAL levels.
        for (const zone of isLocal(level) ? new Set(zones) : ['a']) {
          const options = { consistency: level, zone, timeoutMs: 100 };
          const shareOf = async (request: (key: string) => Promise<unknown>): Promise<number> => {
            const results = await Promise.allSettled(oneKeyPerPartition(level + zone).map(request));
            return results.filter(({ status }) => status === 'fulfilled').length / PARTITIONS;
          };
          const puts = await shareOf((key) => kv.put(key, 'value', options));
          const gets = await shareOf((key) => kv.get(key, options));
          const share = computeAvailableFraction(sim.world.members.layout.placement, down, {
            level,
            zone,
          });
          expect({ level, zone, puts, gets }).toEqual({ level, zone, puts: share, gets: share });
        }
      }
    });
  },
);

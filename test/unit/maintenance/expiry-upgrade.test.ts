// While a replica is down, nodes replace expired values with tombstones, but only if all members
// have a release after 0.5.0. A release is imitated by the list of features that a node `knows`.

import { expect, test } from 'vitest';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';

const FEATURES_OF_0_5 = KNOWN_FEATURES.filter(
  (name) => !['watch-groups', 'nine-replicas'].includes(name),
);
const FAST_GC = { horizonEveryMs: 500, horizonLagMs: 1_000 };

async function restart(sim: SimCluster, id: string, knows = KNOWN_FEATURES): Promise<void> {
  const machine = sim.machine(id);
  machine.crash(/* powerLoss */ false);
  machine.knows = knows;
  machine.start();
  await sim.until(() => machine.node?.replica.connected === true);
  await sim.sleep(2_000);
}

test.each([
  ['replaces expired values if no node has release 0.5.0', { oldNode: '', replaced: 1 }],
  ['replaces none if a running node has release 0.5.0', { oldNode: 'n2', replaced: 0 }],
  ['replaces none if the node that is down has release 0.5.0', { oldNode: 'n3', replaced: 0 }],
])('a node that restarts during an outage %s', (_, { oldNode, replaced }) =>
  withSimCluster(3, FAST_GC, async (sim) => {
    if (oldNode !== '') await restart(sim, oldNode, FEATURES_OF_0_5);
    await (await sim.connect()).put('session', 'x', { ttlMs: 4_000, consistency: 'ALL' });
    sim.machine('n3').crash(/* powerLoss */ false);
    await restart(sim, 'n1');
    // Otherwise n2 could replace the value first, and copy its tombstone to n1.
    sim.node('n2').replica.horizons.expired.replace = async () => {};
    // Long enough for the value to expire, and for several expiry passes after that.
    await sim.sleep(8_000);
    expect(sim.node('n1').replica.horizons.expired.replaced).toBe(replaced);
  }),
);

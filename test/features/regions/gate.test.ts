// More than five replicas need the feature `nine-replicas`. Once a data folder requires that
// feature, an earlier release refuses to open it.
//
// In the simulated cluster, n1 to n3 are members. `replicating` sets the replication factor.
// `sim.begin` starts a change, and `sim.change` also waits for its end.

import { expect, test } from 'vitest';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { NEEDS_KEY } from '../../../src/replica/store/meta.js';
import {
  adding,
  withChangingCluster,
  replicating,
  type ChangingCluster,
} from '../membership/changing-cluster.js';

const FEATURE = 'nine-replicas';
const EARLIER = KNOWN_FEATURES.filter((name) => name !== FEATURE);

/** Restarts a node as a release that knows these features. */
async function restartWith(
  sim: ChangingCluster,
  id: string,
  knows: readonly string[],
): Promise<void> {
  const machine = sim.machine(id);
  machine.crash(/* powerLoss */ false);
  machine.knows = knows;
  machine.start();
  await sim.sleep(3_000);
}

/** The nodes whose folders the earlier release refuses. */
function upgradedFolders({ world }: ChangingCluster): string[] {
  return world.members.nodes
    .filter(({ disk }) => Buffer.from(disk.holds(NEEDS_KEY) ?? []).includes(FEATURE))
    .map(({ id }) => id);
}

test('finalizing, five replicas and a dry run with six all leave a downgrade possible', () =>
  withChangingCluster({ spares: 0 }, async (sim) => {
    await sim.node('n1').finalizer.finalize([], sim.deadlineOn('n1'));
    await sim.change(replicating(5));
    await sim.node('n1').members.begin(replicating(6), sim.deadlineOn('n1'), /* dryRun */ true);
    expect(upgradedFolders(sim)).toEqual([]);
  }));

test('six replicas are refused until every member has been upgraded', () =>
  withChangingCluster({ spares: 0 }, async (sim) => {
    await restartWith(sim, 'n3', EARLIER);
    await expect(sim.begin(replicating(6))).rejects.toMatchObject({
      code: 'NOT_SUPPORTED',
      message: 'an earlier release still runs on n3',
    });
    expect(upgradedFolders(sim)).toEqual([]);
    await restartWith(sim, 'n3', KNOWN_FEATURES);
    await sim.change(replicating(6));
    expect(upgradedFolders(sim)).toEqual(['n1', 'n2', 'n3']);
  }));

test('a member that is down must be declared absent, and catches up later', () =>
  withChangingCluster({ spares: 0 }, async (sim) => {
    sim.machine('n3').crash(/* powerLoss */ false);
    await sim.sleep(1_000);
    await expect(sim.begin(replicating(6))).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      outcome: 'none',
    });
    await sim.change(replicating(6, /* absent */ 'n3'));
    await restartWith(sim, 'n3', KNOWN_FEATURES);
    expect(upgradedFolders(sim)).toEqual(['n1', 'n2', 'n3']);
  }));

test('a cluster that starts with six replicas needs the feature, also on nodes that join', () =>
  withChangingCluster({ replication: 6, spares: 1 }, async (sim) => {
    expect(upgradedFolders(sim)).toEqual(['n1', 'n2', 'n3']);
    await sim.change(adding('n4'));
    expect(upgradedFolders(sim)).toEqual(['n1', 'n2', 'n3', 'n4']);
  }));

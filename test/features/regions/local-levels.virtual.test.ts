// Requests at the LOCAL levels must not depend on other regions. `inRegions` simulates distant
// regions of three nodes, with n1 to n3 and the client in the east. `underLoad` writes and reads
// while its callback runs, and returns failed requests and stale reads as `problems`. "The link" is
// the network between the east and the other regions, which `cutRegion` cuts.
import { describe, expect, test } from 'vitest';
import type { ChangingCluster } from '../membership/changing-cluster.js';
import { lawsOf } from '../../sim/check/laws.js';
import { cutRegion } from '../../sim/world/faults.js';
import { REGION_ROUND_TRIP_MS, regionalShape } from '../../sim/world/regions.js';
import { run } from '../../sim/run.js';
import { inRegions, underLoad } from './stage.js';

async function restartInTurn(sim: ChangingCluster, ids: readonly string[]): Promise<void> {
  for (const id of ids) {
    sim.machine(id).stop(/* graceMs */ 100);
    await sim.sleep(500);
    sim.machine(id).start();
    await sim.until(() => sim.serves(id));
    await sim.sleep(2_000);
  }
}

const EVENTS: Record<string, (sim: ChangingCluster) => Promise<void>> = {
  'a rolling restart': (sim) => restartInTurn(sim, ['n1', 'n2', 'n3', 'n4']),
  'a cut link, with a rolling restart behind it': async (sim) => {
    const heal = cutRegion(sim.world, 'east');
    await sim.sleep(6_000);
    await restartInTurn(sim, ['n1', 'n2', 'n3']);
    heal();
    await sim.sleep(3_000);
  },
  'the loss of all other regions and of one local node': async (sim) => {
    // Only n1 and n2 survive.
    for (const node of sim.world.nodes.slice(2)) node.crash(/* powerLoss */ true);
    await sim.sleep(6_000);
  },
  'the rebuild of a local node': async (sim) => {
    await sim.sleep(1_000);
    sim.wipe('n1');
    await sim.until(() => sim.serves('n1'));
  },
};

describe.each([
  [2, 'LOCAL_QUORUM'],
  [2, 'LOCAL_ONE'],
  [3, 'LOCAL_QUORUM'],
] as const)('in %d regions at %s', (regions, level) => {
  test.each(Object.entries(EVENTS))(
    'no request fails or waits for another region during %s',
    (_, events) =>
      inRegions(regions, async (sim) => {
        const { problems, slowestMs } = await underLoad(sim, level, () => events(sim));
        expect(problems).toEqual([]);
        expect(slowestMs).toBeLessThan(REGION_ROUND_TRIP_MS);
      }),
  );

  test.each(['up', 'cut'])(
    'requests soon go around a frozen local node while the link is %s',
    (link) =>
      inRegions(regions, async (sim) => {
        const { problems, slowestMs } = await underLoad(sim, level, async () => {
          await sim.sleep(1_000);
          if (link === 'cut') cutRegion(sim.world, 'east');
          sim.machine('n1').pause();
          await sim.sleep(6_000);
        });
        expect(problems).toEqual([]);
        expect(slowestMs).toBeLessThan(200);
      }),
  );

  test('requests soon go around a local node that has lost its peers while the link is cut', () =>
    inRegions(regions, async (sim) => {
      const { problems, slowestMs } = await underLoad(sim, level, async () => {
        cutRegion(sim.world, 'east');
        await sim.sleep(1_000);
        for (const id of ['n2', 'n3'])
          sim.world.network.cut(sim.machine('n1').host, sim.machine(id).host);
        await sim.sleep(6_000);
      });
      expect(problems).toEqual([]);
      expect(slowestMs).toBeLessThan(200);
    }));
});

test('the checker of the random simulation finds stale reads if LOCAL_ONE is judged as LOCAL_QUORUM', async () => {
  const { violations } = await run({
    seed: 1,
    faults: ['isolate', 'cut'],
    faultsMs: 4_000,
    workloads: ['regional'],
    shape: { ...regionalShape(2), thinkMs: 20, faultGapMs: 150 },
    countAs: (level) => (level === 'LOCAL_ONE' ? 'LOCAL_QUORUM' : level),
  });
  // `fresh-reads` is the check that a read sees every write that was acknowledged before it.
  expect(lawsOf(violations)).toEqual(['fresh-reads']);
});

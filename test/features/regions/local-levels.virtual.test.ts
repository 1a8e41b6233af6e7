import { describe, expect, test } from 'vitest';
import type { ChangeStage } from '../membership/change-stage.js';
import { lawsOf } from '../../sim/check/laws.js';
import { cutRegion } from '../../sim/world/faults.js';
import { REGION_ROUND_TRIP_MS, regionalShape } from '../../sim/world/regions.js';
import { run } from '../../sim/run.js';
import { inRegions, underLoad } from './stage.js';

async function restartInTurn(stage: ChangeStage, ids: readonly string[]): Promise<void> {
  for (const id of ids) {
    stage.machine(id).stop(100);
    await stage.sleep(500);
    stage.machine(id).start();
    await stage.until(() => stage.serves(id));
    await stage.sleep(2_000);
  }
}

const EVENTS: Record<string, (stage: ChangeStage) => Promise<void>> = {
  'a rolling restart': (stage) => restartInTurn(stage, ['n1', 'n2', 'n3', 'n4']),
  'a cut link, with a rolling restart behind it': async (stage) => {
    const heal = cutRegion(stage.world, 'east');
    await stage.sleep(6_000);
    await restartInTurn(stage, ['n1', 'n2', 'n3']);
    heal();
    await stage.sleep(3_000);
  },
  'the loss of all other regions and of one local node': async (stage) => {
    for (const node of stage.world.nodes.slice(2)) node.crash(true);
    await stage.sleep(6_000);
  },
  'the rebuild of a local node': async (stage) => {
    await stage.sleep(1_000);
    stage.wipe('n1');
    await stage.until(() => stage.serves('n1'));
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
      inRegions(regions, async (stage) => {
        const { problems, slowestMs } = await underLoad(stage, level, () => events(stage));
        expect(problems).toEqual([]);
        expect(slowestMs).toBeLessThan(REGION_ROUND_TRIP_MS);
      }),
  );

  test.each(['up', 'cut'])(
    'requests soon go around a frozen local node while the link is %s',
    (link) =>
      inRegions(regions, async (stage) => {
        const { problems, slowestMs } = await underLoad(stage, level, async () => {
          await stage.sleep(1_000);
          if (link === 'cut') cutRegion(stage.world, 'east');
          stage.machine('n1').pause();
          await stage.sleep(6_000);
        });
        expect(problems).toEqual([]);
        expect(slowestMs).toBeLessThan(200);
      }),
  );

  test('requests soon go around a local node that has lost its peers while the link is cut', () =>
    inRegions(regions, async (stage) => {
      const { problems, slowestMs } = await underLoad(stage, level, async () => {
        cutRegion(stage.world, 'east');
        await stage.sleep(1_000);
        for (const id of ['n2', 'n3'])
          stage.world.network.cut(stage.machine('n1').host, stage.machine(id).host);
        await stage.sleep(6_000);
      });
      expect(problems).toEqual([]);
      expect(slowestMs).toBeLessThan(200);
    }));
});

test('the checker finds stale reads if LOCAL_ONE is judged as LOCAL_QUORUM', async () => {
  const { violations } = await run({
    seed: 1,
    faults: ['isolate', 'cut'],
    faultsMs: 4_000,
    workloads: ['regional'],
    shape: { ...regionalShape(2), thinkMs: 20, faultGapMs: 150 },
    countAs: (level) => (level === 'LOCAL_ONE' ? 'LOCAL_QUORUM' : level),
  });
  expect(lawsOf(violations)).toEqual(['fresh-reads']);
});

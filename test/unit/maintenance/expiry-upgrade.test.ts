import { expect, test } from 'vitest';
import { KNOWS } from '../../../src/io/messages/link.js';
import { onStage, type Stage } from '../../sim/world/stage.js';

const OF_RELEASE_0_5 = KNOWS.filter((name) => !['watch-groups', 'nine-replicas'].includes(name));
const TEMPO = { horizonEveryMs: 500, horizonLagMs: 1_000 };

async function restart(stage: Stage, id: string, knows = KNOWS): Promise<void> {
  const machine = stage.machine(id);
  machine.crash(false);
  machine.knows = knows;
  machine.start();
  await stage.until(() => machine.node?.replica.connected === true);
  await stage.sleep(2_000);
}

test.each([
  ['no node', '', 1],
  ['a running node', 'n2', 0],
  ['the node that is down', 'n3', 0],
])(
  'if %s has release 0.5.0, a node that restarts during an outage replaces expired values accordingly',
  (_, old, replaced) =>
    onStage(3, TEMPO, async (stage) => {
      if (old !== '') await restart(stage, old, OF_RELEASE_0_5);
      await (await stage.connect()).put('session', 'x', { ttlMs: 4_000, consistency: 'ALL' });
      stage.machine('n3').crash(false);
      await restart(stage, 'n1');
      // Otherwise n2 could replace the value first, and copy its tombstone to n1.
      stage.node('n2').replica.horizons.expired.replace = async () => {};
      await stage.sleep(8_000);
      expect(stage.node('n1').replica.horizons.expired.replaced).toBe(replaced);
    }),
);

import { expect, test } from 'vitest';
import { onNodes } from '../stages/scenes.js';
import { clientOf, WRITES } from './requests.js';

test('a transaction goes past a node that has lost its data, and does not know yet what is finalized', () =>
  onNodes('abc', async (sim) => {
    const machine = sim.machine('n1');
    sim.wipe('n1');
    await sim.until(() => machine.node?.replica.servingState.state === 'refilling');
    machine.disk.hangs = 'writes';
    expect(machine.node?.replica.features.report.final).toEqual([]);

    const { kv: pinned } = await clientOf(sim, 'n1');
    await expect(WRITES.stage(pinned, ['a', 'b'], { value: 'new' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      outcome: 'none',
      message: expect.stringContaining('has not caught up'),
    });
    const kv = (await sim.connect()).with({ zone: 'a' });
    expect(await WRITES.stage(kv, ['a', 'b'], { value: 'new' })).toMatchObject({ committed: true });
  }));

// `onNodes('abc')` simulates n1, n2 and n3 in the zones a, b and c. `WRITES.stage` commits one
// transaction that puts the value under the given keys.
import { expect, test } from 'vitest';
import { onNodes } from '../stages/scenes.js';
import { connectOnlyTo, WRITES } from './requests.js';

test('the SDK routes a transaction around a node that is being rebuilt and does not know yet which features are finalized', () =>
  onNodes('abc', async (sim) => {
    const machine = sim.machine('n1');
    // Restarts n1 with an empty disk, so that it has to be rebuilt.
    sim.wipe('n1');
    // An SDK uses a node only once it has the cluster's identity.
    await sim.until(() => Boolean(machine.node?.replica.clusterIdentity.id));
    expect(machine.node?.replica.servingState.state).toBe('refilling');
    // Keeps the rebuild from finishing.
    machine.disk.hangs = 'writes';
    expect(machine.node?.replica.features.report.final).toEqual([]);

    // n1 refuses to coordinate, without any effect.
    const { kv: pinned } = await connectOnlyTo(sim, 'n1');
    await expect(WRITES.stage(pinned, ['a', 'b'], { value: 'new' })).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      outcome: 'none',
      message: expect.stringContaining('has not caught up'),
    });
    // A client in the zone of n1 prefers n1, but can fall back to the other nodes.
    const kv = (await sim.connect()).with({ zone: 'a' });
    expect(await WRITES.stage(kv, ['a', 'b'], { value: 'new' })).toMatchObject({ committed: true });
  }));

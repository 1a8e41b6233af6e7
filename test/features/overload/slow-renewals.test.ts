import { expect, test } from 'vitest';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { around } from '../transactions/interference.js';

test('a lock stays held although each write takes 4 s, which is 40% of its default time to live', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    // Delays every write, including the lock's renewals, in virtual time.
    around(NodeCoordinator, 'execute', (execute, [operation]) => {
      if (operation.kind === 'put') void sim.sleep(4_000).then(() => execute(operation));
      else execute(operation);
    });
    const lock = await kv.lock('busy');
    // Three times the lock's time to live.
    await sim.sleep(30_000);
    expect(lock.held).toBe(true);
  }));

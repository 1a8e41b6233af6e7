import { expect, test } from 'vitest';
import { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import { onStage } from '../../sim/world/stage.js';
import { around } from '../transactions/interference.js';

test('a lock stays held while each write waits for 40 % of its time to live', () =>
  onStage(3, {}, async (stage) => {
    const kv = await stage.connect();
    around(NodeCoordinator, 'execute', (execute, [operation]) => {
      if (operation.kind === 'put') void stage.sleep(4_000).then(() => execute(operation));
      else execute(operation);
    });
    const lock = await kv.lock('busy');
    await stage.sleep(30_000);
    expect(lock.held).toBe(true);
  }));

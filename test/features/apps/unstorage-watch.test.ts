// The watch of the unstorage driver, on simulated nodes in virtual time.

import { expect, test } from 'vitest';
import { quorateDriver } from '../../../src/adapters/unstorage.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { startClient } from './sim-client.js';

test('a watch reports what has changed since it started, also if it must start over', () =>
  withSimCluster(1, {}, async (sim) => {
    const { kv, process } = await startClient(sim, 'watcher');
    const writer = quorateDriver(await sim.connect());
    for (const key of ['same', 'changed', 'deleted']) await writer.setItem(key, 'old');
    const events: string[] = [];
    const stop = await quorateDriver(kv).watch((event, key) => events.push(`${event} ${key}`));
    await writer.setItem('brief', 'v', { ttl: 5 });
    await sim.until(() => events.length === 2);
    expect(events.splice(0)).toEqual(['update brief', 'remove brief']);

    // A node that restarts forgets the watch's position. The watcher is away meanwhile.
    process.pause();
    sim.machine('n1').crash(false);
    sim.machine('n1').start();
    await writer.setItem('changed', 'new');
    await writer.setItem('added', 'new');
    await writer.removeItem('deleted');
    process.resume();
    await sim.sleep(30_000);
    expect(events.sort()).toEqual(['remove deleted', 'update added', 'update changed']);
    stop();
  }));

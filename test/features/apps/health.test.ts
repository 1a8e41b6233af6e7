// Tests `kv.ping`, which succeeds if all keys are available at a consistency level, and
// `kv.monitor`, which pings periodically. `sim.until` returns the virtual milliseconds that it
// waited, and `cutLink` cuts the client off from all nodes.

import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { expect, test } from 'vitest';
import { healthServer } from '../../../src/client/examples/recipes/health.js';
import type { Consistency, Kv, KvError } from '../../../src/index.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { startTestStore } from '../../../src/testing/test-store.js';
import { upTo } from '../../support/shared-store.js';
import { cutLink } from './sim-client.js';

const LEVELS: Consistency[] = ['ONE', 'QUORUM', 'LINEARIZABLE', 'ALL'];

async function listWorkingLevels(kv: Kv<string>): Promise<Consistency[]> {
  const results = await Promise.allSettled(
    LEVELS.map((consistency) => kv.ping({ consistency, timeoutMs: 1_000 })),
  );
  return LEVELS.filter((_, index) => results[index]?.status === 'fulfilled');
}

test('ping succeeds only at the levels that work, as nodes freeze or are cut off from each other', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    expect(await listWorkingLevels(kv)).toEqual(LEVELS);
    sim.machine('n1').pause();
    expect(await listWorkingLevels(kv)).toEqual(['ONE', 'QUORUM', 'LINEARIZABLE']);
    await expect(kv.with({ profile: { read: 'ONE', write: 'ALL' } }).ping()).rejects.toThrow();
    sim.machine('n1').resume();
    for (const from of upTo(3))
      for (const to of upTo(3)) if (from !== to) sim.world.network.cut(from, to);
    expect(await listWorkingLevels(kv)).toEqual(['ONE']);
    expect(kv.cluster().members.filter(({ connected }) => connected)).toHaveLength(3);
  }));

test('ping fails if only some keys have lost their majority', () =>
  withSimCluster(5, {}, async (sim) => {
    const kv = await sim.connect();
    // Crash two of the three replicas of one key. Three of the five nodes stay up.
    const [first = '', second = ''] = kv.preferenceOf('k');
    for (const id of [first, second]) sim.machine(id).crash(/* powerLoss */ false);
    expect(await listWorkingLevels(kv)).toEqual(['ONE']);
  }));

test('ping fails on time if no node responds, and a monitor reports each change once', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const calls: string[] = [];
    const monitor = kv.monitor({
      timeoutMs: 500,
      onLost: () => calls.push('lost'),
      onRegained: () => calls.push('regained'),
    });
    await sim.sleep(2_000);
    const restore = cutLink(sim);
    let failure: KvError | undefined;
    kv.ping({ timeoutMs: 500 }).catch((error: KvError) => (failure = error));
    expect(await sim.until(() => failure !== undefined)).toBeLessThan(600);
    await sim.sleep(4_000);
    restore();
    await sim.until(() => calls.length === 2);
    // A stopped monitor must not report the second cut.
    monitor.stop();
    cutLink(sim);
    await sim.sleep(3_000);
    expect(calls).toEqual(['lost', 'regained']);
  }));

test('the health check recipe responds with 503 without a quorum', async () => {
  await using store = await startTestStore({ nodes: 3 });
  const server = healthServer(store.kv, () => {}).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/healthz`;
  await expect.poll(async () => (await fetch(url)).status).toBe(200);
  // Cuts each node off from the others.
  store.partition('n1', 'n2', 'n3');
  expect((await fetch(url)).status).toBe(503);
  server.close();
});

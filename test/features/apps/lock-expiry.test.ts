// The key of a lock has a storage TTL, so that abandoned locks do not accumulate. It is a week
// longer than the lease, so that wrong clocks cannot free a lock that is held.
//
// `setSkew` sets the error of a machine's wall clock. Hosts 0 to 2 are the nodes, and `hosts()`
// includes the clients.

import { expect, test } from 'vitest';
import type { Kv } from '../../../src/index.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { all, HOUR_MS } from '../../support/shared-store.js';
import { startClient } from './sim-client.js';

const DAY_MS = 24 * HOUR_MS;

/** The days until each stored key expires, in the order of the keys. */
async function daysLeftOf(kv: Kv<string>, nowMs: number): Promise<number[]> {
  const entries = await all(kv.scan());
  return entries.map(({ expiresAtMs = Infinity }) => Math.round((expiresAtMs - nowMs) / DAY_MS));
}

test.each([0, 1_000])(
  'if a client dies after %i ms, the keys of its lock and election expire a week after their leases',
  (afterMs) =>
    withSimCluster(1, {}, async (sim) => {
      const { kv, process } = await startClient(sim, 'dying');
      await kv.lock('order/1', { ttlMs: 600 });
      await kv.election('chief', { ttlMs: DAY_MS }).campaign('me');
      await sim.sleep(afterMs);
      process.kill(/* lostInFlight */ false);
      // The election's lease is one day, and the lock's is almost none.
      expect(await daysLeftOf(await sim.connect(), sim.wallMs)).toEqual([8, 7]);
    }),
);

test('the key of a lock that was handed over to a waiter who has left is gone after a minute', () =>
  // These settings make the node drop the expired record from its disk soon.
  withSimCluster(1, { horizonEveryMs: 5_000, horizonLagMs: 10_000 }, async (sim) => {
    const kv = await sim.connect();
    const first = await kv.lock('order/1');
    const second = (await sim.connect()).lock('order/1');
    await sim.sleep(30);
    const third = (await sim.connect()).lock('order/1', { waitMs: 200 });
    await sim.sleep(30);
    // The lock passes to the second client. The third gives up, so the next handover finds nobody.
    await first.release();
    await expect(third).rejects.toMatchObject({ code: 'TIMED_OUT' });
    const last = await second;
    await last.release();
    expect(await kv.count('lock/')).toBe(1);
    await sim.sleep(60_000);
    expect(await kv.count('lock/')).toBe(0);

    // Fencing tokens grow even if nothing is left of the key, and the clocks have gone back.
    const key = recordKey(Buffer.from('lock/order/1'));
    const isOnDisk = () => sim.world.nodes[0]?.disk.holds(key) !== undefined;
    expect(isOnDisk()).toBe(true);
    await sim.until(() => !isOnDisk());
    for (const host of sim.world.hosts()) sim.world.clockOf(host).setSkew(-DAY_MS);
    await sim.sleep(2_000);
    const next = await (await sim.connect()).lock('order/1');
    expect(next.token > last.token).toBe(true);
  }));

test('a lock outlasts clocks that jump by days, and fencing tokens grow after its key has expired', () =>
  withSimCluster(3, {}, async (sim) => {
    const first = await (await sim.connect()).lock('order/1', { ttlMs: DAY_MS });
    const connectAfter = async (days: number): Promise<Kv<string>> => {
      for (const host of [0, 1, 2]) sim.world.clockOf(host).setSkew(days * DAY_MS);
      await sim.sleep(30_000);
      return sim.connect();
    };
    // The key expires after 8 days: the lease of one day, and a week.
    expect(await (await connectAfter(7)).tryLock('order/1')).toBeUndefined();
    const kv = await connectAfter(16);
    expect(await kv.count('lock/')).toBe(0);
    const second = await kv.lock('order/1');
    expect(second.token > first.token).toBe(true);
    await sim.until(() => first.signal.aborted);
  }));

test('each renewal of a lock restarts the week for which its key is stored', () =>
  withSimCluster(1, {}, async (sim) => {
    const kv = await sim.connect();
    const lock = await kv.lock('chief', { ttlMs: 3_000 });
    for (const days of [5, 10, 15]) {
      for (const host of sim.world.hosts()) sim.world.clockOf(host).setSkew(days * DAY_MS);
      await sim.sleep(2_000);
      expect([lock.held, await daysLeftOf(kv, sim.wallMs)]).toEqual([true, [7]]);
    }
  }));

test('one node whose clock is a month ahead frees no lock', () =>
  withSimCluster(3, {}, async (sim) => {
    const lock = await (await sim.connect()).lock('order/1', { ttlMs: 3_000 });
    const rival = await sim.connect();
    for (const host of [0, 1, 2]) {
      sim.world.clockOf(host).setSkew(30 * DAY_MS);
      await expect(rival.lock('order/1', { waitMs: 2_000 })).rejects.toThrow('held by others');
      sim.world.clockOf(host).setSkew(0);
      await sim.sleep(5_000);
    }
    expect(await lock.release()).toBe(true);
  }));

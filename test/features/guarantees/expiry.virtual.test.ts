// "Deletes and expiry" in guarantees.md, and wrong clocks of clients, for each kind of write.
//
// `testAfterEachWrite` runs a test once for each state in which a fault can find the last write
// (see last-writes.ts). All keys start as `old`, and `scene.interrupt` writes `new` and injects the
// fault.
//
// The kinds of write are plain, LINEARIZABLE, and transactions through intents or a stage. Writing
// the value `undefined` deletes. `expectWritesKept` checks with every kind of read that no
// acknowledged write is lost, and returns the values. `untilWriteDeadline` waits until the
// interrupted write can no longer take effect. `heal` ends all faults, and `clock.skip` moves a
// clock forward.

import { describe, expect, test } from 'vitest';
import { recordKey } from '../../../src/replica/store/layout.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { onNodes, valueOn } from '../stages/scenes.js';
import { heal, NODES } from './faults.js';
import { testAfterEachWrite } from './last-writes.js';
import {
  connectOnlyTo,
  onEveryKey,
  resultOf,
  scanKeys,
  expectEveryRead,
  expectEveryWrite,
  keepDistantKeyUnstaged,
  KEYS,
  startEveryWrite,
  WRITES,
} from './requests.js';

/** Makes replicas drop tombstones after seconds. */
const QUICK_GC = { upkeep: { horizonEveryMs: 500, horizonLagMs: 2_000 } };
const HOUR_MS = 3_600_000;
const WEEKS_MS = 3 * 7 * 24 * HOUR_MS;
const SHORT_LIVED = { value: 'new', ttlMs: 2_000 };

function countRecordsOn(sim: SimCluster, id: string): number {
  return KEYS.filter((key) => sim.machine(id).disk.holds(recordKey(Buffer.from(key)))).length;
}

describe.each(NODES)('when %s is down', (id) => {
  const others = NODES.filter((other) => other !== id);

  testAfterEachWrite(
    'for weeks, it brings back nothing that any kind of write has deleted meanwhile',
    async (scene) => {
      const { sim, kv } = scene;
      await scene.interrupt(() => sim.machine(id).crash(/* powerLoss */ true));
      await scene.untilWriteDeadline();
      await Promise.all(startEveryWrite(kv, { value: undefined }));
      await sim.sleep(2_000);
      for (const host of sim.world.hosts()) sim.world.clockOf(host).skip(WEEKS_MS);
      await sim.sleep(10_000);
      // The others must keep every tombstone until the node has returned.
      expect(others.map((other) => countRecordsOn(sim, other))).toEqual([KEYS.length, KEYS.length]);
      sim.machine(id).start();
      await sim.until(() => NODES.every((node) => countRecordsOn(sim, node) === 0));
      await expectEveryRead(kv, onEveryKey(undefined));
    },
    QUICK_GC,
  );

  testAfterEachWrite(
    'from the middle of a delete, its values do not reappear',
    async (scene) => {
      const { sim, kv } = scene;
      await scene.interrupt(() => sim.machine(id).crash(/* powerLoss */ true), {
        value: undefined,
      });
      await scene.untilWriteDeadline();
      const values = await scene.expectWritesKept();
      for (const host of sim.world.hosts()) sim.world.clockOf(host).skip(WEEKS_MS);
      await sim.sleep(3_000);
      sim.machine(id).start();
      const left = values.filter(Boolean).length;
      await sim.until(() => NODES.every((node) => countRecordsOn(sim, node) === left));
      await expectEveryRead(kv, values);
    },
    QUICK_GC,
  );

  testAfterEachWrite(
    'expired values are freed without it, and no older values return',
    async (scene) => {
      const { sim, kv } = scene;
      await scene.interrupt(() => sim.machine(id).crash(/* powerLoss */ true), SHORT_LIVED);
      await sim.sleep(15_000);
      const stored = others.flatMap((other) => KEYS.map((key) => valueOn(sim, other, key)));
      expect(stored).not.toContain('new');
      const values = await kv.getMany(KEYS, { consistency: 'LINEARIZABLE' });
      expect(values).not.toContain('new');
      if (scene.last.isAcknowledged) expect(values).toEqual(onEveryKey(undefined));
      heal(sim);
      await sim.sleep(10_000);
      await expectEveryRead(kv, values);
    },
    QUICK_GC,
  );
});

describe.each(NODES)('when the clock of %s jumps past the expiry of values', (id) => {
  testAfterEachWrite(
    'no request through it removes them',
    async (scene) => {
      const { sim } = scene;
      const { kv } = await connectOnlyTo(sim, id);
      const { clock } = sim.machine(id);
      await scene.interrupt(() => clock.setSkew(HOUR_MS), { value: 'new', ttlMs: 60_000 });
      // Each of these would find the values expired by the wrong clock. They may fail.
      const requests = [
        kv.getMany(KEYS),
        scanKeys(kv),
        kv.cas('a', { expect: 'absent' }, 'next'),
        kv.transaction().check('b', 'absent').delete('b').commit(),
      ];
      const strong = kv.getMany(KEYS, { consistency: 'LINEARIZABLE' }).catch(() => []);
      const snapshot = kv.snapshot(KEYS).catch(() => []);
      await Promise.all(requests.map(resultOf));
      expect([...(await strong), ...(await snapshot)]).not.toContain(undefined);
      await sim.sleep(5_000);
      clock.setSkew(0);
      await sim.sleep(3_000);
      await scene.expectWritesKept();
    },
    QUICK_GC,
  );
});

testAfterEachWrite('an expired value is absent for every read and check', async (scene) => {
  const { sim, kv } = scene;
  await scene.interrupt(() => {}, SHORT_LIVED);
  await sim.sleep(1_000);
  // Halfway through the TTL, find out which keys got the new value. Those must be absent a second
  // later.
  const values = (await scene.expectWritesKept()).map((value) =>
    value === 'old' ? value : undefined,
  );
  await sim.sleep(1_000);
  await expectEveryRead(kv, values);
  expect(await kv.count('')).toBe(values.filter(Boolean).length);
  const swapped = await kv.cas('a', { expect: 'absent' }, 'next');
  const { committed } = await kv.transaction().check('b', 'absent').put('b', 'next').commit();
  expect([swapped.swapped, committed]).toEqual(
    values.slice(0, 2).map((value) => value === undefined),
  );
  await expectEveryWrite(kv);
});

describe.each(Object.entries(WRITES))('a write of the kind %s', (_, write) => {
  // Each jump exceeds the 500 ms by which a node lets clocks differ, so the SDK must correct it.
  test.each([-HOUR_MS, -1_100, 3_000, HOUR_MS])(
    'keeps its order and its TTL if the clock of its client jumps by %i ms',
    (skewMs) =>
      onNodes(/* zones */ 'abc', async (sim) => {
        // Without this, the write through intents would be staged too.
        keepDistantKeyUnstaged();
        const kv = await sim.connect();
        // The client's host is numbered after those of the nodes.
        sim.world.clockOf(sim.world.shape.nodes).setSkew(skewMs);
        const startMs = sim.wallMs;
        await write(kv, KEYS, { value: 'new', ttlMs: 10_000 });
        const { version, expiresAtMs = 0 } = (await kv.getEntry('a')) ?? {};
        expect(Math.abs((version?.wallMs ?? 0) - startMs)).toBeLessThan(500);
        expect(Math.abs(expiresAtMs - startMs - 10_000)).toBeLessThan(500);
        await expectEveryWrite((await connectOnlyTo(sim, 'n2')).kv);
      }),
  );
});

// What each consistency level promises, on keys that other kinds of writes have just used.

import { describe, expect, test } from 'vitest';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { onNodes, valueOn } from '../stages/scenes.js';
import { openRecordsOf } from '../transactions/transfers.js';
import { cutOff, heal, NODES } from './faults.js';
import { testAfterEachWrite } from './last-writes.js';
import {
  clientOf,
  each,
  endOf,
  KEYS,
  READS,
  scanKeys,
  startEveryWrite,
  time,
  WRITES,
  keepDistantKeyUnstaged,
} from './requests.js';

function holdersOf(sim: SimCluster, key: string, value: string): string[] {
  return NODES.filter((id) => valueOn(sim, id, key) === value);
}

/** Such a replica stores a write long after the others, so that no count includes it by luck. */
function slowDown(sim: SimCluster, ...ids: string[]): void {
  for (const id of ids) sim.machine(id).disk.slowness = 100;
}

describe.each(['n1', 'n2'])('through %s', (via) => {
  describe.each([
    ['ONE', 1, ['n1', 'n2', 'n3']],
    ['TWO', 2, ['n2', 'n3']],
    ['THREE', 3, ['n3']],
    ['ALL', 3, ['n3']],
  ] as const)('a write at %s', (consistency, count, slow) => {
    testAfterEachWrite('is on that many disks, and then reaches all', async (scene) => {
      const { sim } = scene;
      const { kv } = await clientOf(sim, via);
      await scene.interrupt(() => slowDown(sim, ...slow));
      const holders = await Promise.all(
        KEYS.map(async (key) => {
          await kv.put(key, 'next', { consistency });
          return holdersOf(sim, key, 'next').length;
        }),
      );
      expect(Math.min(...holders)).toBeGreaterThanOrEqual(count);
      heal(sim);
      for (const value of await scene.untilEqual()) expect(['next', 'new']).toContain(value);
    });
  });

  describe.each(['LOCAL_ONE', 'LOCAL_QUORUM'] as const)('a write at %s', (consistency) => {
    testAfterEachWrite('is on the replica of its zone', async (scene) => {
      const { sim } = scene;
      const { kv } = await clientOf(sim, via);
      await scene.interrupt(() => slowDown(sim, 'n3'));
      const stored = KEYS.map(async (key) => {
        await kv.put(key, 'next', { consistency, zone: 'c' });
        return valueOn(sim, 'n3', key);
      });
      expect(await Promise.all(stored)).toEqual(each('next'));
    });
  });

  testAfterEachWrite(
    'reads at ONE on any node see a write at ALL, or a newer one',
    async (scene) => {
      const { sim } = scene;
      const { kv } = await clientOf(sim, via);
      const readers = await Promise.all(NODES.map((id) => clientOf(sim, id, `reader of ${id}`)));
      await scene.interrupt(() => slowDown(sim, 'n3'));
      await kv.putMany(
        KEYS.map((key) => [key, 'next']),
        { consistency: 'ALL' },
      );
      for (const id of NODES) cutOff(sim, id);
      for (const reader of readers) {
        const weak = reader.kv.with({ consistency: 'ONE' });
        expect([...(await weak.getMany(KEYS)), ...(await scanKeys(weak))]).not.toContain('old');
      }
    },
  );

  testAfterEachWrite('ALL and THREE fail while a replica is down, and TWO works', async (scene) => {
    const { sim } = scene;
    const { kv } = await clientOf(sim, via);
    await scene.interrupt(() => sim.machine('n3').crash(true));
    const ends = (['ALL', 'THREE', 'TWO'] as const).flatMap((consistency, at) => [
      endOf(kv.put(KEYS[at] as string, 'next', { consistency })),
      endOf(kv.get(KEYS[at] as string, { consistency })),
    ]);
    const succeeded = (await Promise.all(ends)).map((end) => end === 'done');
    expect(succeeded).toEqual([false, false, false, false, true, true]);
  });
});

describe.each(NODES)('%s is cut off', (id) => {
  testAfterEachWrite('no request that needs a majority succeeds through it', async (scene) => {
    const { sim } = scene;
    const { kv } = await clientOf(sim, id);
    await scene.interrupt(() => cutOff(sim, id));
    const requests = [
      ...Object.values(READS).map((read) => read(kv)),
      ...startEveryWrite(kv, { value: 'next' }),
    ];
    expect(await Promise.all(requests.map(endOf))).not.toContain('done');
  });

  describe.each(['ONE', 'LOCAL_ONE', 'LOCAL_QUORUM'] as const)('at %s', (consistency) => {
    testAfterEachWrite('it serves reads and scans within 20 ms', async (scene) => {
      const { sim } = scene;
      const { zone } = sim.list.members.find((member) => member.id === id) ?? {};
      const kv = (await clientOf(sim, id)).kv.with({ consistency, zone });
      await scene.interrupt(() => cutOff(sim, id));
      const seen = [];
      for (const pauseMs of [0, 300, 3_000]) {
        await sim.sleep(pauseMs);
        const reading = Promise.all([kv.getMany(KEYS), scanKeys(kv)]);
        expect(await time(sim, reading)).toBeLessThan(20 + 5);
        seen.push(...(await reading).flat());
      }
      for (const value of seen) expect(['old', 'new']).toContain(value);
      heal(sim);
      // A weak read may see what a LINEARIZABLE write has proposed, but no transaction that aborts.
      const values = await scene.untilEqual();
      if (scene.isTransaction && seen.includes('new')) expect(values).toEqual(each('new'));
    });

    testAfterEachWrite('it takes writes unless a transaction locks the key', async (scene) => {
      const { sim } = scene;
      const { zone } = sim.list.members.find((member) => member.id === id) ?? {};
      const kv = (await clientOf(sim, id)).kv.with({ consistency, zone });
      await scene.interrupt(() => cutOff(sim, id));
      const isLocked = openRecordsOf(sim.world).some((open) => open.startsWith(id));
      const ends = await Promise.all(KEYS.map((key) => endOf(kv.put(key, 'next'))));
      if (!isLocked) expect(ends).toEqual(each('done'));
      heal(sim);
      const values = await scene.untilEqual();
      const allowed = scene.last.isAcknowledged ? ['next'] : ['next', 'new'];
      for (const value of values.filter((_, at) => ends[at] === 'done'))
        expect(allowed).toContain(value);
    });
  });
});

testAfterEachWrite('a put that loses to a clock which is ahead names the winner', async (scene) => {
  const { sim } = scene;
  const { kv } = await clientOf(sim, 'n2');
  sim.machine('n1').clock.setSkew(400);
  await scene.interrupt(() => {});
  const results = await Promise.all(KEYS.map((key) => kv.put(key, 'next')));
  await scene.untilOverdue();
  await scene.untilEqual();
  for (const [at, { shadowedBy }] of results.entries()) {
    const { value, version } = (await kv.getEntry(KEYS[at] as string)) ?? {};
    if (value === 'next') expect(shadowedBy).toBeUndefined();
    else if (scene.last.isAcknowledged) expect(shadowedBy).toEqual(version);
  }
});

test.each(['LINEARIZABLE', 'intents', 'stage'] as const)(
  'a write at ONE needs a majority only while its timestamp is below a write of the kind %s',
  (kind) =>
    onNodes('abc', async (sim) => {
      keepDistantKeyUnstaged();
      const kv = (await clientOf(sim, 'n3')).kv.with({ consistency: 'ONE' });
      sim.machine('n1').clock.setSkew(400);
      await WRITES[kind]((await clientOf(sim, 'n1')).kv, KEYS, { value: 'ahead' });
      await sim.sleep(100);
      cutOff(sim, 'n3');
      const early = endOf(kv.put('a', 'early'));
      await sim.sleep(500);
      expect([await endOf(kv.put('b', 'late')), await kv.get('b')]).toEqual(['done', 'late']);
      expect(await early).not.toBe('done');
    }),
);

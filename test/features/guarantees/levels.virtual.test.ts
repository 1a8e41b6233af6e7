// What each consistency level promises, on keys that other kinds of writes have just used.
//
// `testAfterEachWrite` runs a test once for each state in which a fault can find the last write
// (see last-writes.ts). All keys start as `old`, and `scene.interrupt` writes `new` and injects the
// fault. The nodes n1, n2 and n3 are in the zones a, b and c.
//
// `connectOnlyTo` makes one node the coordinator of all requests. `resultOf` returns `done` or the
// error code. `valueOn` reads a node's disk, and `heal` ends all faults. `cutOff` separates a node
// from its peers, but not from clients.

import { describe, expect, test } from 'vitest';
import type { KvError } from '../../../src/core/errors.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { onNodes, valueOn } from '../stages/scenes.js';
import { openRecordsOf } from '../transactions/transfers.js';
import { cutOff, heal, NODES } from './faults.js';
import { testAfterEachWrite } from './last-writes.js';
import {
  connectOnlyTo,
  onEveryKey,
  resultOf,
  KEYS,
  READS,
  scanKeys,
  startEveryWrite,
  measureMs,
  WRITES,
  keepDistantKeyUnstaged,
} from './requests.js';

/** Less than the 500 ms at which a node is quarantined. */
const TOLERATED_SKEW_MS = 400;

function holdersOf(sim: SimCluster, key: string, value: string): string[] {
  return NODES.filter((id) => valueOn(sim, id, key) === value);
}

/**
 * Slows these disks down, so that they have a write only if its coordinator has waited for them.
 */
function slowDown(sim: SimCluster, ...ids: string[]): void {
  for (const id of ids) sim.machine(id).disk.slowness = 100;
}

describe.each(['n1', 'n2'])('through %s', (via) => {
  describe.each([
    { consistency: 'ONE', count: 1, slow: ['n1', 'n2', 'n3'] },
    { consistency: 'TWO', count: 2, slow: ['n2', 'n3'] },
    { consistency: 'THREE', count: 3, slow: ['n3'] },
    { consistency: 'ALL', count: 3, slow: ['n3'] },
  ] as const)('a write at $consistency, which needs $count,', ({ consistency, count, slow }) => {
    testAfterEachWrite(
      'is on that many disks when it returns, and later reaches all',
      async (scene) => {
        const { sim } = scene;
        const { kv } = await connectOnlyTo(sim, via);
        await scene.interrupt(() => slowDown(sim, ...slow));
        const holders = await Promise.all(
          KEYS.map(async (key) => {
            await kv.put(key, 'next', { consistency });
            return holdersOf(sim, key, 'next').length;
          }),
        );
        expect(Math.min(...holders)).toBeGreaterThanOrEqual(count);
        heal(sim);
        // An interrupted write of `new` may still take effect after the put.
        for (const value of await scene.untilReplicasEqual())
          expect(['next', 'new']).toContain(value);
      },
    );
  });

  describe.each(['LOCAL_ONE', 'LOCAL_QUORUM'] as const)('a write at %s', (consistency) => {
    testAfterEachWrite('is on the replica of its zone', async (scene) => {
      const { sim } = scene;
      const { kv } = await connectOnlyTo(sim, via);
      await scene.interrupt(() => slowDown(sim, 'n3'));
      const stored = KEYS.map(async (key) => {
        await kv.put(key, 'next', { consistency, zone: 'c' });
        return valueOn(sim, 'n3', key);
      });
      expect(await Promise.all(stored)).toEqual(onEveryKey('next'));
    });
  });

  testAfterEachWrite(
    'reads at ONE on any node see a write at ALL, or a newer one',
    async (scene) => {
      const { sim } = scene;
      const { kv } = await connectOnlyTo(sim, via);
      const readers = await Promise.all(
        NODES.map((id) => connectOnlyTo(sim, id, `reader of ${id}`)),
      );
      await scene.interrupt(() => slowDown(sim, 'n3'));
      await kv.putMany(
        KEYS.map((key) => [key, 'next']),
        { consistency: 'ALL' },
      );
      for (const id of NODES) cutOff(sim, id);
      for (const reader of readers) {
        const atOne = reader.kv.with({ consistency: 'ONE' });
        expect([...(await atOne.getMany(KEYS)), ...(await scanKeys(atOne))]).not.toContain('old');
      }
    },
  );

  testAfterEachWrite('ALL and THREE fail while a replica is down, and TWO works', async (scene) => {
    const { sim } = scene;
    const { kv } = await connectOnlyTo(sim, via);
    await scene.interrupt(() => sim.machine('n3').crash(/* powerLoss */ true));
    const results = (['ALL', 'THREE', 'TWO'] as const).flatMap((consistency, at) => [
      resultOf(kv.put(KEYS[at] as string, 'next', { consistency })),
      resultOf(kv.get(KEYS[at] as string, { consistency })),
    ]);
    const succeeded = (await Promise.all(results)).map((end) => end === 'done');
    expect(succeeded).toEqual([false, false, false, false, true, true]);
  });
});

describe.each(NODES)('when %s is cut off', (id) => {
  testAfterEachWrite('no request that needs a majority succeeds through it', async (scene) => {
    const { sim } = scene;
    const { kv } = await connectOnlyTo(sim, id);
    await scene.interrupt(() => cutOff(sim, id));
    const requests = [
      ...Object.values(READS).map((read) => read(kv)),
      ...startEveryWrite(kv, { value: 'next' }),
    ];
    expect(await Promise.all(requests.map(resultOf))).not.toContain('done');
  });

  describe.each(['ONE', 'LOCAL_ONE', 'LOCAL_QUORUM'] as const)('at %s', (consistency) => {
    testAfterEachWrite('it serves reads and scans within 20 ms', async (scene) => {
      const { sim } = scene;
      const { zone } = sim.list.members.find((member) => member.id === id) ?? {};
      const kv = (await connectOnlyTo(sim, id)).kv.with({ consistency, zone });
      await scene.interrupt(() => cutOff(sim, id));
      if (
        consistency === 'LOCAL_QUORUM' &&
        openRecordsOf(sim.world).includes(`${id} has a stage`)
      ) {
        // The zone has voted for the transaction, so the read waits for its outcome.
        const read = await kv.getMany(KEYS).catch((error: KvError) => error.code);
        heal(sim);
        expect([await scene.untilReplicasEqual(), 'UNAVAILABLE']).toContainEqual(read);
        return;
      }
      const seen = [];
      for (const pauseMs of [0, 300, 3_000]) {
        await sim.sleep(pauseMs);
        const reading = Promise.all([kv.getMany(KEYS), scanKeys(kv)]);
        // The node may wait 20 ms for a stage. The other 5 ms are for the network and the disk.
        expect(await measureMs(sim, reading)).toBeLessThan(20 + 5);
        seen.push(...(await reading).flat());
      }
      for (const value of seen) expect(['old', 'new']).toContain(value);
      heal(sim);
      // These reads may see a value that a LINEARIZABLE write has only proposed, but never one of a
      // transaction that aborts.
      const values = await scene.untilReplicasEqual();
      if (scene.isTransaction && seen.includes('new')) expect(values).toEqual(onEveryKey('new'));
    });

    testAfterEachWrite('it takes writes unless a transaction locks the key', async (scene) => {
      const { sim } = scene;
      const { zone } = sim.list.members.find((member) => member.id === id) ?? {};
      const kv = (await connectOnlyTo(sim, id)).kv.with({ consistency, zone });
      await scene.interrupt(() => cutOff(sim, id));
      // Whether the node has an intent or a stage.
      const isLocked = openRecordsOf(sim.world).some((open) => open.startsWith(id));
      const results = await Promise.all(KEYS.map((key) => resultOf(kv.put(key, 'next'))));
      if (!isLocked) expect(results).toEqual(onEveryKey('done'));
      heal(sim);
      const values = await scene.untilReplicasEqual();
      const allowed = scene.last.isAcknowledged ? ['next'] : ['next', 'new'];
      for (const value of values.filter((_, at) => results[at] === 'done'))
        expect(allowed).toContain(value);
    });
  });
});

testAfterEachWrite('a put that loses to a clock which is ahead names the winner', async (scene) => {
  const { sim } = scene;
  const { kv } = await connectOnlyTo(sim, 'n2');
  sim.machine('n1').clock.setSkew(TOLERATED_SKEW_MS);
  await scene.interrupt(() => {});
  const results = await Promise.all(KEYS.map((key) => kv.put(key, 'next')));
  await scene.untilWriteDeadline();
  await scene.untilReplicasEqual();
  // `shadowedBy` is the newer version, if any, that made the put have no effect.
  for (const [at, { shadowedBy }] of results.entries()) {
    const { value, version } = (await kv.getEntry(KEYS[at] as string)) ?? {};
    if (value === 'next') expect(shadowedBy).toBeUndefined();
    else if (scene.last.isAcknowledged) expect(shadowedBy).toEqual(version);
  }
});

test.each(['LINEARIZABLE', 'intents', 'stage'] as const)(
  'a write at ONE needs no majority to win over a stored write of the kind %s, whose clock is ahead',
  (kind) =>
    onNodes(/* zones */ 'abc', async (sim) => {
      // Without this, the write through intents would be staged too.
      keepDistantKeyUnstaged();
      const kv = (await connectOnlyTo(sim, 'n3')).kv.with({ consistency: 'ONE' });
      sim.machine('n1').clock.setSkew(TOLERATED_SKEW_MS);
      await WRITES[kind]((await connectOnlyTo(sim, 'n1')).kv, KEYS, { value: 'ahead' });
      await sim.sleep(100);
      cutOff(sim, 'n3');
      await kv.put('a', 'next');
      expect(await kv.get('a')).toBe('next');
      heal(sim);
      expect(await kv.get('a', { consistency: 'ALL' })).toBe('next');
    }),
);

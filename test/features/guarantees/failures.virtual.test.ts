// What keeps working during each failure of "Durability and fault tolerance" in guarantees.md.
//
// `testAfterEachWrite` runs a test once for each state in which a fault can find the last write
// (see last-writes.ts). All keys start as `old`, and `scene.interrupt` writes `new` and injects the
// fault. n1 coordinates that write, and n2 often misses it, so the failures of n1 and n3 are the
// hard cases.
//
// `expectWritesKept` checks with every kind of read that no acknowledged write is lost.
// `expectWritable` checks every kind of write, and leaves `later` in all keys. `untilWriteDeadline`
// waits until the interrupted write can no longer take effect. `heal` ends all faults. Writing the
// value `undefined` deletes.

import { describe, expect } from 'vitest';
import { recordKey } from '../../../src/replica/store/layout.js';
import type { SimNode } from '../../sim/world/node.js';
import { textOf, type SortedEntries } from '../../sim/world/sorted-entries.js';
import { damageRecords, fillDisks, heal, OUTAGES } from './faults.js';
import { testAfterEachWrite, type Scene } from './last-writes.js';
import {
  connectOnlyTo,
  onEveryKey,
  resultOf,
  expectEveryRead,
  KEYS,
  scanKeys,
  startEveryWrite,
  measureMs,
} from './requests.js';

/** How soon the keys of an interrupted transaction must be usable again. */
const UNLOCKED_WITHIN_MS = 1_000;

describe.each(['n1', 'n3'])('when %s', (id) => {
  describe.each(Object.entries(OUTAGES))('is %s', (_, fail) => {
    testAfterEachWrite(
      'every read is up to date within a second, and the node later catches up',
      async (scene) => {
        const { sim } = scene;
        await scene.interrupt(() => fail(sim, id));
        expect(await measureMs(sim, scene.expectWritesKept())).toBeLessThan(UNLOCKED_WITHIN_MS);
        heal(sim);
        const values = await scene.untilReplicasEqual();
        expect(await scene.expectWritesKept()).toEqual(values);
      },
    );

    testAfterEachWrite(
      'every write succeeds within a second, and survives the return of the node',
      async (scene) => {
        const { sim, kv } = scene;
        await scene.interrupt(() => fail(sim, id));
        const writing = Promise.all(startEveryWrite(kv, { value: 'next' }));
        expect(await measureMs(sim, writing)).toBeLessThan(UNLOCKED_WITHIN_MS);
        await scene.expectWritable(kv);
        heal(sim);
        expect(await scene.untilReplicasEqual()).toEqual(onEveryKey('later'));
      },
    );
  });

  describe.each<[string, (machine: SimNode, earlier: SortedEntries) => void]>([
    ['an empty folder', ({ disk }) => disk.restore()],
    ['an outdated copy of its folder', ({ disk }, earlier) => disk.restore(earlier)],
    ['a corrupt log', ({ disk }, earlier) => disk.restore(earlier, 'damaged')],
    ['a store that cannot be opened', ({ disk }) => void (disk.unreadable = true)],
  ])('restarts with %s', (_, lose) => {
    async function restart(scene: Scene): Promise<void> {
      const machine = scene.sim.machine(id);
      const earlier = machine.disk.backup();
      // A later write makes the copy outdated, and the peers get time to learn the node's commit
      // counter.
      await scene.kv.put('unrelated', '', { consistency: 'ALL' });
      await scene.sim.sleep(3_000);
      await scene.interrupt(() => {
        machine.crash(/* powerLoss */ true);
        lose(machine, earlier);
        machine.start();
      });
      await scene.sim.until(() => machine.node?.replica.servingState.state === 'refilling');
    }

    testAfterEachWrite('it serves only once it has every acknowledged write', async (scene) => {
      const { sim } = scene;
      await restart(scene);
      await sim.until(() => sim.serves(id));
      // With the other holder gone, only the rebuilt node can have the write.
      sim.machine(id === 'n1' ? 'n3' : 'n1').crash(/* powerLoss */ true);
      await scene.expectWritesKept();
    });

    testAfterEachWrite('the others serve every request during its rebuild', async (scene) => {
      await restart(scene);
      // Keeps the rebuild from finishing.
      scene.sim.machine(id).disk.hangs = 'writes';
      await scene.expectWritesKept();
      await scene.expectWritable();
      expect(scene.sim.serves(id)).toBe(false);
      heal(scene.sim);
      expect(await scene.untilReplicasEqual()).toEqual(onEveryKey('later'));
    });
  });

  describe('has corrupt records', () => {
    testAfterEachWrite('no read mistakes them for values or absences', async (scene) => {
      const { sim } = scene;
      const { kv } = await connectOnlyTo(sim, id);
      await scene.interrupt(() => damageRecords(sim, id));
      const atOne = kv.with({ consistency: 'ONE' });
      for (const value of [...(await atOne.getMany(KEYS)), ...(await scanKeys(atOne))])
        expect(['old', 'new']).toContain(value);
      await scene.expectWritesKept(kv);
      // Wait until the corrupt records are repaired. Then crash the other holder, so that reads
      // need them.
      await sim.until(() => !sim.world.isAbstaining());
      sim.machine(id === 'n1' ? 'n3' : 'n1').crash(/* powerLoss */ true);
      await scene.expectWritesKept(kv);
    });

    testAfterEachWrite('it coordinates every write, and is repaired', async (scene) => {
      const { sim } = scene;
      const { kv } = await connectOnlyTo(sim, id);
      await scene.interrupt(() => damageRecords(sim, id));
      await scene.expectWritable(kv);
      await sim.until(() => !sim.world.isAbstaining());
      expect(await scene.untilReplicasEqual()).toEqual(onEveryKey('later'));
    });
  });

  testAfterEachWrite(
    'has lost records without a trace, the scrub and anti-entropy restore them',
    async (scene) => {
      const { sim } = scene;
      await scene.interrupt(() => {});
      await scene.untilWriteDeadline();
      const values = await scene.untilReplicasEqual();
      const { disk } = sim.machine(id);
      const contents = disk.backup();
      for (const key of KEYS) contents.delete(textOf(recordKey(Buffer.from(key))));
      disk.restore(contents);
      expect(await scene.untilReplicasEqual()).toEqual(values);
    },
    { upkeep: { scrubMs: 20 }, onlyAcknowledged: true },
  );

  // Nodes tolerate 500 ms. One error is just beyond that, and the other is an hour.
  describe.each([700, -3_600_000])('has a clock error of %i ms', (skewMs) => {
    testAfterEachWrite('it coordinates no write until its clock is corrected', async (scene) => {
      const { sim } = scene;
      const { kv } = await connectOnlyTo(sim, id);
      const { clock } = sim.machine(id);
      await scene.interrupt(() => clock.setSkew(skewMs));
      await scene.expectWritesKept();
      await scene.expectWritable();
      await sim.sleep(1_000);
      const refused = startEveryWrite(kv, { value: 'refused' }).map(resultOf);
      expect(await Promise.all(refused)).toEqual(onEveryKey('QUARANTINED'));
      expect(await kv.getMany(KEYS)).toEqual(onEveryKey('later'));
      clock.setSkew(0);
      await sim.sleep(3_000);
      await scene.expectWritable(kv);
    });
  });
});

describe.each(['n1 n2 n3', 'n1 n3', 'n2 n3'])('when %s lose power', (ids) => {
  testAfterEachWrite('nothing acknowledged is lost, and no operator is needed', async (scene) => {
    const { sim } = scene;
    await scene.interrupt(() => {
      for (const id of ids.split(' ')) sim.machine(id).crash(/* powerLoss */ true);
    });
    await sim.sleep(1_000);
    heal(sim);
    const values = await scene.untilReplicasEqual();
    expect(await scene.expectWritesKept()).toEqual(values);
    await scene.expectWritable();
  });
});

describe.each([
  ['some space is reserved for repairs', true],
  ['even the reserved space is used up', false],
])('when %s', (_, hasReserve) => {
  describe.each(['n1 n2 n3', 'n1 n3', 'n2 n3'])('on the full disks of %s', (ids) => {
    testAfterEachWrite(
      'every read works, and every put fails at once',
      async (scene) => {
        const { sim, kv } = scene;
        await scene.interrupt(() => fillDisks(sim, ids, hasReserve));
        await scene.expectWritesKept();
        await sim.sleep(2_000);
        await scene.untilWriteDeadline();
        const values = await scene.expectWritesKept();
        const refusing = Promise.all(startEveryWrite(kv, { value: 'refused' }).map(resultOf));
        const atOnceMs = 20;
        expect(await measureMs(sim, refusing)).toBeLessThan(atOnceMs);
        expect(await refusing).toEqual(onEveryKey('DISK_FULL'));
        await expectEveryRead(kv, values);
      },
      // Without the reserve, a read cannot repair a majority that lacks an unfinished write.
      { onlyAcknowledged: !hasReserve },
    );

    testAfterEachWrite(
      'every delete works, and puts work again once there is space',
      async (scene) => {
        const { sim, kv } = scene;
        const free = await scene.interrupt(() => fillDisks(sim, ids, hasReserve));
        await Promise.all(startEveryWrite(kv, { value: undefined }));
        await scene.untilWriteDeadline();
        await Promise.all(startEveryWrite(kv, { value: undefined }, /* shift the keys by */ 1));
        await expectEveryRead(kv, onEveryKey(undefined));
        free();
        await sim.sleep(2_000);
        await scene.expectWritable(kv);
      },
    );
  });

  describe.each(['n1', 'n3'])('on the full disk of %s alone', (id) => {
    testAfterEachWrite('every request works, and the node catches up later', async (scene) => {
      const free = await scene.interrupt(() => fillDisks(scene.sim, id, hasReserve));
      await scene.expectWritesKept();
      await scene.expectWritable();
      free();
      expect(await scene.untilReplicasEqual()).toEqual(onEveryKey('later'));
    });
  });
});

// The procedures of recovery.md, begun at each step of each kind of write.
//
// `testAfterEachWrite` runs a test once for each state in which a fault can find the last write
// (see last-writes.ts). All keys start as `old`, and `scene.interrupt` writes `new` and injects the
// fault. n1 and n3 have every acknowledged write, whereas n2 may have missed it.
//
// `scene.allowedValues` is `new` if the write was acknowledged, and otherwise `old` or `new`.
// `scene.expectWritesKept` checks every kind of read against these values, and returns what it
// read. `scene.expectWritable` tries every kind of write, and leaves all keys as `later`.
// `stagedOn` names the nodes that store a stage, and is '' if none does. The sleeps are generous
// virtual times for background work.

import { describe, expect, test } from 'vitest';
import { idsOf } from '../../../src/core/members/member-list.js';
import { ALL_RECORDS, ALL_STAGES } from '../../../src/replica/store/layout.js';
import { SimDisk } from '../../sim/world/disk.js';
import { createStream } from '../../sim/world/seed.js';
import { SimBackups } from '../backup/sim-backups.js';
import { restoreInto } from '../backup/quiet-cluster.js';
import {
  adding,
  PARTITION,
  replacing,
  type ChangingCluster,
} from '../membership/changing-cluster.js';
import { onNodes, stagedOn, valueOn } from '../stages/scenes.js';
import { refusals } from '../transactions/interference.js';
import { WatchRecorder } from '../watch/watch-recorder.js';
import { damageRecords, heal, NODES } from './faults.js';
import { testAfterEachWrite, type Scene } from './last-writes.js';
import {
  onEveryKey,
  resultOf,
  expectEveryRead,
  keepDistantKeyUnstaged,
  KEYS,
  READS,
  WRITES,
  type Value,
} from './requests.js';

/** The ranges of the store that a node must leave unchanged after a rescue has excluded it. */
const KEPT_RANGES = [ALL_RECORDS, ALL_STAGES];

function restartTrusted(sim: ChangingCluster, id: string): void {
  const machine = sim.machine(id);
  machine.crash(/* powerLoss */ false);
  machine.seeded = { ...machine.seeded, trustFolder: true };
  machine.start();
}

/**
 * Waits until the status of a node advises `--trust-folder`, and returns the node that it names.
 */
async function untilAdvisedToTrust(sim: ChangingCluster, id: string): Promise<string> {
  const find = () =>
    /restart (n\d) once with --trust-folder/.exec(
      sim.machine(id).node?.replica.servingState.reason ?? '',
    )?.[1];
  await sim.until(() => find() !== undefined);
  return find() as string;
}

/** Expects that a recovery has lost nothing that the survivor had. Only n2 may lack the write. */
function expectSaved(scene: Scene, survivor: string, values: readonly Value[]): void {
  const allowed = survivor === 'n2' ? ['old', 'new'] : scene.allowedValues;
  for (const value of values) expect(allowed).toContain(value);
}

describe.each(['n1', 'n3'])('when the machine of %s is lost', (id) => {
  const otherHolder = id === 'n1' ? 'n3' : 'n1';

  testAfterEachWrite(
    'its replacement gets every acknowledged write, while the cluster serves',
    async (scene) => {
      const { sim } = scene;
      await scene.interrupt(() => sim.machine(id).crash(/* powerLoss */ true));
      await sim.change(replacing(id, 'n4', /* dead */ id), /* via */ 'n2');
      sim.machine(otherHolder).crash(/* powerLoss */ true);
      await scene.expectWritesKept();
      await scene.expectWritable();
    },
    { spares: 1 },
  );

  testAfterEachWrite(
    'and declared absent, it brings nothing back when it returns',
    async (scene) => {
      const { sim } = scene;
      await scene.interrupt(() => sim.machine(id).crash(/* powerLoss */ true));
      await sim.begin({ ...adding('n4', /* zone */ 'b'), absent: [id] }, /* via */ 'n2');
      await scene.expectWritesKept();
      await scene.expectWritable();
      await sim.untilChangeEnds();
      sim.machine(id).start();
      await sim.until(() => sim.machine(id).node?.replica.memberList.hasAllPartitions === true);
      await sim.until(() => KEYS.every((key) => valueOn(sim, id, key) === 'later'));
      await expectEveryRead(scene.kv, onEveryKey('later'));
    },
    { spares: 1 },
  );

  testAfterEachWrite('a backup has every acknowledged write, and is restored', async (scene) => {
    const { sim, kv } = scene;
    const backups = new SimBackups(sim.world);
    await scene.interrupt(() => sim.machine(id).crash(/* powerLoss */ true));
    await backups.take(kv);
    const saved = KEYS.map((key) => backups.taken[0]?.saved.get(key)?.value);
    for (const value of saved) expect(scene.allowedValues).toContain(value);
    if (scene.isTransaction) expect(saved).toEqual(onEveryKey(saved[0]));
    await scene.expectWritable();
    await restoreInto(kv, backups.chain, { onConflict: 'replace' });
    await expectEveryRead(kv, saved);
  });

  testAfterEachWrite('a watch arrives at the values that the others keep', async (scene) => {
    const { sim, kv } = scene;
    const seen = new WatchRecorder(kv.watch());
    await sim.sleep(3_000);
    await scene.interrupt(() => sim.machine(id).crash(/* powerLoss */ true));
    await scene.untilWriteDeadline();
    await sim.sleep(5_000);
    // The recorder has one line `k=value` for each change, and each key is one letter.
    const last = KEYS.map((key) => seen.lines.findLast((line) => line.startsWith(key))?.slice(2));
    expect(last).toEqual(await scene.expectWritesKept());
  });
});

describe.each(NODES)('when only %s keeps its data', (survivor) => {
  const lost = NODES.filter((id) => id !== survivor);

  testAfterEachWrite('the others wait, and lose nothing if their folders return', async (scene) => {
    const { sim, kv } = scene;
    const machines = lost.map((id) => sim.machine(id));
    const folders = await scene.interrupt(() =>
      machines.map((machine) => {
        machine.crash(/* powerLoss */ false);
        const folder = machine.disk.backup();
        sim.wipe(machine.id);
        return folder;
      }),
    );
    await untilAdvisedToTrust(sim, lost[0] as string);
    const results = await Promise.all(Object.values(READS).map((read) => resultOf(read(kv))));
    // Every read fails: `resultOf` gives `done` for a success.
    expect(results).not.toContain('done');
    for (const machine of machines) machine.crash(/* powerLoss */ false);
    for (const [at, { disk }] of machines.entries()) disk.restore(folders[at]);
    heal(sim);
    await scene.untilReplicasEqual();
    await scene.expectWritesKept();
    await scene.expectWritable();
  });

  testAfterEachWrite(
    '--trust-folder on the named node keeps the data of the survivor',
    async (scene) => {
      const { sim } = scene;
      const staged = await scene.interrupt(() => {
        for (const id of lost) sim.wipe(id);
        return stagedOn(sim);
      });
      restartTrusted(sim, await untilAdvisedToTrust(sim, lost[0] as string));
      // A stage waits up to 30 s for the node that is still being rebuilt.
      if (staged !== '') await sim.sleep(30_000);
      const values = await scene.untilReplicasEqual();
      // A commit that is still staged may be undone, but only as a whole.
      if (staged === '') expectSaved(scene, survivor, values);
      else expect([onEveryKey('old'), onEveryKey('new')]).toContainEqual(values);
      await scene.expectWritable();
    },
  );

  /**
   * Crashes all nodes, restarts the survivor, and rescues it while it still waits for its peers.
   */
  async function rescue(scene: Scene): Promise<void> {
    const { sim } = scene;
    await scene.interrupt(() => {
      for (const id of NODES) sim.machine(id).crash(/* powerLoss */ true);
    });
    sim.machine(survivor).start();
    await sim.until(() => sim.machine(survivor).node !== undefined);
    await sim.change({ kind: 'rescue', lost, absent: [] }, survivor);
  }

  testAfterEachWrite('a rescue keeps its data, and every write works again', async (scene) => {
    await rescue(scene);
    expectSaved(scene, survivor, await scene.untilReplicasEqual());
    await scene.expectWritable();
  });

  testAfterEachWrite('a lost node that returns deletes nothing', async (scene) => {
    const { sim } = scene;
    await rescue(scene);
    const returning = sim.machine(lost[0] as string);
    const contents = () => KEPT_RANGES.map((range) => returning.disk.entries(range));
    const before = contents();
    returning.start();
    await sim.sleep(5_000);
    expect([sim.serves(returning.id), contents()]).toEqual([false, before]);
  });
});

describe.each(['n1 n2', 'n1 n3', 'n1 n2 n3'])('when the records are damaged on %s', (ids) => {
  const damaged = ids.split(' ');
  const intact = NODES.find((id) => !damaged.includes(id));

  testAfterEachWrite('--accept-loss keeps the newest intact ones, if any', async (scene) => {
    const { sim, kv } = scene;
    await scene.interrupt(() => {
      for (const id of damaged) damageRecords(sim, id);
    });
    // A write that was under way may replace a damaged record, but no read may guess.
    for (const read of Object.values(READS))
      for (const value of await read(kv).catch(() => []))
        expect(scene.allowedValues).toContain(value);
    await sim.sleep(6_000);
    for (const id of damaged)
      await sim
        .node(id)
        .maintenance.recordRepair.acceptLoss(() => {}, new AbortController().signal);
    // A replica abstains from quorums for a key while its record is damaged.
    await sim.until(() => !sim.world.isAbstaining());
    const values = await scene.untilReplicasEqual();
    if (intact !== undefined) expectSaved(scene, intact, values);
    else for (const value of values) expect([undefined, 'new']).toContain(value);
    await scene.expectWritable();
  });
});

test.each(Object.entries(WRITES))(
  'after a membership change, a write of the kind %s survives if its only two holders start once without their volumes',
  (_, write) =>
    onNodes(
      'aaa',
      async (sim) => {
        // Makes the kind `intents` really use intents, and not a stage.
        keepDistantKeyUnstaged();
        await sim.change(adding('n4', /* zone */ 'a'));
        const [third = '', ...holders] = idsOf(
          sim.world.members.layout.replicasOf(PARTITION),
        ).sort();
        const kv = await sim.connect();
        // The third replica refuses to store the key, and the decision of any transaction.
        refusals().writes.add(`${third} key`).add(`${third} decision`);
        await write(kv, ['key'], { value: 'new' });
        await sim.until(() => stagedOn(sim) === '');
        expect(sim.has(third)).toBe(false);

        // Both holders start on an empty disk first, and then on their own disk again.
        for (const isMounted of [false, true]) {
          for (const machine of holders.map((id) => sim.machine(id))) {
            machine.crash(/* powerLoss */ true);
            const empty = new SimDisk(createStream(1, machine.id), sim.world.shape.disk);
            machine.standIn = isMounted ? undefined : empty;
            machine.start();
          }
          await sim.sleep(10_000);
          expect(await resultOf(kv.get('key'))).toBe('NO_QUORUM');
        }
        // Neither holder serves until the operator vouches for one folder with `--trust-folder`.
        restartTrusted(sim, holders[0] as string);
        await sim.until(() => holders.every((id) => sim.serves(id)));
        expect(await kv.get('key', { consistency: 'LINEARIZABLE' })).toBe('new');
      },
      { spares: 1 },
    ),
);

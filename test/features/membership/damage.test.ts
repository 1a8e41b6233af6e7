// Membership changes and rebuilds in a simulated cluster in which the record of `KEY` is damaged.
//
// `sim.damage` flips a bit of the record and lets the replica notice, whereas `disk.flipBit` goes
// unnoticed until the record is read. `sim.has` tells whether a node's disk has the record.
// `sim.begin` starts a change, and `sim.change` also waits for its end.

import { describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { StoreError } from '../../../src/io/ports/store.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import {
  adding,
  KEY,
  withChangingCluster,
  removing,
  replacing,
  type ChangingCluster,
} from './changing-cluster.js';

const isOfKey = (storeKey: Uint8Array) => Buffer.compare(storeKey, recordKey(KEY)) === 0;

// At the switch, n1 promises a ballot for the key, and the record on n2 is damaged. A change must
// settle that promise by a round, but in each case the round needs n2 for its majority.
test.each([
  // Each row: the case, the zone of each node, the change, and the node with the damage.
  ['three replicas become two', 'abc', removing('n3'), 'n2'],
  ['one of two replicas is replaced', 'ab', replacing('n2', 'n3'), 'n2'],
  ['two replicas become three', 'ab', adding('n3', /* zone */ 'b'), 'n2'],
])(
  'a change in which %s ends although a key with an open promise is damaged',
  (_, zones, change, damaged) =>
    withChangingCluster({ zones: zones.split(''), spares: 1, antiEntropyMs: 500 }, async (sim) => {
      const kv = await sim.connect();
      await kv.put('key', 'value', { consistency: 'ALL' });
      const { memberList } = sim.node(damaged).replica;
      const learn = memberList.learn.bind(memberList);
      memberList.learn = (later) => {
        // Only a switched member list has `before`.
        if (later.before === undefined) return learn(later);
        memberList.learn = learn;
        sim.damage(damaged, 'key');
        const ballot = { wallMs: sim.wallMs, logical: 0, writerHi: 1, writerLo: 1 };
        sim
          .node('n1')
          .replica.promises.raise(KEY, hashKey(KEY, /* keyGroups */ false), encodeVersion(ballot));
        return learn(later);
      };
      await sim.change(change);
      // A replica abstains from quorums for a key until its damaged record is repaired.
      await sim.until(() => !sim.world.isAbstaining());
      expect(await kv.get('key', { consistency: 'LINEARIZABLE' })).toBe('value');
    }),
);

/** Runs a scene on the nodes n1 and n2, which both store the key. */
const withTwoReplicas = (scene: (sim: ChangingCluster) => Promise<void>) =>
  withChangingCluster({ zones: ['a', 'b'], spares: 0, antiEntropyMs: 500 }, async (sim) => {
    await sim.store(['n1', 'n2'], 'key', 'value');
    await scene(sim);
  });

describe('a replica that a change leaves as the only one', () => {
  test('first finds and repairs a damaged record', () =>
    withTwoReplicas(async (sim) => {
      sim.machine('n1').disk.flipBit(isOfKey);
      await sim.change(removing('n2'));
      expect([...sim.world.damagedKeys()]).toEqual([]);
      expect(sim.has('n1')).toBe(true);
    }));

  test('first gets back a record that its disk has lost', () =>
    withTwoReplicas(async (sim) => {
      const { disk } = sim.machine('n1');
      const contents = disk.backup();
      contents.delete(Buffer.from(recordKey(KEY)).toString('latin1'));
      disk.restore(contents);
      await sim.change(removing('n2'));
      expect(sim.has('n1')).toBe(true);
    }));

  test('holds up the switch if it cannot read its disk, so that the change can be aborted', () =>
    withTwoReplicas(async (sim) => {
      const { disk } = sim.machine('n1');
      const getMany = disk.getMany.bind(disk);
      disk.getMany = (keys, user) =>
        keys.some(isOfKey) ? Promise.reject(new StoreError('failed', 'EIO')) : getMany(keys, user);
      await sim.begin(removing('n2'));
      await sim.until(() => sim.node('n1').reconfiguration.report().waitReason.includes('EIO'));
      await sim.change({ kind: 'abort', absent: [] });
      expect(sim.list.members).toHaveLength(2);
    }));
});

/**
 * Expects that the node `waiting` advises `--accept-loss`, and then accepts the loss on n1. Returns
 * for each damaged record whether it was replaced with an intact copy.
 */
async function acceptLoss(sim: ChangingCluster, waiting: string): Promise<boolean[]> {
  await sim.sleep(10_000);
  expect(sim.node(waiting).reconfiguration.report().waitReason).toContain('--accept-loss');
  const wereReplaced: boolean[] = [];
  await sim
    .node('n1')
    .maintenance.recordRepair.acceptLoss(
      ({ copied }) => wereReplaced.push(copied),
      new AbortController().signal,
    );
  return wereReplaced;
}

describe('damage that cannot be repaired', () => {
  test('holds up the replacement of a dead node until its loss is accepted', () =>
    withChangingCluster({ spares: 1, antiEntropyMs: 500 }, async (sim) => {
      await sim.store(['n1', 'n2', 'n3'], 'key', 'value');
      sim.machine('n3').crash(/* powerLoss */ true);
      sim.damage('n1', 'key');
      await sim.begin(replacing('n3', 'n4', /* dead */ 'n3'));
      expect(await acceptLoss(sim, 'n1')).toEqual([true]);
      await sim.untilChangeEnds();
      expect(sim.has('n4')).toBe(true);
    }));

  test('holds up a rebuild until its loss is accepted', () =>
    withChangingCluster({ spares: 0, antiEntropyMs: 500 }, async (sim) => {
      await sim.store(['n1', 'n2', 'n3'], 'key', 'value');
      sim.machine('n1').disk.flipBit(isOfKey);
      sim.wipe('n3');
      expect(await acceptLoss(sim, 'n3')).toEqual([true]);
      await sim.until(() => sim.serves('n3'));
      expect(sim.has('n3')).toBe(true);
    }));

  test('does not block anti-entropy between other nodes while it holds up a rebuild', () =>
    withChangingCluster({ spares: 0, antiEntropyMs: 500 }, async (sim) => {
      await sim.store(['n1', 'n2', 'n3'], 'key', 'value');
      sim.machine('n1').disk.flipBit(isOfKey);
      sim.wipe('n3');
      await sim.until(
        () =>
          sim.machine('n3').node?.reconfiguration.report().waitReason.includes('damaged') === true,
      );
      const [withN2] = await sim.node('n1').maintenance.antiEntropy.repair(sim.deadlineOn('n1'));
      expect(withN2?.result?.end).toBe('complete');
    }));

  test('holds up the growth of a single node until its loss is accepted', () =>
    withChangingCluster({ zones: ['a'], spares: 1, antiEntropyMs: 500 }, async (sim) => {
      await sim.store(['n1'], 'key', 'value');
      sim.machine('n1').disk.flipBit(isOfKey);
      await sim.begin(adding('n2'));
      expect(await acceptLoss(sim, 'n1')).toEqual([false]);
      await sim.untilChangeEnds();
      const kv = await sim.connect();
      await kv.put('key', 'again');
      expect(await kv.get('key')).toBe('again');
    }));
});

import { describe, expect, test } from 'vitest';
import { hash32 } from '../../../src/core/records/hash.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { StoreError } from '../../../src/io/ports/store.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import {
  adding,
  KEY,
  onChangeStage,
  removing,
  replacing,
  type ChangeStage,
} from './change-stage.js';

const isOfKey = (storeKey: Uint8Array) => Buffer.compare(storeKey, recordKey(KEY)) === 0;

// In each case no round of the key can end the promise while the record is damaged.
test.each([
  ['three replicas become two', 'abc', removing('n3'), 'n2'],
  ['one of two replicas is replaced', 'ab', replacing('n2', 'n3'), 'n2'],
  ['two replicas become three', 'ab', adding('n3', 'b'), 'n2'],
])('a change ends despite a damaged record with a promise, if %s', (_, zones, change, damaged) =>
  onChangeStage({ zones: zones.split(''), spares: 1, antiEntropyMs: 500 }, async (stage) => {
    const kv = await stage.connect();
    await kv.put('key', 'value', { consistency: 'ALL' });
    const { list } = stage.node(damaged).replica;
    const learn = list.learn.bind(list);
    list.learn = (later) => {
      if (later.before === undefined) return learn(later);
      list.learn = learn;
      stage.damage(damaged, 'key');
      const ballot = { wallMs: stage.wallMs, logical: 0, writerHi: 1, writerLo: 1 };
      stage.node('n1').replica.promises.raise(KEY, hash32(KEY), encodeVersion(ballot));
      return learn(later);
    };
    await stage.change(change);
    await stage.until(() => !stage.world.isAbstaining());
    expect(await kv.get('key', { consistency: 'LINEARIZABLE' })).toBe('value');
  }),
);

const onTwo = (scene: (stage: ChangeStage) => Promise<void>) =>
  onChangeStage({ zones: ['a', 'b'], spares: 0, antiEntropyMs: 500 }, async (stage) => {
    await stage.store(['n1', 'n2'], 'key', 'value');
    await scene(stage);
  });

describe('a replica that will be the only one', () => {
  test('first finds and repairs a damaged record', () =>
    onTwo(async (stage) => {
      stage.machine('n1').disk.flipBit(isOfKey);
      await stage.change(removing('n2'));
      expect([...stage.world.damagedKeys()]).toEqual([]);
      expect(stage.has('n1')).toBe(true);
    }));

  test('first gets back a record that its disk has lost', () =>
    onTwo(async (stage) => {
      const { disk } = stage.machine('n1');
      const contents = disk.backup();
      contents.delete(Buffer.from(recordKey(KEY)).toString('latin1'));
      disk.restore(contents);
      await stage.change(removing('n2'));
      expect(stage.has('n1')).toBe(true);
    }));

  test('holds up the switch if it cannot read its disk, so that the change can be aborted', () =>
    onTwo(async (stage) => {
      const { disk } = stage.machine('n1');
      const getMany = disk.getMany.bind(disk);
      disk.getMany = (keys, user) =>
        keys.some(isOfKey) ? Promise.reject(new StoreError('failed', 'EIO')) : getMany(keys, user);
      await stage.begin(removing('n2'));
      await stage.until(() => stage.node('n1').reconfiguration.report().obstacle.includes('EIO'));
      await stage.change({ kind: 'abort', absent: [] });
      expect(stage.list.members).toHaveLength(2);
    }));
});

/** Waits until `waiting` names the way out, and takes it on n1. */
async function acceptLoss(stage: ChangeStage, waiting: string): Promise<boolean[]> {
  await stage.sleep(10_000);
  expect(stage.node(waiting).reconfiguration.report().obstacle).toContain('--accept-loss');
  const copies: boolean[] = [];
  await stage
    .node('n1')
    .maintenance.recordRepair.acceptLoss(
      ({ copied }) => copies.push(copied),
      new AbortController().signal,
    );
  return copies;
}

describe('damage that cannot be repaired', () => {
  test('holds up the replacement of a dead node until its loss is accepted', () =>
    onChangeStage({ spares: 1, antiEntropyMs: 500 }, async (stage) => {
      await stage.store(['n1', 'n2', 'n3'], 'key', 'value');
      stage.machine('n3').crash(true);
      stage.damage('n1', 'key');
      await stage.begin(replacing('n3', 'n4', 'n3'));
      expect(await acceptLoss(stage, 'n1')).toEqual([true]);
      await stage.over();
      expect(stage.has('n4')).toBe(true);
    }));

  test('holds up a rebuild until its loss is accepted', () =>
    onChangeStage({ spares: 0, antiEntropyMs: 500 }, async (stage) => {
      await stage.store(['n1', 'n2', 'n3'], 'key', 'value');
      stage.machine('n1').disk.flipBit(isOfKey);
      stage.wipe('n3');
      expect(await acceptLoss(stage, 'n3')).toEqual([true]);
      await stage.until(() => stage.serves('n3'));
      expect(stage.has('n3')).toBe(true);
    }));

  test('holds up no comparison of other nodes while a rebuild waits for it', () =>
    onChangeStage({ spares: 0, antiEntropyMs: 500 }, async (stage) => {
      await stage.store(['n1', 'n2', 'n3'], 'key', 'value');
      stage.machine('n1').disk.flipBit(isOfKey);
      stage.wipe('n3');
      await stage.until(
        () =>
          stage.machine('n3').node?.reconfiguration.report().obstacle.includes('damaged') === true,
      );
      const [withN2] = await stage
        .node('n1')
        .maintenance.antiEntropy.repair(stage.deadlineOn('n1'));
      expect(withN2?.result?.end).toBe('complete');
    }));

  test('holds up the growth of a single node until its loss is accepted', () =>
    onChangeStage({ zones: ['a'], spares: 1, antiEntropyMs: 500 }, async (stage) => {
      await stage.store(['n1'], 'key', 'value');
      stage.machine('n1').disk.flipBit(isOfKey);
      await stage.begin(adding('n2'));
      expect(await acceptLoss(stage, 'n1')).toEqual([false]);
      await stage.over();
      const kv = await stage.connect();
      await kv.put('key', 'again');
      expect(await kv.get('key')).toBe('again');
    }));
});

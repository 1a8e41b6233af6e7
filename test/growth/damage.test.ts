import { expect, test } from 'vitest';
import { hash32 } from '../../src/core/records/hash.js';
import { encodeVersion } from '../../src/core/records/version.js';
import { recordKey } from '../../src/replica/store/layout.js';
import { adding, KEY, onChangeStage, removing, replacing } from './change-stage.js';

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

test('the last replica of a key finds and repairs its damage before the other one leaves', () =>
  onChangeStage({ zones: ['a', 'b'], spares: 0, antiEntropyMs: 500 }, async (stage) => {
    await stage.store(['n1', 'n2'], 'key', 'value');
    stage.machine('n1').disk.flipBit((storeKey) => Buffer.compare(storeKey, recordKey(KEY)) === 0);
    await stage.change(removing('n2'));
    expect([...stage.world.damagedKeys()]).toEqual([]);
    expect(stage.has('n1')).toBe(true);
  }));

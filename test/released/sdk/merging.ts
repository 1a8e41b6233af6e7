import assert from 'node:assert/strict';
import type * as Q from 'quorate';

export async function mergingTypes(kv: Q.Patterns<string>): Promise<void> {
  const counter: Q.MergingCounter = kv.mergingCounter('likes', { consistency: 'QUORUM' });
  await counter.add();
  await counter.add(2);
  assert.equal(await counter.get(), 3);
  const set: Q.MergingSet = kv.mergingSet('tags', { consistency: 'QUORUM' });
  await set.add('a');
  assert.deepEqual([await set.has('a'), await set.values()], [true, new Set('a')]);
  assert.ok(await set.delete('a'));
  const map: Q.MergingMap<number> = kv.mergingMap('cart', { consistency: 'QUORUM' });
  await map.set('tea', 1);
  assert.deepEqual([await map.get('tea'), await map.getAll('tea')], [1, [1]]);
  assert.deepEqual(await map.entries(), new Map([['tea', 1]]));
  assert.ok(await map.delete('tea'));
}

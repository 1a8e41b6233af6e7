// Tests the CRDTs: merging counters, sets and maps. Each connection adds to a counter through a key
// of its own, and a read compacts the keys that have been idle for an hour.

import fc from 'fast-check';
import { expect, test, vi } from 'vitest';
import { Keyspace } from '../../../src/client/keyspace.js';
import { KvError } from '../../../src/index.js';
import { HOUR_MS, sharedStore, upTo } from '../../support/shared-store.js';

const shared = sharedStore();

test('the changes on both sides of a network partition are merged, and an add wins over a delete', async () => {
  const whole = shared.kv.with({ consistency: 'ALL' });
  const left = await shared.connect({ nodes: ['n1'], consistency: 'ONE' });
  const right = await shared.connect({ nodes: ['n2'], consistency: 'ONE' });
  for (const member of ['again', 'gone']) await whole.mergingSet('s').add(member);
  await whole.mergingMap('m').set('f', 'before');
  shared.store.partition('n1');
  await Promise.all(upTo(100).map(() => left.mergingCounter('c').add()));
  await right.mergingCounter('c').add(-3);
  await right.mergingCounter('c').add(-4);
  await left.mergingSet('s').add('again');
  for (const member of ['again', 'gone']) await right.mergingSet('s').delete(member);
  await right.mergingSet('s').add('new');
  await left.mergingMap('m').set('f', 'left');
  await right.mergingMap('m').set('f', 'right');
  expect(await left.mergingCounter('c').get()).toBe(100);

  await shared.store.heal();
  // 100 - 3 - 4, in one key for each of the two connections.
  expect([await whole.mergingCounter('c').get(), await whole.count('counter/c/')]).toEqual([93, 2]);
  expect(await whole.mergingSet('s').values()).toEqual(new Set(['again', 'new']));
  // A map keeps concurrent values, until a later `set` replaces them all.
  expect(new Set(await whole.mergingMap('m').getAll('f'))).toEqual(new Set(['left', 'right']));
  await whole.mergingMap('m').set('f', 'both');
  expect(await whole.mergingMap('m').getAll('f')).toEqual(['both']);
});

test.each([true, false])(
  'an addition with an unknown outcome is counted once after the next addition (stored: %s)',
  async (isStored) => {
    const counter = shared.kv.mergingCounter(`unknown/${isStored}`);
    await counter.add(1);
    // `Keyspace` implements `Kv`. Its next put times out, with or without having stored the value.
    const put = vi.spyOn(Keyspace.prototype, 'put');
    put.mockImplementationOnce(async function (this: Keyspace<unknown>, key, value) {
      put.mockRestore();
      if (isStored) await this.put(key, value);
      throw new KvError('TIMED_OUT', 'No answer came.', { outcome: 'unknown' });
    });
    await expect(counter.add(10)).rejects.toMatchObject({ outcome: 'unknown' });
    expect(await counter.get()).toBe(isStored ? 11 : 1);
    await counter.add(100);
    expect(await counter.get()).toBe(111);
  },
);

// Each row names the call of the compaction that fails. With `no`, nothing fails.
test.each(['no', 'cas', 'delete'] as const)(
  'a read compacts idle keys of a counter, and counts each key once (failing call: %s)',
  async (failing) => {
    const kv = shared.kv.namespace(`${failing}/`);
    const counter = kv.mergingCounter('c');
    await counter.add(1_000);
    // The keys of 20 other connections, each of which has added 1.
    await kv.putMany(upTo(20).map((i) => [`counter/c/#${i}`, '1']));
    expect([await counter.get(), await kv.count('')]).toEqual([1_020, 21]);
    await shared.store.advance(2 * HOUR_MS);
    if (failing !== 'no') {
      // A compaction writes one key with the sum (`cas`), and then deletes the idle keys
      // (`delete`).
      await using other = await shared.connect();
      const spy = vi.spyOn(Keyspace.prototype, failing);
      spy.mockRejectedValue(new KvError('TIMED_OUT', 'No answer came.'));
      const sum = await other.namespace(`${failing}/`).mergingCounter('c').get();
      spy.mockRestore();
      expect([sum, await kv.count('')]).toEqual([1_020, failing === 'cas' ? 21 : 22]);
    }
    expect(await Promise.all(upTo(3).map(() => counter.get()))).toEqual([1_020, 1_020, 1_020]);
    await counter.add(100);
    expect([await counter.get(), await kv.count('')]).toEqual([1_120, 2]);
  },
);

test('a read of a counter misses nothing if another read compacts it meanwhile', async () => {
  const counter = shared.kv.mergingCounter('overtaken');
  await shared.kv.putMany(upTo(20).map((i) => [`counter/overtaken/#${i}`, '1']));
  await shared.store.advance(2 * HOUR_MS);
  // While the outer read fetches the compacted sum, and finds none, another read compacts the
  // counter.
  const read = vi.spyOn(Keyspace.prototype, 'getEntry').mockImplementationOnce(async () => {
    read.mockRestore();
    await counter.get();
    return undefined;
  });
  expect([await counter.get(), await shared.kv.count('counter/overtaken/')]).toEqual([20, 1]);
});

test('without faults, a merging map behaves like a Map, whatever characters its fields contain', async () => {
  const field = fc.constantFrom('', 'a', 'a/', 'a"/', 'ä', '__proto__');
  const steps = fc.array(fc.tuple(field, fc.option(fc.nat())));
  let run = 0;
  const property = fc.asyncProperty(steps, async (list) => {
    const map = shared.kv.mergingMap<number>(`law/${run++}`);
    const model = new Map<string, number>();
    for (const [name, value] of list) {
      if (value === null) expect(await map.delete(name)).toBe(model.delete(name));
      else await map.set(name, value).then(() => model.set(name, value));
    }
    expect(await map.entries()).toEqual(model);
  });
  await fc.assert(property, { seed: 1, numRuns: 10 });
});

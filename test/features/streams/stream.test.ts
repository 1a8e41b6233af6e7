import { expect, test } from 'vitest';
import { all, INVALID, sharedStore, upTo } from '../../support/shared-store.js';

const at = sharedStore();

test('an append succeeds only at the expected length, and once under its id', async () => {
  const stream = at.kv.stream<string>('order');
  await at.kv.stream('order/at').append(['of another stream']);
  const first = () => stream.append(['a', 'b', 'c'], { expected: 0, id: 'first' });
  await first();
  for (const expected of [0, 1, 2, 4]) {
    expect(await stream.append(['x'], { expected })).toEqual({ appended: false, length: 3 });
  }
  expect(await stream.append(['d'], { expected: 3 })).toEqual({ appended: true, length: 4 });
  expect(await first()).toEqual({ appended: true, length: 3 });
  const events = ['a', 'b', 'c', 'd'].map((event, position) => ({ event, position }));
  for (const from of upTo(6)) expect(await all(stream.read({ from }))).toEqual(events.slice(from));
});

test('a watcher gets the appends of rivals whole, once and in order, while a node dies', async () => {
  const stream = at.kv.stream<string>('rivals');
  const seen: string[] = [];
  const watching = (async () => {
    for await (const { event } of stream.watch()) if (seen.push(event) === 36) break;
  })();
  const acknowledged: string[] = [];
  const write = async (writer: number) => {
    const own = (await at.connect()).stream<string>('rivals');
    for (const n of upTo(6)) {
      if (writer === 0 && n === 3) void at.store.kill('n2');
      const pair = [`${writer}.${n}a`, `${writer}.${n}b`] as const;
      const { length } = await own.append(pair);
      [acknowledged[length - 2], acknowledged[length - 1]] = pair;
    }
  };
  await Promise.all([watching, ...upTo(3).map(write)]);
  expect([seen, await stream.length()]).toEqual([acknowledged, 36]);
});

test('a snapshot is neither replaced by an older one nor ahead of the stream', async () => {
  const stream = at.kv.stream<number, string>('snapshots');
  await stream.append([1, 2]);
  await stream.saveSnapshot({ state: 'new', length: 2 });
  await stream.saveSnapshot({ state: 'old', length: 1 });
  await expect(stream.saveSnapshot({ state: '?', length: 3 })).rejects.toMatchObject(INVALID);
  expect(await stream.loadSnapshot()).toEqual({ state: 'new', length: 2 });
});

test('a read never passes over a missing event', async () => {
  const stream = at.kv.stream('gap');
  for (const n of upTo(3)) await stream.append([n]);
  await at.kv.delete('stream/gap/#at/0000000000000001');
  await expect(all(stream.read())).rejects.toThrow('the event at 1 was deleted');
});

test('an empty append, an id without a place and a name with # are refused', async () => {
  await expect(at.kv.stream('s').append([])).rejects.toMatchObject(INVALID);
  await expect(at.kv.stream('s').append([1], { id: 'a' })).rejects.toMatchObject(INVALID);
  expect(() => at.kv.stream('a#b')).toThrow('name:');
});

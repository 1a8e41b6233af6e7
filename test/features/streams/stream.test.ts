// The basics of streams, on three nodes that all tests share. An append's events are stored under
// `stream/NAME/#at/POSITION`.
import { expect, test } from 'vitest';
import { all, INVALID, sharedStore, upTo } from '../../support/shared-store.js';

const shared = sharedStore();

test('an append succeeds only at the expected length, and takes effect once for each id', async () => {
  const stream = shared.kv.stream<string>('order');
  // A stream with a similar name, whose keys must not be mistaken for those of `order`.
  await shared.kv.stream('order/at').append(['of another stream']);
  const first = () => stream.append(['a', 'b', 'c'], { expected: 0, id: 'first' });
  await first();
  for (const expected of [0, 1, 2, 4]) {
    expect(await stream.append(['x'], { expected })).toEqual({ appended: false, length: 3 });
  }
  expect(await stream.append(['d'], { expected: 3 })).toEqual({ appended: true, length: 4 });
  // The repeated append gets its original result.
  expect(await first()).toEqual({ appended: true, length: 3 });
  const events = ['a', 'b', 'c', 'd'].map((event, position) => ({ event, position }));
  for (const from of upTo(6))
    expect(await all(stream.read({ from }))).toMatchObject(events.slice(from));
});

test('a watcher gets the appends of three writers whole, once and in order, while a node dies', async () => {
  const stream = shared.kv.stream<string>('rivals');
  const eventCount = 3 * 6 * 2; // Three writers make six appends of two events each.
  const seen: string[] = [];
  const watching = (async () => {
    for await (const { event } of stream.watch()) if (seen.push(event) === eventCount) break;
  })();
  const acknowledged: string[] = [];
  const write = async (writer: number) => {
    const own = (await shared.connect()).stream<string>('rivals');
    for (const n of upTo(6)) {
      if (writer === 0 && n === 3) void shared.store.kill('n2');
      const pair = [`${writer}.${n}a`, `${writer}.${n}b`] as const;
      const { length } = await own.append(pair);
      [acknowledged[length - 2], acknowledged[length - 1]] = pair;
    }
  };
  await Promise.all([watching, ...upTo(3).map(write)]);
  expect([seen, await stream.length()]).toEqual([acknowledged, eventCount]);
});

test('a snapshot is neither replaced by an older one nor ahead of the stream', async () => {
  const stream = shared.kv.stream<number, string>('snapshots');
  await stream.append([1, 2]);
  await stream.saveSnapshot({ state: 'new', length: 2 });
  await stream.saveSnapshot({ state: 'old', length: 1 });
  await expect(stream.saveSnapshot({ state: '?', length: 3 })).rejects.toMatchObject(INVALID);
  expect(await stream.loadSnapshot()).toEqual({ state: 'new', length: 2 });
});

test('saving the stored snapshot again writes nothing', async () => {
  const stream = shared.kv.stream<number, string>('resaved');
  await stream.append([1]);
  const save = async (state: string) => {
    await stream.saveSnapshot({ state, length: 1 });
    return (await shared.kv.getEntry('stream/resaved/#snapshot/last'))?.version;
  };
  const first = await save('same');
  expect(await save('same')).toEqual(first);
  expect(await save('other')).not.toEqual(first);
});

test('of many concurrent snapshots, the longest stays, also while the stream is trimmed', async () => {
  const stream = shared.kv.stream<number, number>('racing');
  await stream.append(upTo(200));
  const save = (length: number) => stream.saveSnapshot({ state: length, length });
  await Promise.all([
    ...upTo(200).map((n) => save(n + 1)),
    ...upTo(5).map((n) => stream.trim({ before: n + 1 })),
  ]);
  expect(await stream.loadSnapshot()).toEqual({ state: 200, length: 200 });
});

test('a read never passes over a missing event', async () => {
  const stream = shared.kv.stream('gap');
  for (const n of upTo(3)) await stream.append([n]);
  await shared.kv.delete('stream/gap/#at/0000000000000001');
  await expect(all(stream.read())).rejects.toThrow('lacks the event at 1');
});

test('an empty append, an id without expected, and a name with # are refused', async () => {
  await expect(shared.kv.stream('s').append([])).rejects.toMatchObject(INVALID);
  await expect(shared.kv.stream('s').append([1], { id: 'a' })).rejects.toMatchObject(INVALID);
  expect(() => shared.kv.stream('a#b')).toThrow('name:');
});

// Tests details of the public API that ordinary applications rely on: values that are changed in
// place, copied or serialized, values that cannot be decoded, and callbacks that throw.
//
// `store` is a real node in this process. `withSimCluster(nodes, ...)` runs simulated nodes in
// virtual time, where `sim.until` waits for a condition, and returns how many milliseconds that
// took. `all` collects the items of an iterable.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { inspect } from 'node:util';
import * as v from 'valibot';
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from 'vitest';
import { bytesCodec, ERROR_CODES, json, type Kv, type ScanOptions } from '../../../src/index.js';
import { startTestStore, type TestStore } from '../../../src/testing/test-store.js';
import { ROOT } from '../../support/paths.js';
import { all } from '../../support/shared-store.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';

let store: TestStore;
let namespaceCount = 0;
beforeAll(async () => {
  store = await startTestStore();
});
afterAll(() => store.close());
afterEach(() => void vi.restoreAllMocks());

const newNamespace = (): Kv<string> =>
  store.kv.with({ timeoutMs: 40_000 }).namespace(`${namespaceCount++}/`);
const first = <T>(items: AsyncIterable<T>) => items[Symbol.asyncIterator]().next();
const accounts = (kv: Kv<string>) => kv.withCodec(json<{ balance: number }>());

describe('atomic', () => {
  test('stores an object or bytes that were changed in place', async () => {
    const kv = newNamespace();
    await accounts(kv).put('a', { balance: 100 });
    const { changed } = await accounts(kv).atomic(
      'a',
      (current) => current && Object.assign(current, { balance: 70 }),
    );
    expect([changed, await kv.get('a')]).toEqual([true, '{"balance":70}']);
    await kv.withCodec(bytesCodec).atomic('a', (bytes) => bytes?.fill(0x78));
    // 0x78 is the letter x.
    expect(await kv.get('a')).toBe('x'.repeat('{"balance":70}'.length));
  });

  test('writes nothing for an equal value, nor for an untouched one that a schema has converted', async () => {
    const kv = newNamespace();
    await kv.put('a', '{"balance":1}');
    expect((await accounts(kv).atomic('a', () => ({ balance: 1 }))).changed).toBe(false);
    await kv.put('a', '{ "n": "1", "more": true }');
    for (const n of [v.string(), v.pipe(v.string(), v.transform(Number))]) {
      const checked = kv.withCodec(json(v.object({ n })));
      expect((await checked.atomic('a', (current) => current)).changed).toBe(false);
    }
  });

  test('writes nothing if the callback returns an equal new object, although the key expires', async () => {
    const kv = accounts(newNamespace());
    const { expiresAtMs } = await kv.put('a', { balance: 1 }, { ttlMs: 3_600_000 });
    await kv.atomic('a', (current) => current);
    expect((await kv.atomic('a', () => ({ balance: 1 }))).changed).toBe(false);
    expect((await kv.getEntry('a'))?.expiresAtMs).toBe(expiresAtMs);
  });

  test.each<[string, (kv: Kv<string>, value: string) => Promise<unknown>]>([
    ['one key', (kv, value) => kv.atomic('k', () => value, { timeoutMs: 1 })],
    ['several keys', (kv, value) => kv.atomic(['k', 'l'], () => [value, value], { timeoutMs: 1 })],
  ])('on %s does not blame other clients for a timeout that had no conflicts', (_name, update) =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await sim.connect();
      // The later calls time out while they wait for this one.
      void kv.atomic('k', () => 'ahead');
      await sim.sleep(0.1);
      const calls = Array.from({ length: 40 }, (_, n) => update(kv, `${n}`).catch(String));
      const messages = (await Promise.all(calls)).filter((end) => typeof end === 'string').join();
      expect(messages).toContain("waiting for this connection's other calls");
      // The message for conflicts would say how many times the call has lost a conflict.
      expect(messages).not.toContain('0 times');
    }),
  );
});

test('a value that is changed after the call is stored as it was at the call', async () => {
  const kv = newNamespace();
  const value = { n: 1 };
  const bytes = Buffer.from('1');
  const stream = kv.stream('s');
  const saga = kv.saga('s', [{ name: 'a', run: ({ input }) => input }]);
  const calls = Promise.all([
    saga.run('1', value),
    stream.append([value]),
    stream.saveSnapshot({ state: value, length: 0 }),
    kv.mergingMap('m').set('f', value),
    kv.withCodec(bytesCodec).put('put', bytes),
    kv.withCodec(bytesCodec).session().put('session', bytes),
  ]);
  value.n = 2;
  bytes.fill('2');
  expect((await calls)[0]).toEqual({ state: 'done', results: { a: { n: 1 } } });
  expect(await all(stream.read())).toMatchObject([{ position: 0, event: { n: 1 } }]);
  expect((await stream.loadSnapshot())?.state).toEqual({ n: 1 });
  expect(await kv.mergingMap('m').get('f')).toEqual({ n: 1 });
  expect(await kv.getMany(['put', 'session'])).toEqual(['1', '1']);
});

test('keyText survives a spread and JSON, and a key that is not UTF-8 breaks neither', async () => {
  const kv = newNamespace();
  await kv.putMany([
    ['a', ''],
    ['ü', ''],
    [Uint8Array.of(0xff), ''],
  ]);
  const entries: object[] = await all(kv.scan());
  for await (const change of kv.watch({ key: 'a' })) {
    if (change.type === 'put' && entries.push(change)) break;
  }
  const texts = entries.map(
    (entry) => JSON.parse(JSON.stringify({ ...entry })) as { keyText?: string },
  );
  expect(texts.map(({ keyText }) => keyText)).toEqual(['a', 'ü', undefined, 'a']);
  expect(() => (entries[2] as { keyText: string }).keyText).toThrow('UTF-8');
});

test('the fencing token of a lock or leadership survives a spread and JSON', async () => {
  await using lock = await newNamespace().lock('l');
  await using term = await newNamespace().election('e').campaign('me');
  expect(JSON.parse(JSON.stringify([{ ...lock }, term]))).toEqual([
    { name: 'l', token: lock.token },
    { value: 'me', token: term.token },
  ]);
});

test.each<[string, (kv: Kv<number>) => Promise<unknown>]>([
  ['get', (kv) => kv.get('bad')],
  ['getMany', (kv) => kv.getMany(['bad'])],
  ['scan', async (kv) => (await all(kv.scan()))[0]?.value],
  ['cas', (kv) => kv.cas('bad', { expect: 'absent' }, 1)],
  ['atomic', (kv) => kv.atomic('bad', () => 1)],
  ['atomic of several keys', (kv) => kv.atomic(['bad'], () => [1])],
  ['snapshot', (kv) => kv.snapshot(['bad'])],
  ['commit', (kv) => kv.transaction().check('bad', 'absent').put('k', 1).commit()],
  ['a counter', (kv) => kv.counter('bad').add()],
  ['a session', (kv) => kv.session().get('bad')],
  ['cached', async (kv) => (await kv.cached()).get('bad')],
])('%s names the key of a value that does not decode', async (_name, call) => {
  const kv = newNamespace();
  await kv.put('bad', '{');
  await expect(call(kv.withCodec(json<number>()))).rejects.toThrow(/key "\d+\/bad"/);
});

describe('a scan', () => {
  test.each<[ScanOptions, string]>([
    [{ prefix: 'b', after: 'b1', limit: 1 }, 'b2'],
    [{ prefix: 'b', after: 'b3', reverse: true }, 'b2 b1'],
    [{ prefix: 'b', after: 'b3' }, ''],
    [{ prefix: 'b', after: 'a' }, 'b1 b2 b3'],
    [{ prefix: 'b', after: 'z' }, ''],
    [{ prefix: 'b', after: 'z', reverse: true }, 'b3 b2 b1'],
    [{ prefix: 'b', after: 'a', reverse: true }, ''],
    [{ prefix: 'b', after: '', reverse: true }, 'b3 b2 b1'],
    [{ gte: 'b2', lt: 'c', after: 'b25' }, 'b3'],
  ])('with the options %j returns the keys "%s"', async (options, keys) => {
    const kv = newNamespace();
    await kv.putMany(['a', 'a1', 'b1', 'b2', 'b3', 'c'].map((key) => [key, '']));
    const reused = { ...options };
    const scan = kv.scan(reused);
    // The scan has copied its options, so this has no effect.
    reused.after = 'changed';
    expect((await all(scan)).map(({ keyText }) => keyText).join(' ')).toBe(keys);
  });

  test('continues after a value that does not decode, which throws only when it is read', async () => {
    const kv = newNamespace();
    await kv.putMany(Object.entries({ a: 'true', b: 'False', c: 'false' }));
    const [a, bad, c] = await all(kv.withCodec(json<boolean>()).scan());
    expect([{ ...a }, { ...c }]).toMatchObject([{ value: true }, { value: false }]);
    expect(() => bad?.value).toThrow(/not JSON.*key "\d+\/b"/);
    expect(() => JSON.stringify(bad)).toThrow('is not JSON');
    expect(inspect(bad)).toContain('keyText');
    // The change of a watch behaves alike.
    for await (const change of kv.withCodec(json<boolean>()).watch({ key: 'b' })) {
      if (change.type !== 'put') continue;
      expect(() => ({ ...change })).toThrow('is not JSON');
      break;
    }
  });

  test('lets a merging map replace or delete a value that does not decode', async () => {
    const kv = newNamespace();
    const map = kv.mergingMap<number>('m');
    for (const field of 'ab') await map.set(field, 1);
    for (const { key } of await all(kv.scan())) await kv.put(key, 'False');
    await expect(map.get('a')).rejects.toThrow('not JSON');
    await expect(map.entries()).rejects.toThrow('not JSON');
    await map.set('a', 2);
    await map.delete('b');
    expect(await map.entries()).toEqual(new Map([['a', 2]]));
  });

  test('works where the default is LINEARIZABLE, but not if it asks for that level', async () => {
    const kv = newNamespace().with({ consistency: 'LINEARIZABLE' });
    await kv.mergingSet('s').add('a');
    await kv.mergingCounter('c').add(2);
    expect([await kv.mergingSet('s').has('a'), await kv.mergingCounter('c').get()]).toEqual([
      true,
      2,
    ]);
    expect([(await all(kv.scan())).length, await kv.count('')]).toEqual([2, 2]);
    await expect(first(kv.scan({ consistency: 'LINEARIZABLE' }))).rejects.toThrow('LINEARIZABLE');
  });
});

describe('a cached copy', () => {
  test('is not changed through a value that it has returned', async () => {
    const kv = accounts(newNamespace());
    await kv.put('a', { balance: 1 });
    await using copy = await kv.cached();
    Object.assign(copy.get('a') ?? {}, { balance: 2 });
    expect([...copy]).toEqual([['a', { balance: 1 }]]);
  });

  test('applies its timeout only to the initial load', () =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await sim.connect();
      await using copy = await kv.cached({ timeoutMs: 2_000 });
      await sim.sleep(3_000);
      await kv.put('a', '1');
      await sim.until(() => copy.has('a'));
      sim.machine('n1').crash(/* powerLoss */ false);
      await expect(kv.cached({ timeoutMs: 2_000 })).rejects.toMatchObject({ code: 'TIMED_OUT' });
    }));

  test('throws once its signal or its connection has ended it, but not after its own close', () =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await sim.connect();
      const ending = new AbortController();
      const [signaled, closed, left] = [
        await kv.cached({ signal: ending.signal }),
        await kv.cached(),
        await kv.cached(),
      ];
      ending.abort();
      await closed.close();
      await sim.until(() => signaled.signal.aborted);
      expect(() => signaled.get('a')).toThrow('has stopped updating');
      await kv.close();
      expect(() => left.has('a')).toThrow('has stopped updating');
      expect(closed.size).toBe(0);
    }));

  test('keeps calling onChange, although the callback fails', () =>
    withSimCluster(1, {}, async (sim) => {
      const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
      const kv = await sim.connect();
      await kv.putMany([
        ['a', '1'],
        ['b', '1'],
      ]);
      const changes: string[] = [];
      await using copy = await kv.cached({
        onChange(key, value) {
          if (changes.push(`${key}=${value}`) === 1) throw new Error('thrown');
          return Promise.reject(new Error('rejected'));
        },
      });
      await kv.put('a', '2');
      await sim.until(() => copy.get('a') === '2');
      sim.machine('n1').crash(/* powerLoss */ false);
      sim.machine('n1').start();
      await sim.sleep(3_000);
      await kv.delete('a');
      await sim.until(() => warn.mock.calls.length === 2);
      expect(changes).toEqual(['a=2', 'a=undefined']);
    }));

  test('calls onChange once for each value that expires, but not for a value that was never visible', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      await kv.put('early', 'v', { ttlMs: 1_000 });
      const changes: string[] = [];
      await using copy = await kv.cached({
        onChange: (key, value) => changes.push(`${key}=${value}`),
      });
      await kv.put('renewed', 'v', { ttlMs: 500 });
      await kv.put('renewed', 'v', { ttlMs: 2_000 });
      await kv.put('brief', 'v', { ttlMs: 1 });
      await sim.until(() => copy.size === 1 && !copy.has('early'));
      expect(await sim.until(() => changes.length === 2)).toBeLessThanOrEqual(100);
      await kv.delete('early');
      await sim.until(() => !copy.has('renewed'));
      await kv.put('renewed', 'v');
      await sim.sleep(1_000);
      expect(changes).toEqual(['renewed=v', 'early=undefined', 'renewed=undefined', 'renewed=v']);
    }));
});

/** Watches a stream past its three events. `remove` deletes their keys, as a restore might. */
async function watchThreeEvents() {
  const kv = newNamespace();
  const stream = kv.stream<string>('s');
  for (const event of 'abc') await stream.append([event]);
  const watch = stream.watch()[Symbol.asyncIterator]();
  for (const event of 'abc') expect((await watch.next()).value).toMatchObject({ event });
  const keys = (await all(kv.scan())).map(({ key }) => key);
  const remove = (from: number, to: number) =>
    Promise.all(keys.slice(from, to).map((key) => kv.delete(key, { consistency: 'LINEARIZABLE' })));
  return { stream, watch, remove };
}

describe('the watch of a stream', () => {
  test.each([
    [1, ''],
    [0, ''],
    [1, 'bcd'],
    [0, 'wxyz'],
  ])(
    'fails if the stream is rolled back to %i events, and then gets the events "%s"',
    async (kept, added) => {
      const { stream, watch, remove } = await watchThreeEvents();
      await remove(kept, 3);
      for (const event of added) await stream.append([event]);
      await expect(watch.next()).rejects.toThrow('rolled back');
    },
  );

  test('fails if it resumes beyond the end of a stream that was rolled back', async () => {
    const { stream, watch, remove } = await watchThreeEvents();
    await watch.return?.();
    await remove(1, 3);
    await expect(first(stream.watch({ from: 3 }))).rejects.toThrow('rolled back');
  });

  test('continues if only old events were deleted', async () => {
    const { stream, watch, remove } = await watchThreeEvents();
    await stream.append(['d', 'e']);
    await remove(0, 3);
    expect((await watch.next()).value).toMatchObject({ position: 3, event: 'd' });
    expect((await first(stream.watch({ from: 4 }))).value).toMatchObject({
      position: 4,
      event: 'e',
    });
  });
});

test('the guide lists every error code, and whether it is retryable', () => {
  const rows = readFileSync('src/client/docs/guide.md', 'utf8').matchAll(
    /^\| `([A-Z_]+)` +\| (yes|no) /gm,
  );
  expect(Object.fromEntries([...rows].map(([, code, word]) => [code, word === 'yes']))).toEqual(
    Object.fromEntries(
      Object.entries(ERROR_CODES).map(([code, { retryable }]) => [code, retryable]),
    ),
  );
});

test('an AbortController can be passed as the options of a call that takes a signal', async () => {
  const kv = newNamespace();
  const fired = new AbortController();
  fired.abort();
  const calls = [
    kv.get('k', fired),
    kv.session().get('k', fired),
    kv.counter('n').add(1, fired),
    kv.counter('n').get(fired),
    kv.tryLock('l', fired),
    kv.count('k', fired),
    kv.saga('s', [{ name: 'a', run() {} }]).run('1', 0, fired),
  ];
  const codes = calls.map((call) => call.then(String, ({ code }: { code: string }) => code));
  expect(await Promise.all(codes)).toEqual(calls.map(() => 'CANCELLED'));
});

describe('the methods that can be passed as a listener', () => {
  /** By the heading of their entry in the reference. */
  const OWNERS: Record<string, (kv: Kv<string>) => { stop(this: void): Promise<void> }> = {
    'Consumer.stop': (kv) => kv.stream('s').consume('c', { handle() {} }),
    'QueueWorker.stop': (kv) => kv.queue('q').work(() => {}),
    'Saga.resume': (kv) => kv.saga('s', [{ name: 'a', run() {} }]).resume(),
  };

  test('are exactly those that the reference documents as listeners', () => {
    const entries = readFileSync(join(ROOT, 'src/client/docs/reference.md'), 'utf8').split(/^#+ /m);
    const listeners = entries.filter((entry) => /\bas\s+an?\s+(\w+\s+)?listener/.test(entry));
    expect(listeners.map((entry) => entry.split(' ', 1).join()).sort()).toEqual(
      Object.keys(OWNERS),
    );
  });

  test.each(Object.entries(OWNERS))(
    'include %s, which works when it is detached from its object',
    async (_, start) => {
      const { stop } = start(newNamespace());
      // The arguments with which a process signal and an abort event call their listeners.
      await expect(Reflect.apply(stop, process, ['SIGTERM', 15])).resolves.toBeUndefined();
      await expect(Reflect.apply(stop, undefined, [new Event('abort')])).resolves.toBeUndefined();
    },
  );
});

test('a listener that throws on a signal of the SDK only causes a warning', () =>
  withSimCluster(1, {}, async (sim) => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
    const kv = await sim.connect();
    const removed = vi.fn();
    let signals = 0;
    const listenTo = ({ signal }: { signal: AbortSignal }): Promise<void> => {
      signals++;
      // Only errors of different kinds each cause a warning.
      const id = signals;
      const fail = (how: string): never => {
        throw Object.assign(new Error(how), { code: `${how} ${id}` });
      };
      signal.addEventListener(
        'abort',
        vi.fn().mockImplementation(async () => fail('async')),
      );
      signal.addEventListener('abort', { handleEvent: () => fail('object') });
      // oxlint-disable-next-line unicorn/prefer-add-event-listener
      signal.onabort = () => fail('property');
      signal.addEventListener('abort', removed);
      signal.removeEventListener('abort', removed);
      return sim.sleep(1_000);
    };
    await kv.queue('q').add('job');
    kv.queue('q').work((_, job) => listenTo(job));
    void listenTo(await kv.lock('l'));
    void listenTo(await kv.cached({ prefix: 'c/' }));
    const saga = kv.saga('s', [{ name: 'a', run: listenTo }]);
    saga.run('1', 0).catch(() => {});
    await sim.until(() => signals === 4);
    await kv.close();
    await sim.sleep(2_000);
    const failures = warn.mock.calls.filter(([text]) => String(text).includes('A listener'));
    // Four signals, with three failing listeners each.
    expect([failures.length, removed.mock.calls]).toEqual([12, []]);
  }));

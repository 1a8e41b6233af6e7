// Tests the adapters for keyv, unstorage and express-session against a test store.
//
// `shared.store.advance` moves the cluster's clock. A failed call has the outcome `none` if it
// changed nothing (as in `INVALID`), and `unknown` if it may have changed something.

import { EventEmitter } from 'node:events';
import { promisify } from 'node:util';
import session from 'express-session';
import fc from 'fast-check';
import { Keyv } from 'keyv';
import { describe, expect, test, vi } from 'vitest';
import { quorateStore } from '../../../src/adapters/express-session.js';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import mountDriver, { quorateDriver } from '../../../src/adapters/unstorage.js';
import { all, HOUR_MS, INVALID, sharedStore } from '../../support/shared-store.js';

const shared = sharedStore();
const TOO_LONG_KEY = 'x'.repeat(9_999);
const PARTIAL_FAILURE = { ...INVALID, outcome: 'unknown' };

/** Creates a session store, and returns a function that calls one of its methods by name. */
function sessionStore(prefix: string) {
  const store = quorateStore({ Store: EventEmitter }, shared.kv, { prefix });
  return (method: string, ...args: unknown[]) =>
    promisify(Reflect.get(store, method) as Function)(...args) as Promise<unknown>;
}

interface BulkMethods {
  setMany(entries: { key: string; value: unknown }[]): Promise<boolean[]>;
  deleteMany(keys: string[]): Promise<boolean[]>;
}

/**
 * Does what the constructor of keyv 6 does with an adapter. Keyv 6 itself needs a newer Node.js.
 */
function adoptAsKeyv6(adapter: KeyvQuorate) {
  // Reading `capabilities` makes the adapter add the bulk methods of keyv 6.
  expect(adapter.capabilities).toBeUndefined();
  // If an adapter has this too, keyv 6 puts no namespace into the keys.
  expect(adapter).not.toHaveProperty('hasMany');
  return adapter as KeyvQuorate & BulkMethods;
}

/** Does what `clear` of keyv 6 does in a namespace. */
async function clearAsKeyv6(adapter: KeyvQuorate, namespace: string): Promise<void> {
  const keys = (await all(adapter.iterator(namespace))).map((entry) => entry[0]);
  for (const key of keys) if (key.startsWith(`${namespace}::`)) await adapter.delete(key);
}

async function createKeyv6WithKeys(prefix: string, keys: string[], kv = shared.kv) {
  const adapter = adoptAsKeyv6(new KeyvQuorate(kv, { prefix }));
  await adapter.setMany(keys.map((key) => ({ key, value: 1 })));
  return adapter;
}

test('keyv: values expire in the store, and clear spares other namespaces', async () => {
  const one = Object.assign(new KeyvQuorate(shared.kv), { namespace: 'a' });
  const other = Object.assign(new KeyvQuorate(shared.kv), { namespace: 'a/b' });
  // The third argument is a TTL, which need not be a whole number.
  await Promise.all([one.set('k', 1), other.set('k', 2), other.set('short', 3, HOUR_MS + 0.5)]);
  await one.clear();
  await shared.store.advance(2 * HOUR_MS);
  expect([await one.has('k'), await all(other.iterator())]).toEqual([false, [['k', 2]]]);
});

test('keyv: stored keys have the forms that earlier releases gave them', async () => {
  const adapter = () => new KeyvQuorate(shared.kv, { prefix: 'forms/' });
  await Object.assign(adapter(), { namespace: 'five' }).set('five:k', 1);
  await adoptAsKeyv6(adapter()).setMany([{ key: 'six::k', value: 1 }]);
  await adoptAsKeyv6(adapter()).set('k', 1);
  const keys = (await all(shared.kv.scan({ prefix: 'forms/' }))).map(({ keyText }) => keyText);
  expect(keys).toEqual(['forms//k', 'forms//six::k', 'forms/five/five:k']);
});

test('keyv 6: namespaces can share an adapter, and clear deletes only the keys of its namespace', async () => {
  const adapter = await createKeyv6WithKeys('shared/', [
    'a::1',
    'a::2',
    'ab::1',
    'b::1',
    'b::2',
    'k',
  ]);
  await Promise.all([clearAsKeyv6(adapter, 'a'), clearAsKeyv6(adapter, 'b')]);
  expect((await all(adapter.iterator())).map(([key]) => key)).toEqual(['ab::1', 'k']);
  expect(await adapter.delete('a::1')).toBe(false);
});

test('keyv 6: clear removes a value that is not JSON', async () => {
  const adapter = await createKeyv6WithKeys('damaged/', ['a::1', 'a::2']);
  await shared.kv.put('damaged//a::1', 'False');
  await expect(all(adapter.iterator())).rejects.toThrow('not JSON');
  await clearAsKeyv6(adapter, 'a');
  expect(await all(adapter.iterator())).toEqual([]);
});

test('keyv 6: the deletes of a clear are sent as one batch, whose failure the last delete reports', async () => {
  const kv = await shared.connect({ nodes: ['n1'] });
  const adapter = await createKeyv6WithKeys('together/', ['a::1', 'a::2', 'a::3'], kv);
  // Listing the keys without using their values looks like a `clear`. The close makes the batch
  // fail.
  await all(adapter.iterator('a'));
  await kv.close();
  expect([await adapter.delete('a::1'), await adapter.delete('a::2')]).toEqual([true, true]);
  await expect(adapter.delete('a::3')).rejects.toThrow('has been closed');
});

test('keyv 6: a delete after an ordinary iteration is not batched, and reports its own failure', async () => {
  const kv = await shared.connect({ nodes: ['n1'] });
  const adapter = await createKeyv6WithKeys('iterated/', ['a::1', 'a::2'], kv);
  for await (const [, value] of adapter.iterator('a')) expect(value).toBe(1);
  await kv.close();
  await expect(adapter.delete('a::1')).rejects.toThrow('has been closed');
});

test('keyv 6: deleteMany counts a repeated key once, and deletes the valid keys despite an invalid one', async () => {
  const adapter = await createKeyv6WithKeys('many/', ['a', 'b']);
  expect(await adapter.deleteMany(['a', 'c', 'a'])).toEqual([true, false, false]);
  await expect(adapter.deleteMany([TOO_LONG_KEY, 'b'])).rejects.toMatchObject(PARTIAL_FAILURE);
  expect(await adapter.has('b')).toBe(false);
});

test('keyv 6: a failed setMany has the outcome none only if it stored nothing', async () => {
  await expect(createKeyv6WithKeys('partial/', [TOO_LONG_KEY])).rejects.toMatchObject(INVALID);
  await expect(createKeyv6WithKeys('partial/', [TOO_LONG_KEY, 'b'])).rejects.toMatchObject(
    PARTIAL_FAILURE,
  );
  expect(await shared.kv.count('partial/')).toBe(1);
});

test('keyv: deletes of one key do not wait for each other', async () => {
  const adapter = new KeyvQuorate(shared.kv, { prefix: 'hot/' });
  await adapter.set('k', 1);
  expect(await Promise.all([adapter.delete('k'), adapter.delete('k')])).toEqual([true, true]);
});

test('keyv 5: clear is refused if it would also empty another namespace', async () => {
  const options = { store: new KeyvQuorate(shared.kv, { prefix: 'one/' }), throwOnErrors: true };
  const first = new Keyv(options);
  first.namespace = 'a';
  await new Keyv({ ...options, namespace: 'a' }).clear();
  const second = new Keyv({ ...options, namespace: 'b' });
  await first.set('k', 1);
  await expect(second.clear()).rejects.toThrow('a new KeyvQuorate for each Keyv');
  expect(await first.get('k')).toBe(1);
});

test.each<object>([{}, { serialize: undefined, deserialize: undefined }])(
  'keyv 5: the adapter takes all that keyv passes it (%o)',
  async (options) => {
    const store = new KeyvQuorate(shared.kv, { prefix: 'passed/' });
    const cache = new Keyv({ store, throwOnErrors: true, ...options });
    await cache.set('a', { list: [1], absent: undefined });
    await cache.set('b', null, 0);
    await cache.setMany([{ key: 'c', value: 3, ttl: HOUR_MS + 0.5 }]);
    expect(await cache.getMany(['a', 'b', 'c'])).toEqual([{ list: [1] }, null, 3]);
    expect(await cache.hasMany(['c', 'd'])).toEqual([true, false]);
    expect(await cache.deleteMany(['a', 'b', 'c'])).toBe(true);
  },
);

test('unstorage: the driver takes the options that unstorage passes to every driver', async () => {
  const driver = quorateDriver(shared.kv, { prefix: 'options/' });
  const options = { ttl: '3600', maxDepth: 1, removeMeta: true, headers: {} };
  const call = (method: keyof typeof driver, ...args: unknown[]): unknown =>
    Reflect.apply(driver[method] as Function, driver, [...args, options]);
  await call('setItem', 'a:b', '1');
  const reads = [call('getItem', 'a:b'), call('hasItem', 'a:b'), call('getKeys', 'a:')];
  expect(await Promise.all(reads)).toEqual(['1', true, ['a:b']]);
  expect(await call('getMeta', 'a:b')).toMatchObject({ size: 1 });
  await call('removeItem', 'a:c');
  await call('clear', undefined);
  expect(await shared.kv.count('options/')).toBe(0);
});

test('an adapter refuses an unknown option of its own, and a TTL that is not a number', async () => {
  const [{ kv }, unknown] = [shared, { base: 'b/' } as object];
  expect(() => new KeyvQuorate(kv, unknown)).toThrow('unknown option "base"');
  expect(() => quorateDriver(kv, unknown)).toThrow('unknown option "base"');
  expect(() => quorateStore(session, kv, unknown)).toThrow('unknown option "base"');
  await expect(mountDriver(unknown).getItem('k')).rejects.toThrow('unknown option "base"');
  expect(() => quorateDriver(kv, { ttl: NaN })).toThrow('ttl: must be a number');
  await expect(quorateDriver(kv).setItem('k', 'v', { ttl: NaN })).rejects.toMatchObject(INVALID);
  await expect(new KeyvQuorate(kv).set('k', 'v', NaN)).rejects.toMatchObject(INVALID);
});

test('express-session: clear tells how many sessions it has deleted', async () => {
  const call = sessionStore('counted/');
  for (const id of ['a', 'b']) await call('set', id, {});
  expect(await call('clear')).toBe(2);
});

test('unstorage: a binary item can be read as text', async () => {
  const driver = quorateDriver(shared.kv, { prefix: 'binary/' });
  await driver.setItemRaw('k', Uint8Array.of(104, 255));
  expect(await driver.getItem('k')).toBe('h\uFFFD');
});

test('unstorage: ttl is in seconds, and raw items are bytes', async () => {
  const driver = quorateDriver(shared.kv, { ttl: 3_600 });
  await driver.setItem('short', 'v');
  await driver.setItemRaw('long', Uint8Array.of(255), { ttl: 3 * 3_600 });
  await shared.store.advance(2 * HOUR_MS);
  expect([await driver.getKeys(), await driver.getItemRaw('long')]).toEqual([
    ['long'],
    Buffer.of(255),
  ]);
});

test.each<[unknown, string]>([
  ['text', 'text'],
  [Uint8Array.of(104, 105).buffer, 'hi'],
  [new DataView(Uint8Array.of(0, 104, 105).buffer, 1), 'hi'],
  [new Blob(['hi']), 'hi'],
  [{ n: [1] }, '{"n":[1]}'],
  [7, '7'],
  [null, 'null'],
])('unstorage: setItemRaw stores %o as bytes', async (value, stored) => {
  const driver = quorateDriver(shared.kv, { prefix: 'raw/' });
  await driver.setItemRaw('k', value);
  expect(await driver.getItemRaw('k')).toStrictEqual(Buffer.from(stored));
});

test('unstorage: a watch outlives a listener that fails, and ends with dispose', async () => {
  const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
  const driver = quorateDriver(shared.kv, { prefix: 'watched/' });
  const other = quorateDriver(shared.kv, { prefix: 'watched/' });
  let calls = 0;
  await driver.watch(() => {
    if (++calls % 2 === 0) return Promise.reject(new Error('async'));
    throw new Error('sync');
  });
  const hasFailedThrice = () => calls >= 3;
  while (!hasFailedThrice()) await driver.setItem('k', 'v');
  // One warning for each distinct error: `sync` and `async`.
  expect(warn).toHaveBeenCalledTimes(2);
  driver.dispose();
  // A second driver's watch shows that further changes were delivered.
  const callsBefore = calls;
  const seen: string[] = [];
  await other.watch((_, key) => seen.push(key));
  while (seen.length < 3) await other.setItem('k', 'v');
  other.dispose();
  expect(calls).toBe(callsBefore);
  warn.mockRestore();
});

test('express-session: touch stores the cookie, and a cookie without an expiry gets the default TTL', async () => {
  const call = sessionStore('rolling/');
  await call('set', 'id', { user: 'u', cookie: { maxAge: HOUR_MS, expires: 'first' } });
  await shared.store.advance(HOUR_MS / 2);
  await call('touch', 'id', { cookie: { maxAge: HOUR_MS, expires: 'later' } });
  expect(await call('get', 'id')).toMatchObject({ user: 'u', cookie: { expires: 'later' } });
  await call('set', 'id', { user: 'u', cookie: { maxAge: false, originalMaxAge: false } });
  await shared.store.advance(2 * HOUR_MS);
  expect(await call('get', 'id')).toMatchObject({ user: 'u' });
});

test('express-session: touch prolongs a session, but undoes neither a change nor a logout', async () => {
  const call = sessionStore('sess/');
  const stale = { user: 'old', cookie: { maxAge: 3 * HOUR_MS } };
  await call('set', 'id', { user: 'new', cookie: { maxAge: HOUR_MS } });
  await call('touch', 'id', stale);
  await shared.store.advance(2 * HOUR_MS);
  expect(await call('get', 'id')).toMatchObject({ user: 'new' });
  await call('destroy', 'id');
  await call('touch', 'id', stale);
  expect(await call('length')).toBe(0);
});

describe.each<[string, (expires: Date) => object]>([
  ['a date', (expires) => ({ expires })],
  ['JSON', (expires) => ({ expires: expires.toJSON(), originalMaxAge: 24 * HOUR_MS })],
  ['a Cookie', (expires) => Object.assign(new session.Cookie(), { expires })],
])('express-session: cookie.expires, given as %s,', (name, cookieOf) => {
  const endingIn = (ms: number) => ({ cookie: cookieOf(new Date(Date.now() + ms)) });

  test.each(['set', 'touch'])('determines how long %s keeps a session', async (method) => {
    const call = sessionStore(`${name}/${method}/`);
    for (const id of ['living', 'over']) await call('set', id, {});
    await call(method, 'living', endingIn(HOUR_MS));
    await call(method, 'over', endingIn(-1));
    expect(await call('get', 'over')).toBeUndefined();
    await shared.store.advance(HOUR_MS / 2);
    expect(await call('length')).toBe(1);
    await shared.store.advance(HOUR_MS);
    expect(await call('length')).toBe(0);
  });
});

test.each<object>([
  { expires: new Date(NaN) },
  { expires: 'soon' },
  Object.assign(new session.Cookie(), { expires: new Date(NaN) }),
])(
  'express-session: an invalid date is refused with an error that names cookie.expires (case %#)',
  async (cookie) => {
    const refusal = { ...INVALID, message: expect.stringContaining('cookie.expires') as string };
    await expect(sessionStore('invalid/')('set', 'id', { cookie })).rejects.toMatchObject(refusal);
  },
);

/** A cookie that lasts `n` hours. */
const cookie = (n: number) => ({ maxAge: n * HOUR_MS, originalMaxAge: n * HOUR_MS });

/** The methods of an adapter by name. A write stores `n`, or a value that lives for `n` hours. */
type Calls = Record<string, (key: string, n: number) => Promise<unknown>>;
const ADAPTERS: Record<string, (prefix: string) => { writes: Calls; reads: Calls }> = {
  keyv(prefix) {
    const adapter = adoptAsKeyv6(new KeyvQuorate(shared.kv, { prefix }));
    return {
      writes: {
        set: (key, n) => adapter.set(key, n),
        setMany: (key, value) => adapter.setMany([key, 'c'].map((one) => ({ key: one, value }))),
        delete: async (key) => void (await adapter.delete(key)),
        deleteMany: (key) => adapter.deleteMany([key, 'c']),
        clear: () => adapter.clear(),
      },
      reads: { get: (key) => adapter.get(key), iterator: () => all(adapter.iterator()) },
    };
  },
  unstorage(prefix) {
    const driver = quorateDriver(shared.kv, { prefix });
    return {
      writes: {
        setItem: (key, n) => driver.setItem(key, n),
        setBlob: (key, n) => driver.setItemRaw(key, new Blob([`${n}`])),
        removeItem: (key) => driver.removeItem(key),
        clearPrefix: (key) => driver.clear(key),
      },
      reads: { getItem: (key) => driver.getItem(key), getKeys: () => driver.getKeys() },
    };
  },
  'express-session'(prefix) {
    const call = sessionStore(prefix);
    const tell = async (...args: [string, ...unknown[]]) => void (await call(...args));
    return {
      writes: {
        set: (id, n) => tell('set', id, { n, cookie: cookie(n) }),
        touch: (id, n) => tell('touch', id, { cookie: cookie(n) }),
        destroy: (id) => tell('destroy', id),
        clear: () => tell('clear'),
      },
      reads: { get: (id) => call('get', id), all: () => call('all') },
    };
  },
};

test.each(Object.entries(ADAPTERS))(
  '%s: concurrent calls have the same results as sequential ones',
  async (name, callsUnder) => {
    // Random writes, followed by every read, run once without waiting and once one after another.
    const { writes, reads } = callsUnder('names/');
    const keys = ['a', 'b'];
    const step = fc.tuple(
      fc.constantFrom(...Object.keys(writes)),
      fc.constantFrom(...keys),
      fc.integer({ min: 1, max: 3 }),
    );
    const lastSteps = Object.keys(reads).flatMap((read) =>
      keys.map((key) => [read, key, 0] as const),
    );
    let runs = 0;
    const resultsOf = async (steps: (readonly [string, string, number])[], isAwaited: boolean) => {
      const calls = callsUnder(`order/${name}/${runs++}/`);
      const results: Promise<unknown>[] = [];
      for (const [method, key, n] of [...steps, ...lastSteps]) {
        const call = (calls.writes[method] ?? calls.reads[method]) as Calls[string];
        results.push(call(key, n));
        if (isAwaited) await results.at(-1);
      }
      return Promise.all(results);
    };
    const property = fc.asyncProperty(
      fc.array(step, { minLength: 2, maxLength: 8 }),
      async (steps) => {
        const [concurrent, sequential] = await Promise.all([
          resultsOf(steps, false),
          resultsOf(steps, true),
        ]);
        expect(concurrent).toEqual(sequential);
      },
    );
    await fc.assert(property, { seed: 1, numRuns: 15, endOnFailure: true });
  },
);

test('without a quorum, calls that wait for the same key time out together, not one after another', async () => {
  const kv = await shared.connect({ nodes: ['n1'], timeoutMs: 100 });
  const adapter = new KeyvQuorate(kv);
  shared.store.partition('n1');
  const deletes = Array.from({ length: 20 }, () =>
    adoptAsKeyv6(adapter).deleteMany(['k']).catch(String),
  );
  expect((await Promise.all(deletes)).at(-1)).toContain('for the same key had not completed');
});

test.each([
  [Promise.resolve(), 'a promise'],
  ['127.0.0.1:7101', 'string'],
])('an adapter that is given %s in place of a Kv says what it needs', (given, got) => {
  const kv = given as never;
  const message = `must come from createClient(…) or await connect(…), got ${got}`;
  expect(() => new KeyvQuorate(kv)).toThrow(message);
  expect(() => quorateDriver(kv)).toThrow(message);
  expect(() => quorateStore({ Store: EventEmitter }, kv)).toThrow(message);
});

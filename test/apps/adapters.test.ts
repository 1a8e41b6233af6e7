import { EventEmitter } from 'node:events';
import { promisify } from 'node:util';
import { expect, test, vi } from 'vitest';
import { quorateStore } from '../../src/adapters/express-session.js';
import { KeyvQuorate } from '../../src/adapters/keyv.js';
import { quorateDriver } from '../../src/adapters/unstorage.js';
import { all, HOUR_MS, sharedStore } from '../support/shared-store.js';

const at = sharedStore();

test('keyv: values expire in the store, and clear spares other namespaces', async () => {
  const one = Object.assign(new KeyvQuorate(at.kv), { namespace: 'a' });
  const other = Object.assign(new KeyvQuorate(at.kv), { namespace: 'a/b' });
  await Promise.all([one.set('k', 1), other.set('k', 2), other.set('short', 3, HOUR_MS + 0.5)]);
  await one.clear();
  await at.store.advance(2 * HOUR_MS);
  expect([await one.has('k'), await all(other.iterator())]).toEqual([false, [['k', 2]]]);
});

test('keyv: it lacks what would make keyv 6 change the stored keys', () => {
  // With all of these, keyv 6 no longer puts the namespace into the keys that it passes.
  const names = ['capabilities', 'hasMany', 'setMany', 'deleteMany'];
  expect(names.filter((name) => name in new KeyvQuorate(at.kv))).toEqual([]);
});

test('unstorage: ttl is in seconds, and raw items are bytes', async () => {
  const driver = quorateDriver(at.kv, { ttl: 3_600 });
  await driver.setItem('short', 'v');
  await driver.setItemRaw('long', Uint8Array.of(255), { ttl: 3 * 3_600 });
  await at.store.advance(2 * HOUR_MS);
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
])('unstorage: setItemRaw takes %o', async (value, stored) => {
  const driver = quorateDriver(at.kv, { prefix: 'raw/' });
  await driver.setItemRaw('k', value);
  expect(await driver.getItemRaw('k')).toStrictEqual(Buffer.from(stored));
});

test('unstorage: a watch outlives a listener that fails, and ends with dispose', async () => {
  const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
  const driver = quorateDriver(at.kv, { prefix: 'watched/' });
  const other = quorateDriver(at.kv, { prefix: 'watched/' });
  let calls = 0;
  driver.watch(() => {
    if (++calls % 2 === 0) return Promise.reject(new Error('async'));
    throw new Error('sync');
  });
  const hasWarned = () => warn.mock.calls.length >= 3;
  while (!hasWarned()) await driver.setItem('k', 'v');
  driver.dispose();
  const callsBefore = calls;
  const seen: string[] = [];
  other.watch((_, key) => seen.push(key));
  while (seen.length < 3) await other.setItem('k', 'v');
  other.dispose();
  expect(calls).toBe(callsBefore);
  warn.mockRestore();
}, 20_000);

test('express-session: touch stores the cookie, and a cookie without an end gets the default', async () => {
  const store = quorateStore({ Store: EventEmitter }, at.kv, { prefix: 'rolling/' });
  const call = (method: string, ...args: unknown[]) =>
    promisify(Reflect.get(store, method) as Function)(...args) as Promise<unknown>;
  await call('set', 'id', { user: 'u', cookie: { maxAge: HOUR_MS, expires: 'first' } });
  await at.store.advance(HOUR_MS / 2);
  await call('touch', 'id', { cookie: { maxAge: HOUR_MS, expires: 'later' } });
  expect(await call('get', 'id')).toMatchObject({ user: 'u', cookie: { expires: 'later' } });
  await call('set', 'id', { user: 'u', cookie: { maxAge: false, originalMaxAge: false } });
  await at.store.advance(2 * HOUR_MS);
  expect(await call('get', 'id')).toMatchObject({ user: 'u' });
});

test('express-session: touch prolongs a session, but undoes neither a change nor a logout', async () => {
  const store = quorateStore({ Store: EventEmitter }, at.kv);
  const call = (method: string, ...args: unknown[]) =>
    promisify(Reflect.get(store, method) as Function)(...args) as Promise<unknown>;
  const stale = { user: 'old', cookie: { maxAge: 3 * HOUR_MS } };
  await call('set', 'id', { user: 'new', cookie: { maxAge: HOUR_MS } });
  await call('touch', 'id', stale);
  await at.store.advance(2 * HOUR_MS);
  expect(await call('get', 'id')).toMatchObject({ user: 'new' });
  await call('destroy', 'id');
  await call('touch', 'id', stale);
  expect(await call('length')).toBe(0);
});

import { describe, expect, test } from 'vitest';
import { jsonCodec, type PrefixProgress } from '../../../src/index.js';
import { HOUR_MS, INVALID, sharedStore, upTo } from '../../support/shared-store.js';

const at = sharedStore();
const expiryOf = async (key: string) => (await at.kv.getEntry(key))?.expiresAtMs;

describe('expiry', () => {
  test('touch moves it, keeps the bytes, and brings nothing back', async () => {
    await at.kv.put('t', '{ }', { ttlMs: HOUR_MS });
    expect(await at.kv.withCodec(jsonCodec).touch('t', { ttlMs: 3 * HOUR_MS })).toBe(true);
    await at.store.advance(2 * HOUR_MS);
    expect(await at.kv.get('t')).toBe('{ }');
    await at.store.advance(2 * HOUR_MS);
    expect(await at.kv.touch('t', { ttlMs: HOUR_MS })).toBe(false);
    await expect(at.kv.touch('t', {} as never)).rejects.toMatchObject(INVALID);
  });

  test('atomic keeps it only with keepTtl, and can then still delete', async () => {
    const { expiresAtMs } = await at.kv.put('a', '1', { ttlMs: HOUR_MS });
    await at.kv.atomic('a', () => '2', { keepTtl: true, ttlMs: 1 });
    expect(await expiryOf('a')).toBe(expiresAtMs);
    await at.kv.atomic('a', () => '3');
    expect(await expiryOf('a')).toBeUndefined();
    await at.kv.touch('a', { ttlMs: HOUR_MS });
    await at.kv.atomic('a', () => undefined, { keepTtl: true });
    expect(await at.kv.get('a')).toBeUndefined();
  });

  test('a value that expires during the update counts as absent', async () => {
    await at.kv.put('e', 'old', { ttlMs: HOUR_MS });
    const update = (held: string | undefined) => {
      if (held !== undefined) void at.store.advance(2 * HOUR_MS);
      return `after ${held}`;
    };
    expect((await at.kv.atomic('e', update, { keepTtl: true })).value).toBe('after undefined');
  });

  test('the first addition sets it, and concurrent ones each get a sum of their own', async () => {
    const counters = [at.kv.counter('c'), (await at.connect()).counter('c')];
    await at.kv.counter('c').add(1, { ttlMs: HOUR_MS });
    const expiresAtMs = await expiryOf('c');
    const adds = counters.flatMap((c) => upTo(200).map(() => c.add(1, { ttlMs: 9 * HOUR_MS })));
    expect(new Set(await Promise.all(adds))).toEqual(new Set(upTo(400).map((n) => n + 2)));
    expect(await expiryOf('c')).toBe(expiresAtMs);
    await at.store.advance(2 * HOUR_MS);
    expect(await at.kv.counter('c').get()).toBe(0);
  });
});

describe('prefixes', () => {
  test.each([
    ['count', 'none', 27],
    ['deletePrefix', 'unknown', 2],
  ] as const)('an interrupted %s goes on from its progress', async (method, outcome, left) => {
    const kv = at.kv.namespace(`${method}/`);
    await kv.putMany(['p', 'p0', ...upTo(25).map((n) => `p/${n}`)].map((key) => [key, 'v']));
    const stop = new AbortController();
    let from: PrefixProgress | undefined;
    const onProgress = (progress: PrefixProgress) => {
      from = progress;
      stop.abort();
    };
    const first = kv[method]('p/', { pageSize: 5, signal: stop.signal, onProgress });
    await expect(first).rejects.toMatchObject({ code: 'CANCELLED', outcome });
    await expect(kv[method]('q/', { from })).rejects.toMatchObject(INVALID);
    expect([await kv[method]('p/', { from }), await kv.count('')]).toEqual([25, left]);
  });

  test.each(['', undefined])('deletePrefix(%o) does not delete everything', async (prefix) => {
    await expect(at.kv.deletePrefix(prefix as string)).rejects.toMatchObject(INVALID);
  });
});

// Tests the calls that change a key's expiry, and those that work on a whole prefix.
// `shared.store.advance` moves the cluster's clock.

import { describe, expect, test } from 'vitest';
import { jsonCodec, type PrefixProgress } from '../../../src/index.js';
import { HOUR_MS, INVALID, sharedStore, upTo } from '../../support/shared-store.js';

const shared = sharedStore();
const expiryOf = async (key: string) => (await shared.kv.getEntry(key))?.expiresAtMs;

describe('the expiry of a key', () => {
  test('is moved by touch, which keeps the stored bytes and does not revive an expired key', async () => {
    await shared.kv.put('t', '{ }', { ttlMs: HOUR_MS });
    // Decoding and encoding the JSON would lose the blank in `{ }`.
    expect(await shared.kv.withCodec(jsonCodec).touch('t', { ttlMs: 3 * HOUR_MS })).toBe(true);
    await shared.store.advance(2 * HOUR_MS);
    expect(await shared.kv.get('t')).toBe('{ }');
    await shared.store.advance(2 * HOUR_MS);
    expect(await shared.kv.touch('t', { ttlMs: HOUR_MS })).toBe(false);
    await expect(shared.kv.touch('t', {} as never)).rejects.toMatchObject(INVALID);
  });

  test('makes a value count as absent if it passes during an atomic update', async () => {
    await shared.kv.put('e', 'old', { ttlMs: HOUR_MS });
    const update = (held: string | undefined) => {
      if (held !== undefined) void shared.store.advance(2 * HOUR_MS);
      return `after ${held}`;
    };
    expect((await shared.kv.atomic('e', update)).value).toBe('after undefined');
  });

  test('is set by the first addition to a counter, and not by later concurrent ones', async () => {
    const counters = [shared.kv.counter('c'), (await shared.connect()).counter('c')];
    await shared.kv.counter('c').add(1, { ttlMs: HOUR_MS });
    const expiresAtMs = await expiryOf('c');
    const adds = counters.flatMap((c) => upTo(200).map(() => c.add(1, { ttlMs: 9 * HOUR_MS })));
    // The counter was 1, so the 400 additions return 2 to 401.
    expect(new Set(await Promise.all(adds))).toEqual(new Set(upTo(400).map((n) => n + 2)));
    expect(await expiryOf('c')).toBe(expiresAtMs);
    await shared.store.advance(2 * HOUR_MS);
    expect(await shared.kv.counter('c').get()).toBe(0);
  });
});

describe('prefixes', () => {
  test.each([
    // The method, the outcome of its interruption (`none`: nothing has changed), and the keys left
    // in the end.
    ['count', 'none', 27],
    ['deletePrefix', 'unknown', 2],
  ] as const)(
    'an interrupted %s can be resumed from its reported progress',
    async (method, outcome, left) => {
      // 25 of the 27 keys have the prefix.
      const kv = shared.kv.namespace(`${method}/`);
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
    },
  );

  test.each(['', undefined])('deletePrefix(%o) does not delete everything', async (prefix) => {
    await expect(shared.kv.deletePrefix(prefix as string)).rejects.toMatchObject(INVALID);
  });
});

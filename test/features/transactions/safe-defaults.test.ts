// What an update or a compare-and-set does when its caller leaves something out: the result of a
// callback, the expiry, or the exact bytes of the expected value. The tests run on three simulated
// nodes, in virtual time.

import * as v from 'valibot';
import { describe, expect, test } from 'vitest';
import {
  DELETE,
  json,
  type AtomicOptions,
  type Kv,
  type UpdateResult,
} from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';

interface Code {
  tries: number;
}
type Update = (code: Code | undefined) => UpdateResult<Code>;

interface Scene {
  readonly text: Kv<string>;
  readonly kv: Kv<Code>;
  readonly sim: SimCluster;
}

function play(scene: (given: Scene) => Promise<void>): Promise<void> {
  return withSimCluster(3, {}, async (sim) => {
    const text = await sim.connect();
    await scene({ text, kv: text.withCodec(json<Code>()), sim });
  });
}

const countTry: Update = (code) => ({ tries: (code?.tries ?? 0) + 1 });
const expiryOf = async (kv: Kv<unknown>) => (await kv.getEntry('k'))?.expiresAtMs;

let runCount = 0;
describe.each<
  [string, (kv: Kv<Code>, update: Update, options?: AtomicOptions) => Promise<unknown>]
>([
  ['atomic', (kv, update, options) => kv.atomic('k', update, options)],
  [
    'atomic of several keys',
    (kv, update, options) => kv.atomic(['other', 'k'], ([other, k]) => [other, update(k)], options),
  ],
  [
    'tx.update',
    async (kv, update, options) => {
      const steps = kv.saga(
        's',
        [{ name: 'a', run: ({ tx }) => tx.update('k', update, options) }],
        {
          retries: 0,
          onError() {},
        },
      );
      const end = await steps.run(`${runCount++}`, null);
      if (end.state === 'undone') throw new Error(end.error);
    },
  ],
])('%s', (_name, run) => {
  test('refuses undefined for a key that exists, and deletes it only for DELETE', () =>
    play(async ({ kv }) => {
      await run(kv, () => undefined);
      await run(kv, () => DELETE);
      await kv.put('k', { tries: 1 });
      await expect(run(kv, () => undefined)).rejects.toThrow('returned undefined for the key "k"');
      expect(await kv.get('k')).toEqual({ tries: 1 });
      await run(kv, () => DELETE);
      expect(await kv.get('k')).toBeUndefined();
    }));

  test('keeps the expiry, unless it is asked to replace or remove it', () =>
    play(async ({ kv, sim }) => {
      const { expiresAtMs = NaN } = await kv.put('k', { tries: 0 }, { ttlMs: HOUR_MS });
      await sim.sleep(1_000);
      await run(kv, countTry);
      await run(kv, countTry, { keepTtl: true, ttlMs: 1_000 });
      expect(await kv.getEntry('k')).toMatchObject({ value: { tries: 2 }, expiresAtMs });
      await run(kv, countTry, { ttlMs: HOUR_MS });
      expect(await expiryOf(kv)).toBeGreaterThan(expiresAtMs);
      await run(kv, (code) => code, { keepTtl: false });
      expect(await kv.getEntry('k')).not.toHaveProperty('expiresAtMs');
    }));

  test('never brings back a value that expires while it is updated', () =>
    play(async ({ kv, sim }) => {
      await kv.put('k', { tries: 0 }, { ttlMs: 200 });
      while (await kv.get('k')) await run(kv, (code) => code && countTry(code));
      await sim.sleep(1_000);
      expect(await kv.get('k')).toBeUndefined();
    }));
});

test('the ttlMs of several keys is refused if it would reach a permanent key that is only read', () =>
  play(async ({ kv }) => {
    await kv.put('k', { tries: 0 });
    const options = { ttlMs: HOUR_MS };
    const update = kv.atomic(['k', 'code'], ([k]) => [k, { tries: 0 }], options);
    await expect(update).rejects.toMatchObject({ ...INVALID, field: 'ttlMs' });
    expect(await expiryOf(kv)).toBeUndefined();
    // An update that changes no value can only be meant to set the expiry.
    await kv.atomic(['k', 'code'], (all) => all, options);
    expect(await expiryOf(kv)).toBeDefined();
  }));

describe('cas', () => {
  test('deletes only for DELETE', () =>
    play(async ({ kv }) => {
      const nothing = undefined as unknown as Code;
      expect(await kv.cas('k', { expect: 'absent' }, nothing)).toMatchObject({ swapped: true });
      const { version } = await kv.put('k', { tries: 1 });
      await expect(kv.cas('k', { expect: { version } }, nothing)).rejects.toThrow('pass DELETE');
      await expect(kv.put('k', DELETE as never)).rejects.toThrow('Call delete');
      expect(await kv.cas('k', { expect: { version } }, DELETE)).toMatchObject({ swapped: true });
      expect(await kv.get('k')).toBeUndefined();
    }));

  test('replaces the expiry, unless keepTtl is set', () =>
    play(async ({ kv }) => {
      const { version, expiresAtMs } = await kv.put('k', { tries: 0 }, { ttlMs: HOUR_MS });
      const keep = { keepTtl: true, ttlMs: 1_000 };
      const kept = { swapped: true, expiresAtMs };
      expect(await kv.cas('k', { expect: { version }, ...keep }, { tries: 1 })).toMatchObject(kept);
      expect(await kv.cas('k', { expect: { version }, ...keep }, { tries: 9 })).toMatchObject({
        swapped: false,
        found: { value: { tries: 1 }, expiresAtMs },
      });
      const swap = (tries: number, options = {}) =>
        kv.cas('k', { expect: { value: { tries } }, ...options }, { tries: tries + 1 });
      expect(await swap(1, keep)).toMatchObject(kept);
      expect(await expiryOf(kv)).toBe(expiresAtMs);
      await swap(2);
      expect(await expiryOf(kv)).toBeUndefined();
      await swap(3, keep);
      expect(await expiryOf(kv)).toBeLessThan(expiresAtMs as number);
    }));

  test('with keepTtl reports a value that expires meanwhile as absent', () =>
    play(async ({ kv }) => {
      for (const ttlMs of upTo(20)) {
        await kv.put('k', { tries: 0 }, { ttlMs: 50 + ttlMs });
        for (let tries = 0; ; tries++) {
          const options = { expect: { value: { tries } }, keepTtl: true };
          const result = await kv.cas('k', options, { tries: tries + 1 });
          if (result.swapped) continue;
          expect(result.found).toBeUndefined();
          break;
        }
      }
    }));

  const item = v.object({ name: v.string(), left: v.number(), sold: v.optional(v.number(), 0) });
  const custom = {
    name: 'custom',
    encode: (value: unknown) => Buffer.from(JSON.stringify(value)),
    decode: (bytes: Uint8Array): unknown => JSON.parse(Buffer.from(bytes).toString()),
  };

  test.each([
    ['without a schema', json()],
    ['with a schema that orders fields and adds a default', json(item)],
    ['with a custom codec', custom],
  ])('and check match the value that was read from JSON in another notation, %s', (_name, codec) =>
    play(async ({ text }) => {
      const kv = text.withCodec<unknown>(codec);
      const stored = '{"left": 3.0, "name": "caf\\u00e9"}';
      const next = { name: 'tea', left: 2, sold: 1 };
      await text.put('k', stored);
      const value = (await kv.get('k')) as object;
      const other = { value: { ...value, left: 4 } };
      expect(await kv.cas('k', { expect: other }, next)).toMatchObject({ found: { value } });
      expect(await kv.cas('k', { expect: { value } }, next)).toMatchObject({ swapped: true });
      expect(await kv.get('k')).toEqual(next);

      await text.put('k', stored);
      const commit = (expected: { value: unknown }) =>
        kv.transaction().check('k', expected).in(text).put('k', 'sold').commit();
      expect(await commit(other)).toMatchObject({ committed: false, found: { value } });
      expect(await commit({ value })).toMatchObject({ committed: true });
    }),
  );

  test('compares text exactly', () =>
    play(async ({ text }) => {
      await text.put('k', '{"tries": 0}');
      const result = await text.cas('k', { expect: { value: '{"tries":0}' } }, 'new');
      expect(result.swapped).toBe(false);
    }));

  test.each([
    ['{"tries":9007199254740993}', 'rounds the number 9007199254740993'],
    ['{"tries":0.100000000000000001}', 'rounds the number 0.100000000000000001'],
    ['{"tries":0,"banned":true}', 'omits or converts a field'],
  ])('and check refuse to compare %s, because the read loses a part of it', (stored, problem) =>
    play(async ({ text }) => {
      const kv = text.withCodec(json(v.object({ tries: v.number() })));
      await text.put('k', stored);
      const expectation = { value: (await kv.get('k')) as Code };
      await expect(kv.cas('k', { expect: expectation }, { tries: 0 })).rejects.toThrow(problem);
      const commit = kv.transaction().check('k', expectation).delete('k').commit();
      await expect(commit).rejects.toThrow(problem);
      expect(await text.get('k')).toBe(stored);
    }),
  );

  test.each([true, false])('applies a resend once, with keepTtl %s', (keepTtl) =>
    play(async ({ text, kv }) => {
      const stored = '{ "tries": 0 }';
      const { version: written, expiresAtMs } = await text.put('k', stored, { ttlMs: HOUR_MS });
      // As if a request under this version had been lost on its way.
      const version = { ...written, logical: written.logical + 1, writerLo: 1 };
      const resend = () =>
        kv.cas('k', { expect: { value: { tries: 0 } }, keepTtl, version }, { tries: 1 });
      const first = await resend();
      expect(await expiryOf(kv)).toBe(keepTtl ? expiresAtMs : undefined);
      expect(await kv.outcome(first.requestId)).toMatchObject({ result: 'applied' });
      expect(await resend()).toEqual({ ...first, swapped: true });
      await text.put('k', stored, { consistency: 'LINEARIZABLE' });
      expect(await resend()).toMatchObject({ swapped: true });
      expect(await text.get('k')).toBe(stored);
    }),
  );

  test('with keepTtl has the outcome none if it is canceled while it finds the record', () =>
    play(async ({ kv }) => {
      const { version } = await kv.put('k', { tries: 0 });
      const stop = new AbortController();
      const options = { expect: { version }, keepTtl: true, signal: stop.signal };
      const swap = kv.cas('k', options, { tries: 1 });
      stop.abort();
      await expect(swap).rejects.toMatchObject({ code: 'CANCELLED', outcome: 'none' });
      expect(await kv.get('k', { consistency: 'LINEARIZABLE' })).toEqual({ tries: 0 });
    }));

  test('a transaction that checks a value in another notation keeps its turn', () =>
    play(async ({ text, kv }) => {
      await text.put('k', '{ "tries": 0 }');
      await Promise.all([
        kv
          .transaction()
          .check('k', { value: { tries: 0 } })
          .put('last', { tries: 1 })
          .commit(),
        kv.transaction().put('last', { tries: 2 }).commit(),
      ]);
      expect(await kv.get('last')).toEqual({ tries: 2 });
    }));

  test('lets one of many callers replace a value in another notation', () =>
    play(async ({ text, sim }) => {
      const clients = await Promise.all(upTo(3).map(() => sim.connect()));
      await text.put('k', '{ "tries": 0 }');
      const results = await Promise.all(
        upTo(12).map((n) =>
          clients[n % 3]!.withCodec(json<Code>()).cas(
            'k',
            { expect: { value: { tries: 0 } }, keepTtl: n % 2 === 0 },
            { tries: n + 1 },
          ),
        ),
      );
      expect(results.filter(({ swapped }) => swapped)).toHaveLength(1);
    }));

  test('keeps its place in the order of calls although it takes two requests', () =>
    play(async ({ text, kv }) => {
      const { expiresAtMs } = await text.put('k', '{ "tries": 0 }', { ttlMs: HOUR_MS });
      const swap = (tries: number) =>
        kv.cas('k', { expect: { value: { tries } }, keepTtl: true }, { tries: tries + 1 });
      const [, entry] = await Promise.all([swap(0), kv.getEntry('k')]);
      expect(entry).toMatchObject({ value: { tries: 1 }, expiresAtMs });
      const [result] = await Promise.all([swap(1), kv.put('k', { tries: 9 })]);
      expect([result.swapped, await kv.get('k')]).toEqual([true, { tries: 9 }]);
    }));
});

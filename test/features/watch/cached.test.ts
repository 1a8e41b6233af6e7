// Tests the options `serveStale` and `onError` of `kv.cached`. The copies hold JSON numbers, so the
// values 'False' and 'True' cannot be decoded.
//
// A cached copy follows a key range through a watch, and `copy.resolved` is that watch's resolved
// timestamp. Normally, entries expire by the client's clock. With `serveStale`, they expire only
// once `resolved` has passed their expiry. `withSimCluster(n, ...)` runs n simulated nodes in
// virtual time. `sim.until` waits for a condition, and returns how many ms that took. `cutLink`
// cuts the connections of `sim.connect` off from all nodes.

import { afterEach, describe, expect, test, vi } from 'vitest';
import { json, type Cached, type CachedOptions, type Kv } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { startClient, cutLink } from '../apps/sim-client.js';

afterEach(() => void vi.restoreAllMocks());

/** Opens a cached copy on a new connection. `log` lists its calls of `onChange` and `onError`. */
async function openCopy(sim: SimCluster, options: CachedOptions<number>, hasOnError = false) {
  const log: string[] = [];
  const copy = await (await sim.connect()).withCodec(json<number>()).cached({
    onChange: (key, value) => log.push(`${key}=${value}`),
    onError: hasOnError ? (error, key) => log.push(`${key}: ${error.code}`) : undefined,
    ...options,
  });
  return { copy, log };
}

/**
 * Checks that all ways to read the copy agree. Each letter of `keys` is a key, which may be absent.
 */
function expectContents(copy: Cached<number>, keys: string, expected: Record<string, number>) {
  expect(Object.fromEntries(copy)).toEqual(expected);
  expect(copy.size).toBe(Object.keys(expected).length);
  for (const key of keys)
    expect([copy.has(key), copy.get(key)]).toEqual([key in expected, expected[key]]);
}

/** Waits until the copy has all writes so far. */
async function catchUp(sim: SimCluster, copy: Cached<number>): Promise<void> {
  const { wallMs } = sim;
  await sim.until(() => copy.resolved > wallMs);
}

/** A connection that `cutLink` does not affect. */
async function connectWriter(sim: SimCluster): Promise<Kv<string>> {
  return (await startClient(sim, 'writer', /* send */ undefined, /* the host of n1 */ 0)).kv;
}

/** Makes the nodes forget the positions of watches, which then reset. */
function restartNodes({ world }: SimCluster): void {
  for (const node of world.nodes) node.crash(/* powerLoss */ false);
  for (const node of world.nodes) node.start();
}

describe('a cached copy with serveStale', () => {
  const TTL = { ttlMs: 4_000 };

  test.each(['resumes', 'resets'])(
    'keeps its entries while it is disconnected, and is correct after its watch %s',
    (how) =>
      withSimCluster(3, {}, async (sim) => {
        const kv = await connectWriter(sim);
        for (const key of 'abcd') await kv.put(key, '1', TTL);
        const { copy, log } = await openCopy(sim, { serveStale: true });
        const byClock = await openCopy(sim, { serveStale: false });
        const restoreLink = cutLink(sim);
        if (how === 'resets') restartNodes(sim);
        await kv.delete('d');
        const renewing = (async () => {
          while (!copy.signal.aborted) {
            await Promise.all([kv.put('a', '1', TTL), kv.touch('b', TTL)]);
            await sim.sleep(1_000);
          }
        })();
        // Twice the TTL: `a` and `b` are renewed, `c` expires, and `d` was deleted.
        await sim.sleep(8_000);
        expectContents(copy, 'abcd', { a: 1, b: 1, c: 1, d: 1 });
        expectContents(byClock.copy, 'abcd', {});
        expect(log).toEqual([]);
        restoreLink();
        await catchUp(sim, copy);
        expectContents(copy, 'abcd', { a: 1, b: 1 });
        expect(log.sort()).toEqual(['c=undefined', 'd=undefined']);
        await copy.close();
        await renewing;
      }),
  );

  test('drops an entry as soon as `resolved` passes its expiry, also with a node down', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      const { copy, log } = await openCopy(sim, { serveStale: true });
      const { expiresAtMs = 0 } = await kv.put('a', '1', TTL);
      await sim.until(() => copy.has('a'));
      sim.feeders[0]?.crash(/* powerLoss */ false);
      await sim.until(() => !copy.has('a') || copy.resolved >= expiresAtMs);
      expectContents(copy, 'a', {});
      expect(copy.resolved).toBeGreaterThanOrEqual(expiresAtMs);
      expect(sim.wallMs - expiresAtMs).toBeLessThan(3_000);
      expect(log).toEqual(['a=1', 'a=undefined']);
    }));
});

describe('a cached copy with onError', () => {
  test('leaves out a value that it cannot decode, or keeps the last good one', () =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await sim.connect();
      await kv.putMany(Object.entries({ a: 'False', b: '1' }));
      const { copy, log } = await openCopy(sim, {}, /* hasOnError */ true);
      expect(log).toEqual(['a: INVALID_ARGUMENT']);
      // Each step is a key, its new value, the copy's contents afterwards, and the new callbacks.
      const steps: [string, string | undefined, Record<string, number>, string[]][] = [
        ['b', 'False', { b: 1 }, ['b: INVALID_ARGUMENT']],
        ['b', 'False', { b: 1 }, []],
        ['b', 'True', { b: 1 }, ['b: INVALID_ARGUMENT']],
        ['b', '1', { b: 1 }, []],
        ['b', 'True', { b: 1 }, ['b: INVALID_ARGUMENT']],
        ['b', undefined, {}, ['b=undefined']],
        ['b', 'True', {}, ['b: INVALID_ARGUMENT']],
        ['b', 'True', {}, []],
        ['b', undefined, {}, []],
        ['a', '2', { a: 2 }, ['a=2']],
      ];
      for (const [key, value, contents, calls] of steps) {
        log.length = 0;
        await (value === undefined ? kv.delete(key) : kv.put(key, value));
        await catchUp(sim, copy);
        expectContents(copy, 'ab', contents);
        expect(log).toEqual(calls);
      }
    }));

  test('keeps last good values through a reset, and reports only new bad ones', () =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await connectWriter(sim);
      await kv.putMany(Object.entries({ a: '1', b: '2', c: '3', d: 'False' }));
      const { copy, log } = await openCopy(sim, {}, /* hasOnError */ true);
      await kv.putMany(Object.entries({ a: 'False', c: 'False' }));
      await catchUp(sim, copy);
      log.length = 0;
      const restoreLink = cutLink(sim);
      restartNodes(sim);
      await kv.put('b', 'False');
      await kv.delete('c');
      restoreLink();
      await catchUp(sim, copy);
      expectContents(copy, 'abcd', { a: 1, b: 2 });
      expect(log).toEqual(['b: INVALID_ARGUMENT', 'c=undefined']);
    }));

  test.each([false, true])('lets a kept value expire with its key (serveStale: %s)', (serveStale) =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await sim.connect();
      await kv.put('a', '1');
      await kv.put('b', '2', { ttlMs: 1_000 });
      await kv.put('c', '3', { ttlMs: 1_000 });
      const { copy, log } = await openCopy(sim, { serveStale }, /* hasOnError */ true);
      await kv.put('a', 'False', { ttlMs: 2_000 });
      await kv.put('b', 'False', { ttlMs: 60_000 });
      await sim.until(() => !copy.has('c'));
      await kv.put('c', 'False');
      await sim.until(() => !copy.has('a'));
      await catchUp(sim, copy);
      expectContents(copy, 'abc', { b: 2 });
      expect(log.filter((line) => line.includes('='))).toEqual(['c=undefined', 'a=undefined']);
    }),
  );

  test('keeps updating although the callback fails', () =>
    withSimCluster(1, {}, async (sim) => {
      const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
      const kv = await sim.connect();
      await kv.put('a', 'False');
      const { copy } = await openCopy(sim, {
        onError(_, key) {
          if (key === 'a') throw new Error(`thrown for ${key}`);
          return Promise.reject(new Error(`rejected for ${key}`));
        },
      });
      await kv.putMany(Object.entries({ b: 'False', c: '1' }));
      await catchUp(sim, copy);
      expectContents(copy, 'abc', { c: 1 });
      expect(warn.mock.calls.map(([text]) => text)).toEqual([
        expect.stringMatching('An onError .*thrown for a'),
        expect.stringMatching('An onError .*rejected for b'),
      ]);
    }));
});

test('kv.cached rejects a serveStale or onError of the wrong type', () =>
  withSimCluster(1, {}, async (sim) => {
    const kv = await sim.connect();
    await expect(kv.cached({ serveStale: 'yes' as never })).rejects.toThrow('serveStale: must');
    await expect(kv.cached({ onError: true as never })).rejects.toThrow('onError: must');
  }));

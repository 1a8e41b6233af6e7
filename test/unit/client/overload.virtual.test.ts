// Tests how a connection sheds load when it is given more requests than its fake cluster can serve.
//
// The tests run in virtual time. A request's default timeout is 5 s, and a connection notices
// overload once its queue has grown for a second. The `outcome` of a failure is `none` if the
// request certainly had no effect, and otherwise `unknown`.

import { describe, expect, test } from 'vitest';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import type { Kv, KvError } from '../../../src/index.js';
import { FakeCluster } from './fake-cluster.js';
import { runUntilResolved } from './run-until.js';

const CAPACITY_PER_SECOND = 1_000;
/** The interval at which `callAtRate` starts its calls. */
const STEP_MS = 20;

/**
 * A cluster that serves `CAPACITY_PER_SECOND` calls a second in arrival order, even calls whose
 * caller has given up.
 */
function slowCluster(): FakeCluster {
  const cluster = new FakeCluster();
  let freeAtMs = 0;
  const behavior = {
    kind: 'serve',
    get delayMs() {
      const nowMs = cluster.time.clock.monotonicMs();
      freeAtMs = Math.max(freeAtMs, nowMs) + 1_000 / CAPACITY_PER_SECOND;
      return freeAtMs - nowMs;
    },
  } as const;
  for (const node of cluster.nodes) node.behavior = behavior;
  return cluster;
}

interface LoadResult {
  /** The number of successes in each second of the load. */
  readonly successes: number[];
  readonly failures: { readonly error: KvError; readonly tookMs: number }[];
  /** The number of calls that have not ended yet. */
  open: number;
}

/** Starts calls at a steady rate, without waiting for earlier ones. Returns after `seconds`. */
async function callAtRate(
  { time }: FakeCluster,
  perSecond: number,
  seconds: number,
  call: (n: number) => Promise<unknown>,
): Promise<LoadResult> {
  const result: LoadResult = { successes: [], failures: [], open: 0 };
  const startMs = time.clock.monotonicMs();
  const makeCall = async (n: number): Promise<void> => {
    const calledMs = time.clock.monotonicMs();
    result.open++;
    try {
      await call(n);
      const second = Math.floor((time.clock.monotonicMs() - startMs) / 1_000);
      result.successes[second] = (result.successes[second] ?? 0) + 1;
    } catch (error) {
      result.failures.push({
        error: error as KvError,
        tookMs: time.clock.monotonicMs() - calledMs,
      });
    }
    result.open--;
  };
  for (let n = 0, ms = STEP_MS; ms <= seconds * 1_000; ms += STEP_MS) {
    while (n < (ms * perSecond) / 1_000) void makeCall(n++);
    await time.advance(STEP_MS);
  }
  return result;
}

/**
 * Overloads a connection with three times its capacity for 8 s. Makes a few calls of `call` in the
 * last 2 s, and returns how those ended.
 */
async function callDuringOverload(call: (kv: Kv<string>, n: number) => Promise<unknown>) {
  const cluster = slowCluster();
  const kv = await cluster.connect();
  const ends: Promise<KvError | 'done'>[] = [];
  await callAtRate(cluster, 3 * CAPACITY_PER_SECOND, /* seconds */ 8, (n) => {
    // The first 6 s have 18 times the capacity in calls.
    if (n > 18 * CAPACITY_PER_SECOND && n % 100 === 0)
      ends.push(
        call(kv, n).then(
          () => 'done',
          (error: KvError) => error,
        ),
      );
    return kv.put(`${n}`, 'v');
  });
  return runUntilResolved(cluster, Promise.all(ends));
}

describe('when a connection is given more than the cluster can serve,', () => {
  test.each([1.5, 5])('it keeps 90% of its throughput at %s times the capacity', async (load) => {
    const cluster = slowCluster();
    const kv = await cluster.connect();
    const result = await callAtRate(cluster, load * CAPACITY_PER_SECOND, /* seconds */ 9, (n) =>
      kv.put(`${n}`, 'v'),
    );
    expect(Math.min(...result.successes.slice(1, 9))).toBeGreaterThan(0.9 * CAPACITY_PER_SECOND);
    await cluster.time.advance(4_000);
    expect(result.open).toBe(0);
    const last = result.failures.at(-1);
    expect(last?.error).toMatchObject({ code: 'OVERLOADED', outcome: 'none' });
    expect(last?.tookMs).toBeLessThan(2_000);
    // A caller may add to its error, so no two get the same one.
    expect(new Set(result.failures.map(({ error }) => error)).size).toBe(result.failures.length);
  });

  describe('and the overload persists,', () => {
    test.each([
      ['puts', 1, (kv: Kv<string>, n: number) => kv.put(`${n}`, 'v')],
      ['reads of two keys', 2, (kv: Kv<string>, n: number) => kv.getMany([`a${n}`, `b${n}`])],
    ])('excess %s fail at once, and the others succeed', async (_, requests, call) => {
      const cluster = slowCluster();
      const kv = await cluster.connect();
      const capacity = CAPACITY_PER_SECOND / requests;
      const result = await callAtRate(cluster, 4 * capacity, /* seconds */ 14, (n) => call(kv, n));
      // The last three seconds, in each of which three times the capacity is rejected.
      const recent = result.failures.slice(-3 * 3 * capacity);
      expect(recent.filter(({ tookMs }) => tookMs > STEP_MS).length).toBeLessThan(
        recent.length / 5,
      );
      expect(new Set(recent.map(({ error }) => `${error.code} ${error.outcome}`))).toEqual(
        new Set(['OVERLOADED none']),
      );
      // In the last six seconds, more than five seconds' worth of calls succeed.
      expect(result.successes.slice(8, 14).reduce((a, b) => a + b)).toBeGreaterThan(5 * capacity);
    });

    test('a call with a longer timeout waits, and succeeds', async () => {
      const ends = await callDuringOverload((kv, n) =>
        kv.put(`patient/${n}`, 'v', { timeoutMs: 20_000 }),
      );
      expect(new Set(ends)).toEqual(new Set(['done']));
    });

    test('a repeated write that is rejected keeps its unknown outcome', async () => {
      const version = { ...ZERO_VERSION, wallMs: 1 };
      const ends = await callDuringOverload((kv, n) => kv.put(`again/${n}`, 'v', { version }));
      const rejected = ends.filter((end) => end !== 'done' && end.code === 'OVERLOADED');
      expect(rejected.length).toBeGreaterThan(0);
      for (const error of rejected) expect(error).toMatchObject({ outcome: 'unknown', version });
    });

    test('a rejected batch reports each of its items', async () => {
      const ends = await callDuringOverload(async (kv, n) => {
        const [put, get] = await kv.batch([
          { type: 'put', key: `batch/${n}`, value: 'v' },
          { type: 'get', key: 'other' },
        ]);
        if (put?.ok === false && get?.ok === false) throw put.error;
      });
      expect(ends).toContainEqual(expect.objectContaining({ code: 'OVERLOADED', outcome: 'none' }));
    });

    test('callers with a longer timeout do not cause rejections after the overload has ended', async () => {
      const cluster = slowCluster();
      const kv = await cluster.connect();
      const done = new AbortController();
      // More than the request window holds, so that its queue never empties.
      const importers = Array.from({ length: 2_800 }, async (_, n) => {
        while (!done.signal.aborted) await kv.put(`import/${n}`, 'v', { timeoutMs: 20_000 });
      });
      await callAtRate(cluster, 3 * CAPACITY_PER_SECOND, /* seconds */ 4, (n) =>
        kv.put(`${n}`, 'v'),
      );
      await callAtRate(cluster, 50, /* seconds */ 4, (n) => kv.put(`a${n}`, 'v'));
      const result = await callAtRate(cluster, 50, /* seconds */ 1, (n) => kv.put(`b${n}`, 'v'));
      done.abort();
      await runUntilResolved(cluster, Promise.all(importers));
      expect(result.failures).toEqual([]);
    });

    test('nothing is rejected once the load fits again', async () => {
      const cluster = slowCluster();
      const kv = await cluster.connect();
      await callAtRate(cluster, 3 * CAPACITY_PER_SECOND, /* seconds */ 5, (n) =>
        kv.put(`${n}`, 'v'),
      );
      await callAtRate(cluster, 0.8 * CAPACITY_PER_SECOND, /* seconds */ 2, (n) =>
        kv.put(`a${n}`, 'v'),
      );
      const burst = Array.from({ length: CAPACITY_PER_SECOND }, (_, n) => kv.put(`b${n}`, 'v'));
      expect(await runUntilResolved(cluster, Promise.all(burst))).toHaveLength(CAPACITY_PER_SECOND);
    });
  });

  test('callers that await each call are not rejected, although they wait for a long time', async () => {
    const cluster = slowCluster();
    const kv = await cluster.connect();
    const callers = Array.from({ length: 4 * CAPACITY_PER_SECOND }, async (_, caller) => {
      for (let n = 0; n < 2; n++) await kv.put(`${caller}`, `${n}`);
    });
    await runUntilResolved(cluster, Promise.all(callers));
    expect(cluster.records.size).toBe(callers.length);
  });

  test('a caller that retries at once does not keep the responses from being read', async () => {
    const cluster = slowCluster();
    const kv = await cluster.connect();
    const putUntilSuccess = async (n: number): Promise<void> => {
      while ((await kv.put(`${n}`, 'v').catch(() => undefined)) === undefined);
    };
    const result = await callAtRate(
      cluster,
      2 * CAPACITY_PER_SECOND,
      /* seconds */ 4,
      putUntilSuccess,
    );
    await cluster.time.advance(10_000);
    expect(result.open).toBe(0);
  });

  test('a burst that fits into its timeout succeeds completely', async () => {
    const cluster = slowCluster();
    const kv = await cluster.connect({ timeoutMs: 10_000 });
    const burst = Array.from({ length: 9 * CAPACITY_PER_SECOND }, (_, n) => kv.put(`${n}`, 'v'));
    await cluster.time.advance(3_000);
    await runUntilResolved(cluster, Promise.all([...burst, kv.put('later', 'v')]));
    expect(cluster.records.size).toBe(burst.length + 1);
  });

  test('an outage is not mistaken for overload', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.setUp(false);
    const result = await callAtRate(cluster, 1_000, /* seconds */ 3, (n) => kv.put(`${n}`, 'v'));
    for (const node of cluster.nodes) node.setUp(true);
    await cluster.time.advance(2_000);
    expect(result).toMatchObject({ open: 0, failures: [] });
  });
});

test('the writes of a hot key do not keep other requests waiting', async () => {
  const cluster = new FakeCluster();
  const kv: Kv<string> = await cluster.connect();
  for (const node of cluster.nodes) node.behavior = { kind: 'serve', delayMs: 100 };
  for (let n = 0; n < 3_000; n++) void kv.put('hot', 'v', { consistency: 'LINEARIZABLE' });
  void kv.put('other', 'v');
  await cluster.time.advance(110);
  // The other put was sent before any write of the hot key had its response.
  expect(cluster.sent.filter(({ atMs }) => atMs < 100).map(({ key }) => key)).toContain('other');
});

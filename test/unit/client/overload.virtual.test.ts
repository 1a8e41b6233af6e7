import { describe, expect, test } from 'vitest';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import type { Kv, KvError } from '../../../src/index.js';
import { FakeCluster } from './fake-cluster.js';
import { runUntilResolved } from './run-until.js';

const PER_SECOND = 1_000;
const STEP_MS = 20;

/** The nodes do `PER_SECOND` calls a second, in the order of arrival, also those that are late. */
function slowCluster(): FakeCluster {
  const cluster = new FakeCluster();
  let freeAtMs = 0;
  const behavior = {
    kind: 'serve',
    get delayMs() {
      const nowMs = cluster.time.clock.monotonicMs();
      freeAtMs = Math.max(freeAtMs, nowMs) + 1_000 / PER_SECOND;
      return freeAtMs - nowMs;
    },
  } as const;
  for (const node of cluster.nodes) node.behavior = behavior;
  return cluster;
}

interface Storm {
  /** Successes in each second since it began. */
  readonly successes: number[];
  readonly failures: { readonly error: KvError; readonly tookMs: number }[];
  open: number;
}

async function storm(
  { time }: FakeCluster,
  perSecond: number,
  seconds: number,
  call: (n: number) => Promise<unknown>,
): Promise<Storm> {
  const seen: Storm = { successes: [], failures: [], open: 0 };
  const startMs = time.clock.monotonicMs();
  const one = async (n: number): Promise<void> => {
    const calledMs = time.clock.monotonicMs();
    seen.open++;
    try {
      await call(n);
      const second = Math.floor((time.clock.monotonicMs() - startMs) / 1_000);
      seen.successes[second] = (seen.successes[second] ?? 0) + 1;
    } catch (error) {
      seen.failures.push({ error: error as KvError, tookMs: time.clock.monotonicMs() - calledMs });
    }
    seen.open--;
  };
  for (let n = 0, ms = STEP_MS; ms <= seconds * 1_000; ms += STEP_MS) {
    while (n < (ms * perSecond) / 1_000) void one(n++);
    await time.advance(STEP_MS);
  }
  return seen;
}

/** Makes some calls in the last two seconds of a storm, and returns how they ended. */
async function duringStorm(call: (kv: Kv<string>, n: number) => Promise<unknown>) {
  const cluster = slowCluster();
  const kv = await cluster.connect();
  const ends: Promise<KvError | 'done'>[] = [];
  await storm(cluster, 3 * PER_SECOND, 8, (n) => {
    if (n > 18 * PER_SECOND && n % 100 === 0)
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

describe('when a connection is given more than the cluster can do', () => {
  test.each([1.5, 5])('at %s times its capacity, it still does what it can', async (load) => {
    const cluster = slowCluster();
    const kv = await cluster.connect();
    const seen = await storm(cluster, load * PER_SECOND, 9, (n) => kv.put(`${n}`, 'v'));
    expect(Math.min(...seen.successes.slice(1, 9))).toBeGreaterThan(0.9 * PER_SECOND);
    await cluster.time.advance(4_000);
    expect(seen.open).toBe(0);
    const last = seen.failures.at(-1);
    expect(last?.error).toMatchObject({ code: 'OVERLOADED', outcome: 'none' });
    expect(last?.tookMs).toBeLessThan(2_000);
    // A caller may add to its error, so no two get the same one.
    expect(new Set(seen.failures.map(({ error }) => error)).size).toBe(seen.failures.length);
  });

  describe('for long', () => {
    test.each([
      ['puts', 1, (kv: Kv<string>, n: number) => kv.put(`${n}`, 'v')],
      ['reads of two keys', 2, (kv: Kv<string>, n: number) => kv.getMany([`a${n}`, `b${n}`])],
    ])('excess %s fail at once, and the others succeed', async (_, requests, call) => {
      const cluster = slowCluster();
      const kv = await cluster.connect();
      const capacity = PER_SECOND / requests;
      const seen = await storm(cluster, 4 * capacity, 14, (n) => call(kv, n));
      const late = seen.failures.slice(-3 * 3 * capacity);
      expect(late.filter(({ tookMs }) => tookMs > STEP_MS).length).toBeLessThan(late.length / 5);
      expect(new Set(late.map(({ error }) => `${error.code} ${error.outcome}`))).toEqual(
        new Set(['OVERLOADED none']),
      );
      expect(seen.successes.slice(8, 14).reduce((a, b) => a + b)).toBeGreaterThan(5 * capacity);
    });

    test('a call with a longer timeout waits, and succeeds', async () => {
      const ends = await duringStorm((kv, n) => kv.put(`patient/${n}`, 'v', { timeoutMs: 20_000 }));
      expect(new Set(ends)).toEqual(new Set(['done']));
    });

    test('a repeated write that is rejected keeps its unknown outcome', async () => {
      const version = { ...ZERO_VERSION, wallMs: 1 };
      const ends = await duringStorm((kv, n) => kv.put(`again/${n}`, 'v', { version }));
      const rejected = ends.filter((end) => end !== 'done' && end.code === 'OVERLOADED');
      expect(rejected.length).toBeGreaterThan(0);
      for (const error of rejected) expect(error).toMatchObject({ outcome: 'unknown', version });
    });

    test('a rejected batch reports each of its items', async () => {
      const ends = await duringStorm(async (kv, n) => {
        const [put, get] = await kv.batch([
          { type: 'put', key: `batch/${n}`, value: 'v' },
          { type: 'get', key: 'other' },
        ]);
        if (put?.ok === false && get?.ok === false) throw put.error;
      });
      expect(ends).toContainEqual(expect.objectContaining({ code: 'OVERLOADED', outcome: 'none' }));
    });

    test('callers with a longer timeout do not keep the others out afterwards', async () => {
      const cluster = slowCluster();
      const kv = await cluster.connect();
      const done = new AbortController();
      const importers = Array.from({ length: 2_800 }, async (_, n) => {
        while (!done.signal.aborted) await kv.put(`import/${n}`, 'v', { timeoutMs: 20_000 });
      });
      await storm(cluster, 3 * PER_SECOND, 4, (n) => kv.put(`${n}`, 'v'));
      await storm(cluster, 50, 4, (n) => kv.put(`a${n}`, 'v'));
      const seen = await storm(cluster, 50, 1, (n) => kv.put(`b${n}`, 'v'));
      done.abort();
      await runUntilResolved(cluster, Promise.all(importers));
      expect(seen.failures).toEqual([]);
    });

    test('nothing is rejected once the load fits again', async () => {
      const cluster = slowCluster();
      const kv = await cluster.connect();
      await storm(cluster, 3 * PER_SECOND, 5, (n) => kv.put(`${n}`, 'v'));
      await storm(cluster, 0.8 * PER_SECOND, 2, (n) => kv.put(`a${n}`, 'v'));
      const burst = Array.from({ length: PER_SECOND }, (_, n) => kv.put(`b${n}`, 'v'));
      expect(await runUntilResolved(cluster, Promise.all(burst))).toHaveLength(PER_SECOND);
    });
  });

  test('callers that await each call are not rejected, although they wait for long', async () => {
    const cluster = slowCluster();
    const kv = await cluster.connect();
    const callers = Array.from({ length: 4 * PER_SECOND }, async (_, caller) => {
      for (let n = 0; n < 2; n++) await kv.put(`${caller}`, `${n}`);
    });
    await runUntilResolved(cluster, Promise.all(callers));
    expect(cluster.records.size).toBe(callers.length);
  });

  test('a caller that retries at once does not keep the answers from being read', async () => {
    const cluster = slowCluster();
    const kv = await cluster.connect();
    const insist = async (n: number): Promise<void> => {
      while ((await kv.put(`${n}`, 'v').catch(() => undefined)) === undefined);
    };
    const seen = await storm(cluster, 2 * PER_SECOND, 4, insist);
    await cluster.time.advance(10_000);
    expect(seen.open).toBe(0);
  });

  test('a burst that can be done within its timeout is done whole', async () => {
    const cluster = slowCluster();
    const kv = await cluster.connect({ timeoutMs: 10_000 });
    const burst = Array.from({ length: 9 * PER_SECOND }, (_, n) => kv.put(`${n}`, 'v'));
    await cluster.time.advance(3_000);
    await runUntilResolved(cluster, Promise.all([...burst, kv.put('later', 'v')]));
    expect(cluster.records.size).toBe(burst.length + 1);
  });

  test('an outage is not taken for overload', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.setUp(false);
    const seen = await storm(cluster, 1_000, 3, (n) => kv.put(`${n}`, 'v'));
    for (const node of cluster.nodes) node.setUp(true);
    await cluster.time.advance(2_000);
    expect(seen).toMatchObject({ open: 0, failures: [] });
  });
});

test('the writes of a hot key do not keep other requests waiting', async () => {
  const cluster = new FakeCluster();
  const kv: Kv<string> = await cluster.connect();
  for (const node of cluster.nodes) node.behavior = { kind: 'serve', delayMs: 100 };
  for (let n = 0; n < 3_000; n++) void kv.put('hot', 'v', { consistency: 'LINEARIZABLE' });
  void kv.put('other', 'v');
  await cluster.time.advance(110);
  expect(cluster.sent.filter(({ atMs }) => atMs < 100).map(({ key }) => key)).toContain('other');
});

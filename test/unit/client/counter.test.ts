// Tests `kv.counter` against fake nodes, in virtual time.
//
// A `script` says how the next calls are treated, one entry per call, and a node's `behavior`
// applies after that. A call that hangs gets no response, but takes effect if `stores` is set.
// `runUntilResolved` advances the time until a promise resolves, and
// `runUntilSettled` returns the promise's value or error.
//
// The `outcome` of a failure is `none` if the request certainly had no effect, and otherwise
// `unknown`. `kv.outcome` then tells whether the request was `applied`, `lost` its compare-and-set,
// or will `never` take effect.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { KvError } from '../../../src/core/errors.js';
import { FakeCluster, type Behavior } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const STORE_AND_HANG: Behavior = { kind: 'hang', stores: true };
const HANG: Behavior = { kind: 'hang', stores: false };

const kindsSentTo = (cluster: FakeCluster) => cluster.sent.map(({ kind }) => kind);

/** What can happen to a call: it is lost on the way there or back, refused, or slow. */
const anyTrouble = fc.constantFrom<Behavior>(
  { kind: 'serve' },
  { kind: 'serve', delayMs: 30 },
  HANG,
  STORE_AND_HANG,
  { kind: 'refuse', code: 'UNAVAILABLE', outcome: 'unknown', stores: true },
  { kind: 'refuse', code: 'OVERLOADED', outcome: 'none' },
);

describe('a counter', () => {
  test('counts every addition once, whatever happens to its calls', async () => {
    await fc.assert(
      fc.asyncProperty(fc.array(anyTrouble, { maxLength: 40 }), async (script) => {
        const cluster = new FakeCluster();
        const kvs = await Promise.all([0, 1, 2].map(() => cluster.connect()));
        cluster.script = [...script];
        const given = kvs.flatMap((kv) =>
          [1, 10, -100, 1_000].map((delta, at) => {
            const timeoutMs = at % 2 === 0 ? 1_000 : 300;
            const ttlMs = kv === kvs[0] ? undefined : 3_600_000;
            const add = kv.counter('n').add(delta, { timeoutMs, ttlMs });
            return { delta, add: runUntilSettled(cluster, add) };
          }),
        );
        const ended = await Promise.all(
          given.map(async ({ delta, add }) => ({ delta, result: await add })),
        );
        cluster.script = [];
        const kv = kvs[0] as Kv<string>;
        let sum = 0;
        for (const { delta, result } of ended) {
          if (!(result instanceof KvError)) {
            sum += delta;
          } else if (result.outcome === 'unknown') {
            const { requestId = '' } = result;
            const outcome = await runUntilResolved(cluster, kv.outcome(requestId));
            expect(outcome.result).toMatch(/applied|never|lost/);
            if (outcome.result === 'applied') sum += delta;
          }
        }
        expect(await runUntilResolved(cluster, kv.counter('n').get())).toBe(sum);
      }),
      { seed: 11, numRuns: 100 },
    );
  });

  test('gives concurrent callers their partial sums, in the order of their calls', async () => {
    const cluster = new FakeCluster();
    const counter = (await cluster.connect()).counter('n');
    const deltas = [1, 2, 3, -1, -5, 10];
    const sums = await runUntilResolved(cluster, Promise.all(deltas.map((n) => counter.add(n))));
    expect(sums).toEqual([1, 3, 6, 5, 0, 10]);
  });

  test('starves none of several connections that compete for it', async () => {
    const cluster = new FakeCluster();
    const untilMs = cluster.time.clock.monotonicMs() + 3_000;
    const counting = Array.from({ length: 4 }, async () => {
      const counter = (await cluster.connect()).counter('hits');
      let added = 0;
      while (cluster.time.clock.monotonicMs() < untilMs) {
        await counter.add(1, { timeoutMs: 20_000 });
        added++;
      }
      return added;
    });
    const added = await runUntilResolved(cluster, Promise.all(counting));
    expect(Math.min(...added)).toBeGreaterThan(10);
  });

  test('times out an addition on time, even if it waits behind an addition with a longer timeout', async () => {
    const cluster = new FakeCluster();
    const counter = (await cluster.connect()).counter('n');
    for (const node of cluster.nodes) node.behavior = HANG;
    const first = counter.add(1, { timeoutMs: 5_000 });
    await cluster.time.advance(5);
    const startMs = cluster.time.clock.monotonicMs();
    const late = await runUntilSettled(cluster, counter.add(1, { timeoutMs: 300 }));
    expect(late).toMatchObject({ code: 'TIMED_OUT', outcome: 'none' });
    expect(cluster.time.clock.monotonicMs() - startMs).toBeLessThan(400);
    for (const node of cluster.nodes) node.behavior = { kind: 'serve' };
    const both = Promise.all([first, counter.add(1)]);
    expect(await runUntilSettled(cluster, both)).toEqual([1, 2]);
  });

  test('refuses a key that holds no counter, and a sum beyond the safe integers', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(cluster, kv.put('n', 'twelve', LINEARIZABLE));
    const error = await runUntilSettled(cluster, kv.counter('n').add(1));
    expect(error).toMatchObject({
      code: 'INVALID_ARGUMENT',
      message: 'The key holds a value that is not a counter. (key "n")',
    });
    expect(await runUntilResolved(cluster, kv.get('n'))).toBe('twelve');
    const most = kv.counter('most');
    const deltas = [Number.MAX_SAFE_INTEGER - 1, 1, 1];
    const ended = deltas.map((delta) => runUntilSettled(cluster, most.add(delta)));
    const [, , beyond] = await Promise.all(ended);
    expect(beyond).toMatchObject({ code: 'INVALID_ARGUMENT', outcome: 'none' });
    expect((beyond as KvError).message).toMatch(/^delta: 9007199254740991 plus 1 is outside/);
    expect(await runUntilResolved(cluster, most.add(-1))).toBe(Number.MAX_SAFE_INTEGER - 1);
  });

  test('gets the same sums and expiry from concurrent calls as from sequential ones', async () => {
    const anyCall = fc.record({
      delta: fc.constantFrom(0, 0, 1, -1, 2),
      ttlMs: fc.constantFrom(undefined, 60_000, 120_000),
    });
    const anyStart = fc.constantFrom('absent', 'expired', 'lasting', 'expiring');
    const startTtlMs = { expired: 1, lasting: undefined, expiring: 180_000 };
    await fc.assert(
      fc.asyncProperty(anyStart, fc.array(anyCall, { maxLength: 5 }), async (start, calls) => {
        const cluster = new FakeCluster();
        const kv = await cluster.connect();
        let expected: { sum: number; ttlMs: number | undefined } | undefined;
        if (start !== 'absent') {
          const ttlMs = startTtlMs[start];
          await runUntilResolved(cluster, kv.put('n', '5', { ...LINEARIZABLE, ttlMs }));
          await cluster.time.advance(2);
          if (start !== 'expired') expected = { sum: 5, ttlMs };
        }
        const sums = calls.map(({ delta, ttlMs }) => {
          if (expected !== undefined || delta !== 0)
            expected = { sum: (expected?.sum ?? 0) + delta, ttlMs: expected?.ttlMs ?? ttlMs };
          return expected?.sum ?? 0;
        });
        const adding = calls.map(({ delta, ttlMs }) => kv.counter('n').add(delta, { ttlMs }));
        expect(await runUntilResolved(cluster, Promise.all(adding))).toEqual(sums);
        const entry = await runUntilResolved(cluster, kv.getEntry('n'));
        // The calls take a few milliseconds, so the remaining time is rounded to whole minutes.
        const leftMs = entry?.expiresAtMs && entry.expiresAtMs - cluster.time.clock.wallMs();
        const ttlMs = leftMs && Math.round(leftMs / 60_000) * 60_000;
        expect(entry && { sum: Number(entry.value), ttlMs }).toEqual(expected);
      }),
      { seed: 12, numRuns: 100 },
    );
  });

  test('stays absent when 0 is added', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    expect(await runUntilResolved(cluster, kv.counter('n').add(0))).toBe(0);
    expect(await runUntilResolved(cluster, kv.get('n'))).toBeUndefined();
  });
});

describe('additions of one connection to one key', () => {
  test('share one request if they are made at the same time', async () => {
    const cluster = new FakeCluster();
    const counter = (await cluster.connect()).counter('n');
    const adds = Array.from({ length: 20 }, () => counter.add());
    expect(await runUntilResolved(cluster, Promise.all(adds))).toEqual(adds.map((_, i) => i + 1));
    expect(cluster.sent).toHaveLength(1);
  });

  // Each case makes 200 calls. The last column is their sum.
  test.each<[string, (kv: Kv<string>, n: number) => Promise<unknown>, number]>([
    [
      'their time to live',
      (kv, n) => kv.counter('n').add(1, n % 2 ? { ttlMs: 60_000 + n } : {}),
      200,
    ],
    ['whether they add 0', (kv, n) => kv.counter('n').add(n % 2), 100],
    [
      'their method, `add` or `touch`',
      (kv, n) => (n % 2 ? kv.touch('n', { ttlMs: 60_000 }) : kv.counter('n').add()),
      100,
    ],
    [
      'their timeout and signal',
      (kv, n) =>
        kv.counter('n').add(1, { timeoutMs: 1_000 + n, signal: new AbortController().signal }),
      200,
    ],
  ])('share one write, even if they differ in %s', async (_, call, sum) => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(
      cluster,
      Promise.all(Array.from({ length: 200 }, (__, n) => call(kv, n))),
    );
    expect(cluster.sent.filter(({ kind }) => kind === 'put')).toHaveLength(1);
    expect(await runUntilResolved(cluster, kv.counter('n').get())).toBe(sum);
  });

  test('need no read and get their own sums, even if their signs differ', async () => {
    const cluster = new FakeCluster();
    const counter = (await cluster.connect()).counter('n');
    const adds = Array.from({ length: 201 }, (_, n) => counter.add(n % 2 ? -1 : 1));
    const sums = await runUntilResolved(cluster, Promise.all(adds));
    expect(sums).toEqual(adds.map((_, n) => (n % 2 ? 0 : 1)));
    // Signs are mixed in one write only once the counter is known to be far from overflowing. So the
    // first additions are sent separately, each as a put.
    expect(kindsSentTo(cluster)).toEqual(['put', 'put', 'put']);
  });

  test('never exceed the safe integers in an intermediate sum, even if their signs differ', async () => {
    const cluster = new FakeCluster();
    const counter = (await cluster.connect()).counter('n');
    const most = Number.MAX_SAFE_INTEGER;
    const ends = [most, -1, 2, -5].map((delta) => runUntilSettled(cluster, counter.add(delta)));
    const refused = { code: 'INVALID_ARGUMENT', outcome: 'none' };
    expect(await Promise.all(ends)).toMatchObject([most, most - 1, refused, most - 6]);
  });

  test('get their own sums in a shared write, and the first time to live counts', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const adds = [undefined, 60_000, undefined, 1_000].map((ttlMs) =>
      kv.counter('n').add(2, { ttlMs }),
    );
    expect(await runUntilResolved(cluster, Promise.all(adds))).toEqual([2, 4, 6, 8]);
    const { expiresAtMs = 0 } = (await runUntilResolved(cluster, kv.getEntry('n'))) ?? {};
    expect(expiresAtMs - cluster.time.clock.wallMs()).toBeGreaterThan(59_000);
  });

  test('continue without an addition that timed out, whose outcome can be queried later', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const counter = kv.counter('n');
    for (const node of cluster.nodes) node.script = [{ kind: 'serve', delayMs: 500 }];
    const short = runUntilSettled(cluster, counter.add(1, { timeoutMs: 100 }));
    const long = runUntilSettled(cluster, counter.add(10));
    const error = await short;
    expect(error).toMatchObject({ code: 'TIMED_OUT', outcome: 'unknown' });
    expect(await long).toBe(11);
    expect(await runUntilResolved(cluster, counter.add(100))).toBe(111);
    const { requestId = '' } = error as KvError;
    expect(await runUntilResolved(cluster, kv.outcome(requestId))).toMatchObject({
      result: 'applied',
    });
  });

  test('are sent again if their version was refused, and have no effect if every node refuses them', async () => {
    const cluster = new FakeCluster();
    const counter = (await cluster.connect()).counter('n');
    for (const code of ['REFUSED', 'CLOCK_DRIFT'] as const) {
      const refused: Behavior = { kind: 'refuse', code, outcome: 'none' };
      cluster.script = [refused, refused, refused];
      expect(await runUntilResolved(cluster, counter.add(1, { timeoutMs: 5_000 }))).toBeGreaterThan(
        0,
      );
      expect(cluster.script).toEqual([]);
    }
    expect(await runUntilResolved(cluster, counter.get())).toBe(2);
    for (const node of cluster.nodes) {
      node.behavior = { kind: 'refuse', code: 'OVERLOADED', outcome: 'none' };
    }
    const error = await runUntilSettled(cluster, counter.add(1, { timeoutMs: 300 }));
    expect(error).toMatchObject({ outcome: 'none' });
  });

  test('fall back to compare-and-set if a node cannot add', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.adds = false;
    await runUntilResolved(cluster, kv.put('n', '5', LINEARIZABLE));
    expect(await runUntilResolved(cluster, kv.counter('n').add(2))).toBe(7);
  });

  test('finish if they began before the connection was closed, and fail afterward', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const done = kv.counter('n').add(1);
    const closing = kv.close();
    expect(await runUntilResolved(cluster, done)).toBe(1);
    await runUntilResolved(cluster, closing);
    expect(await runUntilSettled(cluster, kv.counter('n').add(1))).toMatchObject({
      code: 'UNAVAILABLE',
    });
  });
});

describe('an addition with a time to live', () => {
  const WITH_TTL = { ttlMs: 60_000 };

  test('takes one request, however many connections compete', async () => {
    const cluster = new FakeCluster();
    const kvs = await Promise.all([0, 1, 2, 3].map(() => cluster.connect()));
    const adds = kvs.flatMap((kv) => [0, 1].map((delta) => kv.counter('n').add(delta, WITH_TTL)));
    expect(Math.max(...(await runUntilResolved(cluster, Promise.all(adds))))).toBe(4);
    expect(kindsSentTo(cluster)).toEqual(['put', 'put', 'put', 'put']);
  });

  test('does not create the counter again if it is retried after the counter has expired', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.script = [STORE_AND_HANG];
    expect(await runUntilResolved(cluster, kv.counter('n').add(2, { ttlMs: 5 }))).toBe(2);
    expect(kindsSentTo(cluster)).toEqual(['put', 'put']);
    expect(await runUntilResolved(cluster, kv.get('n'))).toBeUndefined();
  });

  test('gives the counter its full time to live, even if the call was delayed for longer than that', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = { kind: 'serve', delayMs: 80 };
    await runUntilResolved(cluster, kv.counter('n').add(1, { ttlMs: 50 }));
    for (const node of cluster.nodes) node.behavior = { kind: 'serve' };
    expect(await runUntilResolved(cluster, kv.counter('n').add(1, { ttlMs: 50 }))).toBe(2);
  });
});

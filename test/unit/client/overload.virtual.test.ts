import { describe, expect, test } from 'vitest';
import type { Kv, KvError } from '../../../src/index.js';
import { FakeCluster } from './fake-cluster.js';
import { resultUnderTime } from './outcome-under-time.js';

const PER_SECOND = 1_000;
const STEP_MS = 20;

/** The nodes do `PER_SECOND` calls a second, in the order of arrival, also those that are late. */
function slowCluster(): FakeCluster {
  const cluster = new FakeCluster();
  let freeAtMs = 0;
  const behaviour = {
    kind: 'serve',
    get delayMs() {
      const nowMs = cluster.time.clock.monotonicMs();
      freeAtMs = Math.max(freeAtMs, nowMs) + 1_000 / PER_SECOND;
      return freeAtMs - nowMs;
    },
  } as const;
  for (const node of cluster.nodes) node.behaviour = behaviour;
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
    await resultUnderTime(cluster, Promise.all([...burst, kv.put('later', 'v')]));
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
  for (const node of cluster.nodes) node.behaviour = { kind: 'serve', delayMs: 100 };
  for (let n = 0; n < 3_000; n++) void kv.put('hot', 'v', { consistency: 'LINEARIZABLE' });
  void kv.put('other', 'v');
  await cluster.time.advance(110);
  expect(cluster.sent.filter(({ atMs }) => atMs < 100).map(({ key }) => key)).toContain('other');
});

// Tests the SDK under sustained load and bursts, mostly on one hot key. `HOT_KEY_CALLS` in storm.ts
// defines the kinds of calls. A call that reduces the stock subtracts 1 from the key `stock`.
//
// `orders` update `stock` and a key of their own with `kv.atomic`, and `sharedOrders` add
// `shareCommit`. `transactions` put both keys without reading, `checks` read `stock` and then
// commit if it is unchanged, `gauges` add to a counter, and `sagas` place an order in two steps.
//
// `callAtRate(sim, connections, perSecond, seconds, call)` starts calls at a fixed rate, and
// returns each call's error and times, counted from the start.
// `successesPerSecond(ends, fromMs, toMs)` gives the throughput in a period. Calls have the default
// timeout of 5 s.

import { EventEmitter } from 'node:events';
import { promisify } from 'node:util';
import { describe, expect, test } from 'vitest';
import { quorateStore } from '../../../src/adapters/express-session.js';
import { CommitLog } from '../../../src/client/patterns/streams/commit-log.js';
import type { Kv, KvError } from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { around } from '../transactions/interference.js';
import { HOT_KEY_CALLS, moveClientsAway, callAtRate, successesPerSecond } from './storm.js';

/** Runs `play` in virtual time, with connections whose round trip to three nodes takes 40 ms. */
function withDistantClients<T>(
  connections: number,
  play: (kvs: Kv<string>[], sim: SimCluster) => Promise<T>,
) {
  return withSimCluster(3, {}, async (sim) => {
    moveClientsAway(sim);
    return play(await Promise.all(upTo(connections).map(() => sim.connect())), sim);
  });
}

/** Returns a test body that runs `play` with one such connection. */
const withDistantClient = (play: (kv: Kv<string>, sim: SimCluster) => Promise<void>) => () =>
  withDistantClients(1, ([kv], sim) => play(kv as Kv<string>, sim));

test.each(['sharedOrders', 'sagas'] as const)(
  '20 %s a second for one item all succeed within a second',
  (kind) =>
    withDistantClients(1, async (kvs, sim) => {
      const ends = await callAtRate(sim, kvs, 20, 6, HOT_KEY_CALLS[kind]);
      expect(
        ends.filter(({ error, beganMs, endedMs }) => error || endedMs - beganMs > 1_000),
      ).toEqual([]);
      // 20 calls a second for 6 seconds.
      expect(await kvs[0]?.get('stock')).toBe('-120');
    }),
);

// `perSecond` is the overload. A fifth of it serves as the baseline.
test.each([
  { kind: 'orders', connections: 1, perSecond: 70 },
  { kind: 'orders', connections: 3, perSecond: 70 },
  { kind: 'sharedOrders', connections: 1, perSecond: 2_000 },
  { kind: 'sharedOrders', connections: 2, perSecond: 2_000 },
  { kind: 'transactions', connections: 1, perSecond: 200 },
  { kind: 'transactions', connections: 3, perSecond: 600 },
  { kind: 'transactions', connections: 16, perSecond: 1_000 },
  { kind: 'sagas', connections: 1, perSecond: 1_000 },
  { kind: 'sagas', connections: 4, perSecond: 1_000 },
] as const)(
  '$kind from $connections connections keep 70% of their throughput when the load grows fivefold, and recover afterwards',
  async ({ kind, connections, perSecond }) => {
    const before = await withDistantClients(connections, async (kvs, sim) =>
      successesPerSecond(
        await callAtRate(sim, kvs, perSecond / 5, 4, HOT_KEY_CALLS[kind]),
        1_000,
        4_000,
      ),
    );
    expect(before).toBeGreaterThan(0);
    await withDistantClients(connections, async (kvs, sim) => {
      // Sagas of several connections take turns, so the runs of one connection may end only once a
      // second. Its queue then needs over 4 s to tell overload from a burst, and a whole timeout to
      // drain.
      const [seconds, recoveryMs] = kind === 'sagas' && connections > 1 ? [8, 5_000] : [4, 3_000];
      const overloading = callAtRate(sim, kvs, perSecond, seconds, HOT_KEY_CALLS[kind]);
      await sim.sleep(seconds * 1_000 + recoveryMs);
      // A light load after the recovery. The offset gives its orders new ids.
      const after = await callAtRate(sim, kvs, 5, 1, (kv, n) => HOT_KEY_CALLS[kind](kv, 1e6 + n));
      expect(
        after.filter(({ error, beganMs, endedMs }) => error || endedMs - beganMs > 1_000),
      ).toEqual([]);
      const ends = await overloading;
      expect(successesPerSecond(ends, 1_000, seconds * 1_000)).toBeGreaterThan(0.7 * before);
      const failed = ends.filter(({ error }) => error);
      expect(failed.filter(({ error }) => error?.outcome !== 'none')).toEqual([]);
      const refused = failed.filter(({ error }) => error?.code === 'OVERLOADED');
      expect(refused.length).toBeGreaterThan(0.9 * failed.length);
      // Exactly the successful calls have reduced the stock.
      if (kind !== 'transactions')
        expect(await kvs[0]?.get('stock')).toBe(`${failed.length - ends.length - after.length}`);
    });
  },
);

test.each([
  { kind: 'transactions', perSecond: 200 },
  { kind: 'orders', perSecond: 70 },
  { kind: 'sagas', perSecond: 1_000 },
] as const)(
  'under sustained overload, most excess $kind for one key are rejected without waiting',
  ({ kind, perSecond }) =>
    withDistantClients(1, async (kvs, sim) => {
      const ends = await callAtRate(sim, kvs, perSecond, 7, HOT_KEY_CALLS[kind]);
      // Only the late calls count, because a queue first has to tell overload from a burst.
      const failed = ends.filter(({ error, beganMs }) => error && beganMs > 4_000);
      const waited = failed.filter(({ beganMs, endedMs }) => endedMs - beganMs > 10);
      expect(waited.length).toBeLessThan(failed.length / 5);
    }),
);

test.each([
  ['transactions', (kv: Kv<string>, n: number) => kv.transaction().put(`${n}`, 'v').commit()],
  [
    'callbacks',
    (kv: Kv<string>, n: number) =>
      kv.transaction(async (tx) => tx.put(`${n}`, (await tx.get(`${n}`)) ?? 'v')),
  ],
])(
  'under sustained overload, most excess %s for different keys are rejected without waiting',
  (_, commit) =>
    withDistantClient(async (kv, sim) => {
      for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, 300);
      // Grow the coordinator's commit window to its full size first.
      await Promise.all(upTo(256).map((n) => kv.transaction().put(`${n}`, 'v').commit()));
      const ends = await callAtRate(sim, [kv], 1_500, 5, commit);
      const failed = ends.filter(({ error, beganMs }) => error && beganMs > 3_500);
      const waited = failed.filter(({ beganMs, endedMs }) => endedMs - beganMs > 10);
      expect(waited.length).toBeLessThan(failed.length / 5);
      expect(ends.filter(({ error }) => error?.outcome === 'unknown')).toEqual([]);
    })(),
);

async function createStreams(kv: Kv<string>, count: number, commits = 3) {
  const streams = upTo(count).map((n) => kv.stream(`${n}`));
  for (const event of upTo(commits)) await Promise.all(streams.map((each) => each.append([event])));
  return streams;
}

describe('a burst of stream deletions', () => {
  test(
    'succeeds although it takes several timeouts',
    withDistantClient(async (kv, sim) => {
      const streams = await createStreams(kv, 200);
      // Simulate busy nodes: serve one read every 60 ms, so that 200 deletions take 12 s.
      let queue = Promise.resolve();
      around(CommitLog, 'findLast', async (findLast, given) => {
        await (queue = queue.then(() => sim.sleep(60)));
        return findLast(...given);
      });
      await Promise.all(streams.map((stream) => stream.delete()));
      expect(await all(kv.streams('').list())).toEqual([]);
    }),
  );

  test(
    'is not overtaken by later appends',
    withDistantClient(async (kv) => {
      const streams = await createStreams(kv, 100);
      await Promise.all(streams.flatMap((stream) => [stream.delete(), stream.append(['new'])]));
      for (const events of await Promise.all(streams.map((stream) => all(stream.read()))))
        expect(events).toMatchObject([{ position: 4, event: 'new' }]);
    }),
  );

  test(
    'deletes long streams, although each is deleted twice',
    withDistantClient(async (kv) => {
      // More streams than the 64 deletions that start at once.
      const streams = await createStreams(kv, 80, /* commits */ 30);
      await Promise.all([...streams, ...streams].map((stream) => stream.delete()));
      expect(await all(kv.streams('').list())).toEqual([]);
    }),
  );

  test(
    'ends within two timeouts if no node responds, and at once if it is canceled',
    withDistantClient(async (kv, sim) => {
      const streams = await createStreams(kv, 200);
      for (const id of ['n1', 'n2', 'n3']) sim.machine(id).crash(/* powerLoss */ false);
      const codes: string[] = [];
      const controller = new AbortController();
      for (const [n, stream] of streams.entries())
        stream
          .delete(n < 150 ? {} : { signal: controller.signal })
          .catch(({ code }: KvError) => codes.push(code));
      controller.abort();
      await sim.sleep(1);
      expect(codes).toEqual(upTo(50).map(() => 'CANCELLED'));
      await sim.sleep(10_500);
      expect(codes).toHaveLength(200);
    }),
  );
});

test.each([1, 8])(
  'concurrent increments and decrements from %i connections each take only a few round trips',
  (connections) =>
    withDistantClients(connections, async (kvs, sim) => {
      const ends = await callAtRate(sim, kvs, 700, 1, HOT_KEY_CALLS.gauges);
      expect(
        ends.filter(({ error, beganMs, endedMs }) => error || endedMs - beganMs > 250),
      ).toEqual([]);
      // Of every seven calls, three add 1 and four subtract 1.
      expect(await kvs[0]?.get('stock')).toBe('-100');
    }),
);

test.each([1, 7])(
  '4,000 counter additions from %i connections, half of them with a ttlMs, each get their own sum',
  (connections) =>
    withDistantClients(connections, async (kvs) => {
      const add = (n: number) =>
        (kvs[n % connections] as Kv<string>)
          .counter('n')
          .add(1, n % 2 ? { ttlMs: 60_000 + n } : {});
      const sums = await Promise.all(upTo(4_000).map(add));
      expect(sums.sort((a, b) => a - b)).toEqual(upTo(4_000).map((n) => n + 1));
    }),
);

test(
  'a transaction that is rejected for overload has not run its callback',
  withDistantClient(async (kv, sim) => {
    for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, 100);
    // Until the coordinator's window is wide, commits would wait there, and not in the connection.
    await Promise.all(upTo(256).map((n) => kv.transaction().put(`${n}`, 'v').commit()));
    let updates = 0;
    const ends = await callAtRate(sim, [kv], 1_500, 5, (_, n) =>
      kv.atomic([`a/${n}`, `b/${n}`], () => [`${updates++}`, '']),
    );
    const refused = ends.filter(({ error }) => error?.code === 'OVERLOADED');
    expect(refused.filter(({ error }) => error?.outcome !== 'none')).toEqual([]);
    expect(refused.length).toBeGreaterThan(0);
    expect(updates).toBeLessThanOrEqual(ends.length - refused.length);
  }),
);

test(
  'transactions whose checks are outdated do not delay the transactions that can commit',
  withDistantClient(async (kv, sim) => {
    const ends = await callAtRate(sim, [kv], 100, 3, HOT_KEY_CALLS.checks);
    // A success needs a read and a commit, so about 12 a second are possible.
    expect(successesPerSecond(ends, 1_000, 3_000)).toBeGreaterThanOrEqual(9);
  }),
);

describe('3,000 concurrent', () => {
  test(
    'appends all succeed, in the order of their calls',
    withDistantClient(async (kv) => {
      const stream = kv.stream<number>('s');
      const appended = await Promise.all(upTo(3_000).map((n) => stream.append([n, n])));
      expect(appended.map(({ length }) => length)).toEqual(upTo(3_000).map((n) => 2 * n + 2));
      // Each append has two events, so an odd position is in the middle of an append.
      const events = await all(stream.read({ from: 101 }));
      expect(events).toEqual(
        upTo(6_000)
          .map((position) => ({ position, event: position >> 1, cursor: expect.any(String) }))
          .slice(101),
      );
      expect(await stream.append([0], { expected: 2 })).toEqual({ appended: false, length: 6_000 });
    }),
  );

  test.each([1, 6])('calls of atomic from %i connections all succeed', (connections) =>
    withDistantClients(connections, async (kvs) => {
      const calls = upTo(3_000).map((n) =>
        HOT_KEY_CALLS.atomic(kvs[n % connections] as Kv<string>),
      );
      // The calls return the stocks -1 to -3,000, which this maps to 0 to 2,999.
      const values = (await Promise.all(calls)).map(({ value }) => -Number(value) - 1);
      expect(values.sort((a, b) => a - b)).toEqual(upTo(3_000));
    }),
  );
});

test(
  'a burst that is too large for its timeout is served until the deadline, and is never rejected',
  withDistantClient(async (kv) => {
    const ends = await Promise.all(
      upTo(300).map((n) => HOT_KEY_CALLS.transactions(kv, n).catch((error: KvError) => error.code)),
    );
    const codes = ends.filter((end) => typeof end === 'string');
    // The commits run one at a time, and take about 50 ms each, so over 90 fit into 5 s.
    expect(codes.length).toBeLessThan(300 - 90);
    expect(new Set(codes)).toEqual(new Set(['TIMED_OUT']));
  }),
);

test(
  'a saga executes no more runs at once than its concurrency, and a rejected run stores nothing',
  withDistantClient(async (kv, sim) => {
    let [running, max] = [0, 0];
    const run = async ({ runId }: { runId: string }): Promise<void> => {
      max = Math.max(max, ++running);
      await sim.sleep(runId === '0' ? 100 : 20_000);
      running--;
    };
    // Run 2 starts when the quick run 0 ends. Run 3 finds no room within its timeout.
    const saga = kv.saga('s', [{ name: 'slow', run }], { concurrency: 2 });
    const ends = await Promise.all(
      upTo(4).map((n) => saga.run(`${n}`, {}).catch((error: unknown) => error)),
    );
    expect(ends).toMatchObject([
      ...upTo(3).map(() => ({ state: 'done' })),
      { code: 'OVERLOADED', outcome: 'none' },
    ]);
    expect([max, await saga.status('3')]).toEqual([2, undefined]);
    expect(() => kv.saga('s', [{ name: 'slow', run }], { concurrency: 0 })).toThrow('concurrency');
  }),
);

test(
  'by default, saga runs whose steps are slow or keep failing do not hold up other runs',
  withDistantClient(async (kv, sim) => {
    const saga = kv.saga<{ fails: boolean }>('s', [
      {
        name: 'slow',
        run: ({ input }) => (input.fails ? Promise.reject(new Error('down')) : sim.sleep(8_000)),
      },
    ]);
    const beganMs = sim.wallMs;
    // The 64 failing runs fill the initial limit, and the slow runs would fill it again.
    const ends = await Promise.all(upTo(140).map((n) => saga.run(`${n}`, { fails: n < 64 })));
    expect(ends.filter(({ state }) => state === 'done')).toHaveLength(140 - 64);
    expect(sim.wallMs - beganMs).toBeLessThan(2 * 8_000);
  }),
);

test(
  '200 parallel express-session requests renew their session only when it would expire before its cookie',
  withDistantClient(async (kv, sim) => {
    const store = quorateStore({ Store: EventEmitter }, kv);
    const call = (method: string, ...args: unknown[]) =>
      promisify(Reflect.get(store, method) as Function)('id', ...args) as Promise<unknown>;
    const data = { user: 'u', cookie: { maxAge: 100_000, originalMaxAge: 100_000 } };
    const request = () => call('get').then(() => call('touch', data));
    await Promise.all(upTo(200).map(() => call('set', data)));
    const ends = new Set<number | undefined>();
    for (let second = 0; second < 6; second++) {
      const beganMs = sim.wallMs;
      await Promise.all(upTo(200).map(request));
      const entry = await kv.getEntry('sess/id');
      expect(entry?.expiresAtMs).toBeGreaterThan(beganMs + 100_000);
      ends.add(entry?.expiresAtMs);
      await sim.sleep(600);
    }
    // A session is stored 2 s longer than its cookie, so most rounds need no write.
    expect(ends.size).toBeLessThanOrEqual(3);
    // A shorter cookie shortens the session, and concurrent requests do not revive a destroyed one.
    await call('touch', { cookie: { maxAge: 1_000, originalMaxAge: 1_000 } });
    expect((await kv.getEntry('sess/id'))?.expiresAtMs).toBeLessThan(sim.wallMs + 1_100);
    await Promise.all([...upTo(200).map(request), sim.sleep(100).then(() => call('destroy'))]);
    expect(await call('get')).toBeUndefined();
  }),
);

import { EventEmitter } from 'node:events';
import { promisify } from 'node:util';
import { describe, expect, test } from 'vitest';
import { quorateStore } from '../../../src/adapters/express-session.js';
import { CommitLog } from '../../../src/client/patterns/streams/commit-log.js';
import type { Kv, KvError } from '../../../src/index.js';
import { all, upTo } from '../../support/shared-store.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { around } from '../transactions/interference.js';
import { CALLS, moveClientsAway, storm, successesPerSecond } from './storm.js';

/** Clients are 40 ms away. All times are virtual. */
function afar<T>(connections: number, play: (kvs: Kv<string>[], sim: SimCluster) => Promise<T>) {
  return withSimCluster(3, {}, async (sim) => {
    moveClientsAway(sim);
    return play(await Promise.all(upTo(connections).map(() => sim.connect())), sim);
  });
}

const alone = (play: (kv: Kv<string>, sim: SimCluster) => Promise<void>) => () =>
  afar(1, ([kv], sim) => play(kv as Kv<string>, sim));

test.each(['sharedOrders', 'sagas'] as const)('20 %s a second for one item all succeed', (kind) =>
  afar(1, async (kvs, sim) => {
    const ends = await storm(sim, kvs, 20, 6, CALLS[kind]);
    expect(
      ends.filter(({ error, beganMs, endedMs }) => error || endedMs - beganMs > 1_000),
    ).toEqual([]);
    expect(await kvs[0]?.get('stock')).toBe('-120');
  }),
);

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
  '$kind of $connections connections keep their rate when the load grows fivefold, and recover',
  async ({ kind, connections, perSecond }) => {
    const before = await afar(connections, async (kvs, sim) =>
      successesPerSecond(await storm(sim, kvs, perSecond / 5, 4, CALLS[kind]), 1_000, 4_000),
    );
    expect(before).toBeGreaterThan(0);
    await afar(connections, async (kvs, sim) => {
      // Sagas of several connections take turns, so the runs of one may end only once a second. Its
      // queue then needs over 4 s to tell overload from a burst, and a whole timeout to drain.
      const [seconds, recoveryMs] = kind === 'sagas' && connections > 1 ? [8, 5_000] : [4, 3_000];
      const storming = storm(sim, kvs, perSecond, seconds, CALLS[kind]);
      await sim.sleep(seconds * 1_000 + recoveryMs);
      const after = await storm(sim, kvs, 5, 1, (kv, n) => CALLS[kind](kv, 1e6 + n));
      expect(
        after.filter(({ error, beganMs, endedMs }) => error || endedMs - beganMs > 1_000),
      ).toEqual([]);
      const ends = await storming;
      expect(successesPerSecond(ends, 1_000, seconds * 1_000)).toBeGreaterThan(0.7 * before);
      const failed = ends.filter(({ error }) => error);
      expect(failed.filter(({ error }) => error?.outcome !== 'none')).toEqual([]);
      const refused = failed.filter(({ error }) => error?.code === 'OVERLOADED');
      expect(refused.length).toBeGreaterThan(0.9 * failed.length);
      if (kind !== 'transactions')
        expect(await kvs[0]?.get('stock')).toBe(`${failed.length - ends.length - after.length}`);
    });
  },
);

test.each([
  { kind: 'transactions', perSecond: 200 },
  { kind: 'orders', perSecond: 70 },
  { kind: 'sagas', perSecond: 1_000 },
] as const)('excess $kind for one key are rejected without a wait', ({ kind, perSecond }) =>
  afar(1, async (kvs, sim) => {
    const ends = await storm(sim, kvs, perSecond, 7, CALLS[kind]);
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
])('excess %s for different keys are rejected without a wait', (_, commit) =>
  alone(async (kv, sim) => {
    for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, 300);
    await Promise.all(upTo(256).map((n) => kv.transaction().put(`${n}`, 'v').commit()));
    const ends = await storm(sim, [kv], 1_500, 5, commit);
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
    alone(async (kv, sim) => {
      const streams = await createStreams(kv, 200);
      // Stands for nodes that are busy: requests are served one at a time.
      let queue = Promise.resolve();
      around(CommitLog, 'findLast', async (findLast, given) => {
        await (queue = queue.then(() => sim.sleep(60)));
        return findLast(...given);
      });
      await Promise.all(streams.map((stream) => stream.delete()));
      expect(await all(kv.scan({ prefix: 'stream/' }))).toEqual([]);
    }),
  );

  test(
    'is not overtaken by later appends',
    alone(async (kv) => {
      const streams = await createStreams(kv, 100);
      await Promise.all(streams.flatMap((stream) => [stream.delete(), stream.append(['new'])]));
      expect(new Set(await Promise.all(streams.map((stream) => stream.length())))).toEqual(
        new Set([1]),
      );
    }),
  );

  test(
    'is not overtaken by an append during the last step of a long stream',
    alone(async (kv) => {
      const [stream] = (await createStreams(kv, 1, 68)) as [ReturnType<typeof kv.stream>];
      let [steps, appending] = [0, undefined as Promise<unknown> | undefined];
      around(CommitLog, 'findLast', (findLast, given) => {
        if (++steps === 2) appending = stream.append(['new']);
        return findLast(...given);
      });
      await stream.delete();
      expect(await appending).toEqual({ appended: true, length: 1 });
    }),
  );

  test(
    'deletes long streams, although each is deleted twice',
    alone(async (kv) => {
      const streams = await createStreams(kv, 80, 66);
      await Promise.all([...streams, ...streams].map((stream) => stream.delete()));
      expect(await all(kv.scan({ prefix: 'stream/' }))).toEqual([]);
    }),
  );

  test(
    'ends within two timeouts if no node responds, and at once if it is canceled',
    alone(async (kv, sim) => {
      const streams = await createStreams(kv, 200);
      for (const id of ['n1', 'n2', 'n3']) sim.machine(id).crash(false);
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

test.each([1, 8])('a gauge of %i connections takes a few round trips for any call', (connections) =>
  afar(connections, async (kvs, sim) => {
    const ends = await storm(sim, kvs, 700, 1, CALLS.gauges);
    expect(ends.filter(({ error, beganMs, endedMs }) => error || endedMs - beganMs > 250)).toEqual(
      [],
    );
    expect(await kvs[0]?.get('stock')).toBe('-100');
  }),
);

test.each([1, 7])('4,000 additions of %i connections succeed, half with a ttlMs', (connections) =>
  afar(connections, async (kvs) => {
    const add = (n: number) =>
      (kvs[n % connections] as Kv<string>).counter('n').add(1, n % 2 ? { ttlMs: 60_000 + n } : {});
    const sums = await Promise.all(upTo(4_000).map(add));
    expect(sums.sort((a, b) => a - b)).toEqual(upTo(4_000).map((n) => n + 1));
  }),
);

test(
  'a transaction that a connection has no time for is refused before it reads',
  alone(async (kv, sim) => {
    for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, 100);
    // Until the coordinator's window is wide, commits would wait there, and not in the connection.
    await Promise.all(upTo(256).map((n) => kv.transaction().put(`${n}`, 'v').commit()));
    let updates = 0;
    const ends = await storm(sim, [kv], 1_500, 5, (_, n) =>
      kv.atomic([`a/${n}`, `b/${n}`], () => [`${updates++}`, '']),
    );
    const refused = ends.filter(({ error }) => error?.code === 'OVERLOADED');
    expect(refused.filter(({ error }) => error?.outcome !== 'none')).toEqual([]);
    expect(refused.length).toBeGreaterThan(0);
    expect(updates).toBeLessThanOrEqual(ends.length - refused.length);
  }),
);

test(
  'transactions whose checks have gone stale do not take the turns of those that can commit',
  alone(async (kv, sim) => {
    const ends = await storm(sim, [kv], 100, 3, CALLS.checks);
    expect(successesPerSecond(ends, 1_000, 3_000)).toBeGreaterThanOrEqual(9);
  }),
);

describe('3,000 concurrent', () => {
  test(
    'appends all succeed, in the order of their calls',
    alone(async (kv) => {
      const stream = kv.stream<number>('s');
      const appended = await Promise.all(upTo(3_000).map((n) => stream.append([n, n])));
      expect(appended.map(({ length }) => length)).toEqual(upTo(3_000).map((n) => 2 * n + 2));
      const events = await all(stream.read({ from: 101 }));
      expect(events).toEqual(
        upTo(6_000)
          .map((position) => ({ position, event: position >> 1 }))
          .slice(101),
      );
      expect(await stream.append([0], { expected: 2 })).toEqual({ appended: false, length: 6_000 });
    }),
  );

  test.each([1, 6])('calls of atomic from %i connections all succeed', (connections) =>
    afar(connections, async (kvs) => {
      const calls = upTo(3_000).map((n) => CALLS.atomic(kvs[n % connections] as Kv<string>));
      const values = (await Promise.all(calls)).map(({ value }) => -Number(value) - 1);
      expect(values.sort((a, b) => a - b)).toEqual(upTo(3_000));
    }),
  );
});

test(
  'a burst may use all its time, and is never refused',
  alone(async (kv) => {
    const ends = await Promise.all(
      upTo(300).map((n) => CALLS.transactions(kv, n).catch((error: KvError) => error.code)),
    );
    const codes = ends.filter((end) => typeof end === 'string');
    expect(codes.length).toBeLessThan(300 - 90);
    expect(new Set(codes)).toEqual(new Set(['TIMED_OUT']));
  }),
);

test(
  'a saga works on no more runs than its concurrency, and a refused run leaves nothing',
  alone(async (kv, sim) => {
    let [running, most] = [0, 0];
    const run = async ({ runId }: { runId: string }): Promise<void> => {
      most = Math.max(most, ++running);
      await sim.sleep(runId === '0' ? 100 : 20_000);
      running--;
    };
    const saga = kv.saga('s', [{ name: 'slow', run }], { concurrency: 2 });
    const ends = await Promise.all(
      upTo(4).map((n) => saga.run(`${n}`, {}).catch((error: unknown) => error)),
    );
    expect(ends).toMatchObject([
      ...upTo(3).map(() => ({ state: 'done' })),
      { code: 'OVERLOADED', outcome: 'none' },
    ]);
    expect([most, await saga.status('3')]).toEqual([2, undefined]);
    expect(() => kv.saga('s', [{ name: 'slow', run }], { concurrency: 0 })).toThrow('concurrency');
  }),
);

test(
  'by default, runs whose steps wait for long or keep failing hold up no others',
  alone(async (kv, sim) => {
    const saga = kv.saga<{ fails: boolean }>('s', [
      {
        name: 'slow',
        run: ({ input }) => (input.fails ? Promise.reject(new Error('down')) : sim.sleep(8_000)),
      },
    ]);
    const beganMs = sim.wallMs;
    const ends = await Promise.all(upTo(140).map((n) => saga.run(`${n}`, { fails: n < 64 })));
    expect(ends.filter(({ state }) => state === 'done')).toHaveLength(140 - 64);
    expect(sim.wallMs - beganMs).toBeLessThan(2 * 8_000);
  }),
);

test(
  'express-session: 200 parallel requests renew a session only when it would end before its cookie',
  alone(async (kv, sim) => {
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
    expect(ends.size).toBeLessThanOrEqual(3);
    await call('touch', { cookie: { maxAge: 1_000, originalMaxAge: 1_000 } });
    expect((await kv.getEntry('sess/id'))?.expiresAtMs).toBeLessThan(sim.wallMs + 1_100);
    await Promise.all([...upTo(200).map(request), sim.sleep(100).then(() => call('destroy'))]);
    expect(await call('get')).toBeUndefined();
  }),
);

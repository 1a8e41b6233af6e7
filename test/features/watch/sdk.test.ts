// Tests watches, and the features that are built on them, as a user of the SDK sees them.
// `withSimCluster(n, ...)` runs n simulated nodes in virtual time. `sim.until` waits for a
// condition, and returns how many ms that took. `sim.feeders` lists the nodes that have a pending
// poll of a watch. A `WatchRecorder` consumes a watch in the background. Its `lines` are the events
// as text: `reset` (the watch starts over with all existing keys), `KEY=VALUE`, or `KEY=gone`. With
// `keysOnly`, the value is `undefined`.
import { describe, expect, test } from 'vitest';
import { jsonCodec, type WatchOptions } from '../../../src/index.js';
import { FakeCluster } from '../../unit/client/fake-cluster.js';
import { runUntilSettled } from '../../unit/client/run-until.js';
import type { SimNode } from '../../sim/world/node.js';
import { WatchRecorder } from './watch-recorder.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';

function createEntries(value: string, count = 30): [string, string][] {
  return Array.from({ length: count }, (_, i) => [`k${i}`, value]);
}

describe.each([1, 2, 3, 6])('a watch on %i nodes', (nodes) => {
  test('delivers the existing keys and then their changes, only within its range', () =>
    withSimCluster(nodes, {}, async (sim) => {
      const kv = (await sim.connect()).namespace('app/');
      // A replica that got the write late would report it as a change, even from 'now'.
      await kv.put('user/1', 'Ada', { consistency: 'ALL' });
      const all = new WatchRecorder(kv.watch({ prefix: 'user/' }));
      const one = new WatchRecorder(
        kv.watch({ key: 'user/2', keysOnly: true, consistency: 'ONE' }),
      );
      const later = new WatchRecorder(kv.watch({ gte: 'user/', lt: 'user/3', from: 'now' }));
      expect(await sim.until(() => all.resolvedMs > 0 && later.resolvedMs > 0)).toBeLessThan(50);
      await kv.put('users', 'other');
      const { version, expiresAtMs } = await kv.put('user/2', 'Bo', { ttlMs: 60_000 });
      expect(await sim.until(() => all.lines.length === 3)).toBeLessThan(20);
      expect(all.changes.findLast(({ type }) => type === 'put')).toMatchObject({
        version,
        expiresAtMs,
      });
      await kv.cas('user/1', { expect: 'absent' }, 'loses');
      await sim.sleep(50);
      await kv.delete('user/1', { consistency: 'LINEARIZABLE' });
      const { wallMs } = sim;
      await sim.until(() => [all, one, later].every(({ resolvedMs }) => resolvedMs > wallMs));
      expect(all.lines).toEqual(['reset', 'user/1=Ada', 'user/2=Bo', 'user/1=gone']);
      expect(one.lines).toEqual(['reset', 'user/2=undefined']);
      expect(later.lines).toEqual(['user/2=Bo', 'user/1=gone']);
    }));

  test('ends its polls when the consumer leaves, and resumes from its token', () =>
    withSimCluster(nodes, {}, async (sim) => {
      const kv = await sim.connect();
      await kv.put('before', 'x', { consistency: 'ALL' });
      let from = '';
      for await (const change of kv.watch()) {
        from = change.token;
        if (change.type !== 'resolved') continue;
        await sim.until(() => sim.feeders.length > 0);
        break;
      }
      expect(await sim.until(() => sim.feeders.length === 0)).toBeLessThan(20);
      for (const value of ['1', '2']) await kv.putMany(createEntries(value));
      const seen = new WatchRecorder((await sim.connect()).watch({ from }));
      await sim.sleep(500);
      expect(seen.lines.sort()).toEqual(
        createEntries('2')
          .map((pair) => pair.join('='))
          .sort(),
      );
      // A token is rejected for another range, or if its first part is missing.
      const cut = from.split('.').slice(1).join('.');
      for (const options of [{ from, prefix: 'k' }, { from: cut }]) {
        expect(await new WatchRecorder(kv.watch(options)).ended).toMatchObject({
          code: 'INVALID_ARGUMENT',
        });
      }
    }));
});

describe('a watch', () => {
  const faults = {
    dies: (node: SimNode) => node.crash(/* powerLoss */ true),
    hangs: (node: SimNode) => node.pause(),
  };
  test.each([
    [3, 'dies'],
    [3, 'hangs'],
    [5, 'dies'],
  ] as const)(
    'on %i nodes continues within 3 s, without duplicates, when its feeder %s',
    (nodes, fault) =>
      withSimCluster(nodes, {}, async (sim) => {
        const kv = await sim.connect();
        const seen = new WatchRecorder(kv.watch());
        // Let the feeder compare its data with the other replicas, so that they can take over.
        await sim.sleep(3_500);
        await kv.putMany(createEntries('1'));
        await sim.sleep(50);
        faults[fault](sim.feeders[0] as SimNode);
        const writing = kv.putMany(createEntries('2'));
        // The reset, and two values for each of 30 keys.
        expect(await sim.until(() => seen.lines.length >= 61)).toBeLessThan(3_000);
        await writing;
        await sim.sleep(3_000);
        expect([seen.lines.length, new Set(seen.lines).size]).toEqual([61, 61]);
      }),
  );

  test('gets only what it asked for, although others are woken by the same change', () =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await sim.connect();
      const all = [{}, {}, { keysOnly: true }, { lt: 'k1' }].map(
        (options) => new WatchRecorder(kv.watch({ ...options, from: 'now' })),
      );
      await sim.sleep(100);
      await kv.putMany(createEntries('v', /* count */ 2));
      await sim.sleep(100);
      expect(all.map(({ lines }) => lines.sort().join())).toEqual([
        'k0=v,k1=v',
        'k0=v,k1=v',
        'k0=undefined,k1=undefined',
        'k0=v',
      ]);
    }));

  test('needs no reset when one node after the other restarts', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      const seen = new WatchRecorder(kv.watch());
      for (const node of [...sim.world.nodes, ...sim.world.nodes]) {
        await sim.sleep(10_000);
        node.stop(/* graceMs */ 1_000);
        await kv.put('away', node.id);
        node.start();
      }
      // The reset, and one put for each of the six restarts.
      await sim.until(() => seen.lines.length >= 7);
      expect(seen.lines.join(' ')).toBe(`reset${' away=n1 away=n2 away=n3'.repeat(2)}`);
    }));

  test('misses no delete when it continues from within its first page', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      await kv.putMany(createEntries('1', /* count */ 2));
      const first = new WatchRecorder(kv.watch());
      await sim.until(() => first.resolvedMs > 0);
      await kv.delete('k0');
      // Resume just after `k0`, in the middle of the existing keys. The watch must start over.
      const seen = new WatchRecorder(kv.watch({ from: first.changes[1]?.token }));
      await sim.until(() => seen.resolvedMs > 0);
      expect(seen.lines).toEqual(['reset', 'k1=1']);
    }));

  test('ends when its signal is aborted, when return is called during a wait, and when its connection closes', () =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await sim.connect();
      const stop = new AbortController();
      const returned = kv.watch();
      const all = [kv.watch({ signal: stop.signal }), returned, kv.watch()].map(
        (one) => new WatchRecorder(one),
      );
      await sim.sleep(100);
      stop.abort('enough');
      expect(await all[0]?.ended).toMatchObject({ code: 'CANCELLED', cause: 'enough' });
      await returned[Symbol.asyncIterator]().return?.();
      expect(await all[1]?.ended).toBeUndefined();
      await kv.close();
      expect(await all[2]?.ended).toMatchObject({ code: 'UNAVAILABLE' });
    }));

  test('appears in the status of its feeder, whose resolved timestamp ages while the other nodes are down', () =>
    withSimCluster(3, {}, async (sim) => {
      await using cache = await (await sim.connect()).cached();
      const { wallMs } = sim;
      await sim.until(() => cache.resolved > wallMs && sim.feeders.length > 0);
      const { id } = sim.feeders[0] as SimNode;
      const { feeder } = sim.node(id).coordinator;
      expect(feeder.status().calls).toBe(1);
      expect(feeder.status().resolvedAgeMs).toBeLessThan(3_000);
      for (const node of sim.world.nodes) if (node.id !== id) node.crash(/* powerLoss */ false);
      await sim.sleep(4_000);
      expect(feeder.status().resolvedAgeMs).toBeGreaterThanOrEqual(4_000);
    }));

  test('continues after a value that its codec cannot decode', () =>
    withSimCluster(1, {}, async (sim) => {
      const kv = await sim.connect();
      await kv.putMany(Object.entries({ a: '{', b: '1' }));
      await using cache = await kv.withCodec(jsonCodec).cached();
      expect(() => cache.get('a')).toThrow('JSON');
      expect(cache.get('b')).toBe(1);
    }));

  test.each([
    [null, 'options:'],
    [{ key: 'a', prefix: 'a' }, 'key:'],
    [{ from: 'yesterday' }, 'from:'],
    [{ from: 7 }, 'from:'],
    [{ consistency: 'ALL' }, 'consistency:'],
    [{ signal: 'stop' }, 'signal:'],
  ])('with the options %j, fails with "%s"', async (options, words) => {
    const cluster = new FakeCluster();
    const watch = (await cluster.connect()).watch(options as WatchOptions);
    expect(await runUntilSettled(cluster, watch[Symbol.asyncIterator]().next())).toHaveProperty(
      'message',
      expect.stringContaining(words),
    );
  });
});

describe('a cached range', () => {
  test('follows puts, deletes and expiry', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      await kv.put('flag/a', 'on');
      const flags = await kv.cached({ prefix: 'flag/' });
      expect([...flags]).toEqual([['flag/a', 'on']]);
      await kv.put('flag/b', 'off', { ttlMs: 5_000 });
      await kv.delete('flag/a');
      const { wallMs } = sim;
      await sim.until(() => flags.resolved > wallMs);
      expect([...flags]).toEqual([['flag/b', 'off']]);
      await sim.sleep(5_000);
      expect([flags.get('flag/b'), flags.has('flag/b'), flags.size]).toEqual([undefined, false, 0]);
      await flags.close();
      expect(flags.signal.aborted).toBe(true);
      expect(await sim.until(() => sim.feeders.length === 0)).toBeLessThan(20);
    }));

  test('keeps all its keys while all nodes restart, and its resolved timestamp shows its age', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      // More than one page, so that a reload could expose a partial copy.
      await kv.putMany(createEntries('1', 1_100));
      await using cache = await kv.cached();
      for (const node of sim.world.nodes) node.crash(/* powerLoss */ false);
      const { wallMs } = sim;
      await sim.sleep(5_000);
      expect(cache.resolved).toBeLessThanOrEqual(wallMs);
      for (const node of sim.world.nodes) node.start();
      // Stop early if `k999`, the last key in sort order, is ever missing.
      await sim.until(() => cache.resolved > wallMs || !cache.has('k999'));
      expect(cache.size).toBe(1_100);
    }));
});

describe('locks and elections on nodes with watches', () => {
  test('the lock of a dead holder is taken when its time is over', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      const { wallMs } = sim;
      await kv.cas('lock/jobs', { expect: 'absent' }, '{"holder":"dead","ttlMs":3000}');
      await kv.lock('jobs');
      expect(sim.wallMs - wallMs).toBeGreaterThanOrEqual(3_000);
      expect(sim.wallMs - wallMs).toBeLessThan(3_050);
    }));

  test('tryLock takes a free lock, and rejects if the cluster cannot tell', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      expect(await kv.tryLock('a')).toHaveProperty('held', true);
      for (const node of sim.world.nodes) node.pause();
      await expect(kv.with({ timeoutMs: 500 }).tryLock('b')).rejects.toMatchObject({
        code: 'TIMED_OUT',
      });
    }));

  test('an observer hears of each leader within 20 ms', () =>
    withSimCluster(3, {}, async (sim) => {
      const election = (await sim.connect()).election('chief');
      const leaders = election.observe()[Symbol.asyncIterator]();
      expect((await leaders.next()).value).toBeUndefined();
      for (const name of ['a', 'b', 'c']) {
        const next = leaders.next();
        await sim.sleep(700);
        const term = await election.campaign(name);
        let { wallMs } = sim;
        expect((await next).value).toEqual({ value: name, token: term.token });
        expect(sim.wallMs - wallMs).toBeLessThan(20);
        const nobody = leaders.next();
        await term.resign();
        ({ wallMs } = sim);
        expect((await nobody).value).toBeUndefined();
        expect(sim.wallMs - wallMs).toBeLessThan(20);
      }
    }));
});

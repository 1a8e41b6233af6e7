// Tests watch groups: the watches of one connection share a long poll to each feeder.
//
// A watch that cannot use the shared poll makes calls of its own, of the kind `watch`.
// `withSimCluster(n, ...)` runs n simulated nodes in virtual time. `sim.until` waits for a
// condition, and returns how many ms that took. `sim.feeders` lists the nodes that have a pending
// poll of a watch. A `WatchRecorder` consumes a watch in the background. Its `lines` are the events
// as text: `reset` (the watch starts over with all existing keys), `KEY=VALUE`, or `KEY=gone`.

import { describe, expect, test } from 'vitest';
import type { Kv, WatchOptions } from '../../../src/index.js';
import { type PageRequest } from '../../../src/io/messages/link.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { WatchRecorder } from './watch-recorder.js';
import { connectTo } from './sim-watcher.js';

/** Far below the second after which an idle poll returns, so no poll had to run out. */
const AT_ONCE_MS = 20;

/** A connection that records its calls for pages. Each call first waits for `before`. */
async function connectRecording(sim: SimCluster, before?: (request: PageRequest) => unknown) {
  const calls: PageRequest[] = [];
  const kv = await connectTo(sim.world, 'watcher', async (link, request, signal) => {
    calls.push(request);
    await before?.(request);
    return link.fetchPage(request, signal);
  });
  await sim.until(() => kv.cluster().members.every(({ connected }) => connected));
  const callsDuring = async (work: () => Promise<unknown>): Promise<PageRequest[]> => {
    calls.length = 0;
    await work();
    return [...calls];
  };
  return { kv, callsDuring };
}

/** Resolves when every watch has delivered all writes so far. */
function caughtUp(sim: SimCluster, watches: readonly WatchRecorder<unknown>[]): Promise<number> {
  const { wallMs } = sim;
  return sim.until(() => watches.every(({ resolvedMs }) => resolvedMs > wallMs + 500));
}

async function openWatches(sim: SimCluster, kv: Kv<string>, all: readonly WatchOptions[]) {
  const watches = all.map((options) => new WatchRecorder(kv.watch(options)));
  await caughtUp(sim, watches);
  return watches;
}

/** The options of `count` watches, on the prefixes `user/0/`, `user/1/` and so on. */
function users(count: number): WatchOptions[] {
  return Array.from({ length: count }, (_, i) => ({ prefix: `user/${i}/` }));
}

/** Returns the start of each range that made its own calls, instead of sharing a poll. */
function listRangesPollingAlone(calls: readonly PageRequest[]): string[] {
  const own = calls.filter((call) => call.kind === 'watch');
  return [...new Set(own.map(({ gte }) => Buffer.from(gte).toString()))];
}

describe('the watches of a connection', () => {
  test.each([3, 6])('share one poll per second and feeder on %i nodes', (nodes) =>
    withSimCluster(nodes, {}, async (sim) => {
      const { kv, callsDuring } = await connectRecording(sim);
      const watches = await openWatches(sim, kv, users(300));
      const idle = await callsDuring(() => sim.sleep(3_000));
      expect(idle.length).toBeLessThanOrEqual(3 * nodes);
      const busy = await callsDuring(async () => {
        await kv.put('user/7/a', '1');
        await caughtUp(sim, watches);
      });
      expect(listRangesPollingAlone(busy)).toEqual([]);
      expect(watches.flatMap(({ lines }) => lines.slice(1))).toEqual(['user/7/a=1']);
    }),
  );

  test('each get their own copy of a key if their ranges overlap', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      const watches = await openWatches(sim, kv, [
        {},
        { prefix: 'a' },
        { key: 'ab' },
        { gte: 'aa', lt: 'b' },
      ]);
      await kv.put('ab', '1');
      await caughtUp(sim, watches);
      const keys = watches.map(
        ({ changes }) => changes.find((change) => change.type === 'put')?.key,
      );
      // Overwrite the first copy with `x`. The others must not change.
      keys[0]?.fill(0x78);
      expect(keys.map((key) => Buffer.from(key ?? []).toString())).toEqual([
        'xx',
        'ab',
        'ab',
        'ab',
      ]);
    }));

  test('do not wait for a slow consumer, whose changes are not buffered', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      const slow = kv.watch({ key: 'a', from: 'now' });
      await slow[Symbol.asyncIterator]().next();
      const [fast] = await openWatches(sim, kv, [{ key: 'a' }]);
      for (let i = 0; i < 20; i++) {
        await kv.put('a', `${i}`);
        expect(await sim.until(() => fast?.lines.at(-1) === `a=${i}`)).toBeLessThan(AT_ONCE_MS);
      }
      // The slow consumer gets the change that it had already fetched, and then only the latest.
      const late = new WatchRecorder(slow);
      await caughtUp(sim, [late]);
      expect(late.lines).toEqual(['a=0', 'a=19']);
    }));

  test('deliver at once while others open and close all the time', () =>
    withSimCluster(3, {}, async (sim) => {
      const kv = await sim.connect();
      const [steady] = await openWatches(sim, kv, [{ prefix: 'k' }]);
      for (let i = 0; i < 50; i++) {
        const watch = kv.watch({ key: `k${i}` });
        const brief = new WatchRecorder(watch);
        await sim.sleep(i % 7);
        await kv.put(`k${i}`, 'v');
        const hasArrived = () => [steady, brief].every((one) => one?.lines.at(-1) === `k${i}=v`);
        expect(await sim.until(hasArrived)).toBeLessThan(AT_ONCE_MS);
        await watch[Symbol.asyncIterator]().return?.();
      }
      await sim.sleep(1_500);
      expect(sim.feeders.map(({ node }) => node?.coordinator.feeder.status().calls)).toEqual([1]);
    }));

  test('let a range with a backlog poll alone until it is quiet', () =>
    withSimCluster(1, {}, async (sim) => {
      // Polls wait until the 8 MiB are written, so that they meet a backlog.
      let load: Promise<unknown> | undefined;
      const { kv, callsDuring } = await connectRecording(sim, () => load);
      const watches = await openWatches(sim, kv, users(2));
      const busy = await callsDuring(async () => {
        await (load = kv.putMany(
          Array.from({ length: 8 }, (_, i) => [`user/0/${i}`, 'x'.repeat(2 ** 20)] as const),
        ));
        await kv.put('user/1/a', '1');
        await caughtUp(sim, watches);
      });
      expect(listRangesPollingAlone(busy)).toEqual(['user/0/']);
      // Each watch has a reset, and then its eight puts or its one put.
      expect(watches.map(({ lines }) => lines.length)).toEqual([9, 2]);
      await sim.sleep(2_000);
      expect(listRangesPollingAlone(await callsDuring(() => sim.sleep(2_000)))).toEqual([]);
    }));

  test('are not held up by a key of another range that cannot be read', () =>
    withSimCluster(3, {}, async (sim) => {
      let writing: Promise<unknown> | undefined;
      const { kv } = await connectRecording(sim, () => writing);
      const [blocked, free] = await openWatches(sim, kv, users(2));
      const [feeder] = sim.feeders;
      const others = sim.world.nodes.filter((node) => node !== feeder);
      // Both keys get into one page. The first cannot be repaired, so no read of it succeeds.
      const write = async (): Promise<void> => {
        await sim.until(() => sim.feeders.length === 0);
        await sim.store([feeder?.id ?? ''], 'user/0/a', '0');
        await sim.store(['n1', 'n2', 'n3'], 'user/1/a', '1');
        for (const { disk } of others) disk.full = true;
      };
      await (writing = write());
      expect(await sim.until(() => free?.lines.length === 2)).toBeLessThan(1_000);
      expect(blocked?.lines).toEqual(['reset']);
      for (const { disk } of others) disk.full = false;
      await sim.until(() => blocked?.lines.at(-1) === 'user/0/a=0');
    }));

  test('retry within a budget while there is no majority, and all recover', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, callsDuring } = await connectRecording(sim);
      const watches = await openWatches(sim, kv, users(1_000));
      const others = sim.world.nodes.filter((node) => !sim.feeders.includes(node));
      for (const node of others) node.crash(/* powerLoss */ false);
      await sim.sleep(2_000);
      // The budget allows 500 retries a second. The rest is a margin.
      expect((await callsDuring(() => sim.sleep(1_000))).length).toBeLessThanOrEqual(525);
      for (const node of others) node.start();
      await caughtUp(sim, watches);
      expect(new Set(watches.map(({ lines }) => lines.join()))).toEqual(new Set(['reset']));
    }));

  test('move to another feeder together, even if they have missed more than a page', () =>
    withSimCluster(3, {}, async (sim) => {
      // Enlarge the change buffers, so that they hold all 3,000 changes.
      for (const { id } of sim.world.nodes) sim.node(id).replica.changes.bytes = 2 ** 20;
      let writing: Promise<unknown> | undefined;
      const { kv, callsDuring } = await connectRecording(sim, () => writing);
      const watches = await openWatches(sim, kv, users(600));
      await sim.until(() => sim.feeders.length > 0);
      const keys = watches.map((_, user) =>
        Array.from({ length: 5 }, (__, i) => `user/${user}/${i}`),
      );
      const calls = await callsDuring(async () => {
        sim.feeders[0]?.crash(/* powerLoss */ true);
        await (writing = kv.putMany(keys.flat().map((key) => [key, 'v'] as const)));
        await caughtUp(sim, watches);
      });
      // Less than a third of the 600 watches.
      expect(listRangesPollingAlone(calls).length).toBeLessThan(200);
      expect(watches.map(({ lines }) => lines.slice(1).sort())).toEqual(
        keys.map((own) => own.map((key) => `${key}=v`)),
      );
    }));

  test('stay on a feeder that pauses briefly, and leave a frozen one within a second', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, callsDuring } = await connectRecording(sim);
      const [watch] = await openWatches(sim, kv, users(1));
      await sim.sleep(3_000);
      await sim.until(() => sim.feeders.length > 0);
      const [feeder] = sim.feeders;
      const calls = await callsDuring(async () => {
        feeder?.pause();
        await sim.sleep(400);
        feeder?.resume();
        await sim.sleep(3_000);
      });
      expect(listRangesPollingAlone(calls)).toEqual([]);
      feeder?.pause();
      const [delayMs] = await Promise.all([
        sim.until(() => watch?.lines.at(-1) === 'user/0/a=1'),
        kv.put('user/0/a', '1'),
      ]);
      expect(delayMs).toBeLessThan(1_000);
      feeder?.resume();
    }));

  test('tolerate a brief pause of a feeder that they once left', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, callsDuring } = await connectRecording(sim);
      await openWatches(sim, kv, users(1));
      await sim.sleep(3_000);
      await sim.until(() => sim.feeders.length > 0);
      const [preferred] = sim.feeders;
      preferred?.pause();
      await sim.sleep(1_000);
      preferred?.resume();
      await sim.sleep(10_000);
      const calls = await callsDuring(async () => {
        preferred?.pause();
        const opening = openWatches(sim, kv, [{ prefix: 'other/' }]);
        await sim.sleep(400);
        preferred?.resume();
        await opening;
      });
      // The new watch's first call is not repeated on another node.
      expect(calls.filter(({ kind }) => kind === 'watch')).toHaveLength(1);
    }));

  test('mostly share polls when they resume from their tokens', () =>
    withSimCluster(3, {}, async (sim) => {
      const first = await sim.connect();
      const earlier = await openWatches(sim, first, users(600));
      await first.close();
      const { kv, callsDuring } = await connectRecording(sim);
      await kv.put('user/599/a', '1');
      const resumed = users(600).map((one, i) => ({
        ...one,
        from: earlier[i]?.changes.at(-1)?.token,
      }));
      const calls = await callsDuring(async () => {
        const watches = await openWatches(sim, kv, resumed);
        expect(watches.flatMap(({ lines }) => lines)).toEqual(['user/599/a=1']);
      });
      // Less than a third of the 600 watches.
      expect(listRangesPollingAlone(calls).length).toBeLessThan(200);
    }));

  test.each([4, 9])('continue without a reset on the smallest majority of %i replicas', (nodes) => {
    const scene = async (sim: SimCluster): Promise<void> => {
      const kv = await sim.connect();
      const watches = await openWatches(sim, kv, users(2));
      await sim.until(() => sim.feeders.length > 0);
      // Crash as many nodes as a majority can spare, starting with the feeder.
      const feederFirst = [...new Set([...sim.feeders, ...sim.world.nodes])];
      for (const node of feederFirst.slice(0, Math.ceil(nodes / 2) - 1))
        node.crash(/* powerLoss */ true);
      await kv.put('user/1/a', '1');
      await caughtUp(sim, watches);
      expect(watches.map(({ lines }) => lines.join())).toEqual(['reset', 'reset,user/1/a=1']);
    };
    return withSimCluster(nodes, {}, scene, /* replication */ nodes);
  });
});

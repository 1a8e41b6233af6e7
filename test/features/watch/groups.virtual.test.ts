import { describe, expect, test } from 'vitest';
import type { Kv, WatchOptions } from '../../../src/index.js';
import { KNOWS, type PageRequest } from '../../../src/io/messages/link.js';
import { onStage, type Stage } from '../../sim/world/stage.js';
import { Seen } from './seen.js';
import { connectTo } from './sim-watcher.js';

/** A connection that records its calls for pages. Each call first waits for `before`. */
async function connectRecording(stage: Stage, before?: (request: PageRequest) => unknown) {
  const calls: PageRequest[] = [];
  const kv = await connectTo(stage.world, 'watcher', async (link, request, signal) => {
    calls.push(request);
    await before?.(request);
    return link.page(request, signal);
  });
  await stage.until(() => kv.cluster().members.every(({ connected }) => connected));
  const callsDuring = async (work: () => Promise<unknown>): Promise<PageRequest[]> => {
    calls.length = 0;
    await work();
    return [...calls];
  };
  return { kv, callsDuring };
}

/** Resolves when every watch has delivered all writes so far. */
function caughtUp(stage: Stage, watches: readonly Seen<unknown>[]): Promise<number> {
  const { wallMs } = stage;
  return stage.until(() => watches.every(({ resolvedMs }) => resolvedMs > wallMs + 500));
}

async function open(stage: Stage, kv: Kv<string>, all: readonly WatchOptions[]) {
  const watches = all.map((options) => new Seen(kv.watch(options)));
  await caughtUp(stage, watches);
  return watches;
}

function users(count: number): WatchOptions[] {
  return Array.from({ length: count }, (_, i) => ({ prefix: `user/${i}/` }));
}

/** The ranges that made calls of their own. */
function loners(calls: readonly PageRequest[]): string[] {
  const own = calls.filter(({ kind }) => kind === 'watch');
  return [...new Set(own.map(({ gte }) => Buffer.from(gte).toString()))];
}

describe('the watches of a connection', () => {
  test.each([3, 6])('share one poll per second and feeder on %i nodes', (nodes) =>
    onStage(nodes, {}, async (stage) => {
      const { kv, callsDuring } = await connectRecording(stage);
      const watches = await open(stage, kv, users(300));
      const idle = await callsDuring(() => stage.sleep(3_000));
      expect(idle.length).toBeLessThanOrEqual(3 * nodes);
      const busy = await callsDuring(async () => {
        await kv.put('user/7/a', '1');
        await caughtUp(stage, watches);
      });
      expect(loners(busy)).toEqual([]);
      expect(watches.flatMap(({ lines }) => lines.slice(1))).toEqual(['user/7/a=1']);
    }),
  );

  test('get their own bytes where they overlap', () =>
    onStage(3, {}, async (stage) => {
      const kv = await stage.connect();
      const watches = await open(stage, kv, [
        {},
        { prefix: 'a' },
        { key: 'ab' },
        { gte: 'aa', lt: 'b' },
      ]);
      await kv.put('ab', '1');
      await caughtUp(stage, watches);
      const keys = watches.map(
        ({ changes }) => changes.find((change) => change.type === 'put')?.key,
      );
      keys[0]?.fill(0x78);
      expect(keys.map((key) => Buffer.from(key ?? []).toString())).toEqual([
        'xx',
        'ab',
        'ab',
        'ab',
      ]);
    }));

  test('do not wait for a slow consumer, for which no queue grows', () =>
    onStage(3, {}, async (stage) => {
      const kv = await stage.connect();
      const slow = kv.watch({ key: 'a', from: 'now' });
      await slow[Symbol.asyncIterator]().next();
      const [fast] = await open(stage, kv, [{ key: 'a' }]);
      for (let i = 0; i < 20; i++) {
        await kv.put('a', `${i}`);
        expect(await stage.until(() => fast?.lines.at(-1) === `a=${i}`)).toBeLessThan(20);
      }
      const late = new Seen(slow);
      await caughtUp(stage, [late]);
      expect(late.lines).toEqual(['a=0', 'a=19']);
    }));

  test('deliver at once while others open and close all the time', () =>
    onStage(3, {}, async (stage) => {
      const kv = await stage.connect();
      const [steady] = await open(stage, kv, [{ prefix: 'k' }]);
      for (let i = 0; i < 50; i++) {
        const watch = kv.watch({ key: `k${i}` });
        const brief = new Seen(watch);
        await stage.sleep(i % 7);
        await kv.put(`k${i}`, 'v');
        const hasArrived = () => [steady, brief].every((one) => one?.lines.at(-1) === `k${i}=v`);
        expect(await stage.until(hasArrived)).toBeLessThan(20);
        await watch[Symbol.asyncIterator]().return?.();
      }
      await stage.sleep(1_500);
      expect(stage.feeders.map(({ node }) => node?.coordinator.feeder.status().calls)).toEqual([1]);
    }));

  test('let a range with a backlog poll alone until it is quiet', () =>
    onStage(1, {}, async (stage) => {
      let load: Promise<unknown> | undefined;
      const { kv, callsDuring } = await connectRecording(stage, () => load);
      const watches = await open(stage, kv, users(2));
      const busy = await callsDuring(async () => {
        await (load = kv.putMany(
          Array.from({ length: 8 }, (_, i) => [`user/0/${i}`, 'x'.repeat(2 ** 20)] as const),
        ));
        await kv.put('user/1/a', '1');
        await caughtUp(stage, watches);
      });
      expect(loners(busy)).toEqual(['user/0/']);
      expect(watches.map(({ lines }) => lines.length)).toEqual([9, 2]);
      await stage.sleep(2_000);
      expect(loners(await callsDuring(() => stage.sleep(2_000)))).toEqual([]);
    }));

  test('are not held up by a key of another range that cannot be read', () =>
    onStage(3, {}, async (stage) => {
      let writing: Promise<unknown> | undefined;
      const { kv } = await connectRecording(stage, () => writing);
      const [blocked, free] = await open(stage, kv, users(2));
      const [feeder] = stage.feeders;
      const others = stage.world.nodes.filter((node) => node !== feeder);
      // Both keys get into one page. The first cannot be repaired, so no read of it succeeds.
      const write = async (): Promise<void> => {
        await stage.until(() => stage.feeders.length === 0);
        await stage.store([feeder?.id ?? ''], 'user/0/a', '0');
        await stage.store(['n1', 'n2', 'n3'], 'user/1/a', '1');
        for (const { disk } of others) disk.full = true;
      };
      await (writing = write());
      expect(await stage.until(() => free?.lines.length === 2)).toBeLessThan(1_000);
      expect(blocked?.lines).toEqual(['reset']);
      for (const { disk } of others) disk.full = false;
      await stage.until(() => blocked?.lines.at(-1) === 'user/0/a=0');
    }));

  test('retry within a budget while there is no majority, and all recover', () =>
    onStage(3, {}, async (stage) => {
      const { kv, callsDuring } = await connectRecording(stage);
      const watches = await open(stage, kv, users(1_000));
      const others = stage.world.nodes.filter((node) => !stage.feeders.includes(node));
      for (const node of others) node.crash(false);
      await stage.sleep(2_000);
      expect((await callsDuring(() => stage.sleep(1_000))).length).toBeLessThanOrEqual(525);
      for (const node of others) node.start();
      await caughtUp(stage, watches);
      expect(new Set(watches.map(({ lines }) => lines.join()))).toEqual(new Set(['reset']));
    }));

  test('move to another feeder together, even if they have missed more than a page', () =>
    onStage(3, {}, async (stage) => {
      for (const { id } of stage.world.nodes) stage.node(id).replica.changes.bytes = 2 ** 20;
      let writing: Promise<unknown> | undefined;
      const { kv, callsDuring } = await connectRecording(stage, () => writing);
      const watches = await open(stage, kv, users(600));
      await stage.until(() => stage.feeders.length > 0);
      const keys = watches.map((_, user) =>
        Array.from({ length: 5 }, (__, i) => `user/${user}/${i}`),
      );
      const calls = await callsDuring(async () => {
        stage.feeders[0]?.crash(true);
        await (writing = kv.putMany(keys.flat().map((key) => [key, 'v'] as const)));
        await caughtUp(stage, watches);
      });
      expect(loners(calls).length).toBeLessThan(200);
      expect(watches.map(({ lines }) => lines.slice(1).sort())).toEqual(
        keys.map((own) => own.map((key) => `${key}=v`)),
      );
    }));

  test('stay on a feeder that pauses briefly, and leave a frozen one within a second', () =>
    onStage(3, {}, async (stage) => {
      const { kv, callsDuring } = await connectRecording(stage);
      const [watch] = await open(stage, kv, users(1));
      await stage.sleep(3_000);
      await stage.until(() => stage.feeders.length > 0);
      const [feeder] = stage.feeders;
      const calls = await callsDuring(async () => {
        feeder?.pause();
        await stage.sleep(400);
        feeder?.resume();
        await stage.sleep(3_000);
      });
      expect(loners(calls)).toEqual([]);
      feeder?.pause();
      const [delayMs] = await Promise.all([
        stage.until(() => watch?.lines.at(-1) === 'user/0/a=1'),
        kv.put('user/0/a', '1'),
      ]);
      expect(delayMs).toBeLessThan(1_000);
      feeder?.resume();
    }));

  test('are patient again with a feeder that they once left', () =>
    onStage(3, {}, async (stage) => {
      const { kv, callsDuring } = await connectRecording(stage);
      await open(stage, kv, users(1));
      await stage.sleep(3_000);
      await stage.until(() => stage.feeders.length > 0);
      const [preferred] = stage.feeders;
      preferred?.pause();
      await stage.sleep(1_000);
      preferred?.resume();
      await stage.sleep(10_000);
      const calls = await callsDuring(async () => {
        preferred?.pause();
        const opening = open(stage, kv, [{ prefix: 'other/' }]);
        await stage.sleep(400);
        preferred?.resume();
        await opening;
      });
      expect(calls.filter(({ kind }) => kind === 'watch')).toHaveLength(1);
    }));

  test('continue from their tokens together', () =>
    onStage(3, {}, async (stage) => {
      const first = await stage.connect();
      const earlier = await open(stage, first, users(600));
      await first.close();
      const { kv, callsDuring } = await connectRecording(stage);
      await kv.put('user/599/a', '1');
      const resumed = users(600).map((one, i) => ({
        ...one,
        from: earlier[i]?.changes.at(-1)?.token,
      }));
      const calls = await callsDuring(async () => {
        const watches = await open(stage, kv, resumed);
        expect(watches.flatMap(({ lines }) => lines)).toEqual(['user/599/a=1']);
      });
      expect(loners(calls).length).toBeLessThan(200);
    }));

  test.each([4, 9])('continue without a reset on the smallest majority of %i replicas', (nodes) => {
    const scene = async (stage: Stage): Promise<void> => {
      const kv = await stage.connect();
      const watches = await open(stage, kv, users(2));
      await stage.until(() => stage.feeders.length > 0);
      const feederFirst = [...new Set([...stage.feeders, ...stage.world.nodes])];
      for (const node of feederFirst.slice(0, Math.ceil(nodes / 2) - 1)) node.crash(true);
      await kv.put('user/1/a', '1');
      await caughtUp(stage, watches);
      expect(watches.map(({ lines }) => lines.join())).toEqual(['reset', 'reset,user/1/a=1']);
    };
    return onStage(nodes, {}, scene, nodes);
  });

  test('poll one by one on a node without watch groups', () =>
    onStage(1, {}, async (stage) => {
      const node = stage.machine('n1');
      node.crash(false);
      node.knows = KNOWS.filter((name) => name !== 'watch-groups');
      node.start();
      const { kv, callsDuring } = await connectRecording(stage);
      const calls = await callsDuring(() => open(stage, kv, users(3)));
      expect(new Set(calls.map(({ kind }) => kind))).toEqual(new Set(['watch']));
    }));
});

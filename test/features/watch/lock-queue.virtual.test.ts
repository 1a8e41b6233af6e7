import { expect, test } from 'vitest';
import type { Kv } from '../../../src/index.js';
import type { SimNode } from '../../sim/world/node.js';
import { connectTo } from './sim-watcher.js';
import { onStage, type Stage } from '../../sim/world/stage.js';

/** Lets a connection for each name wait for the lock `jobs`, one after the other. */
async function lineUp(stage: Stage, names: string): Promise<string[]> {
  const served: string[] = [];
  for (const name of names) {
    const kv = await stage.connect();
    void kv.lock('jobs').then((lock) => {
      served.push(name);
      return lock.release();
    });
    await stage.sleep(30);
  }
  return served;
}

/** How often each has had the lock. Fails if two have it at once. */
function compete(stage: Stage, rivals: readonly Kv<string>[], forMs: number): Promise<number[]> {
  const untilMs = stage.wallMs + forMs;
  let last = { held: false, token: '' };
  return Promise.all(
    rivals.map(async (kv) => {
      let count = 0;
      for (; stage.wallMs < untilMs; count++) {
        const lock = await kv.lock('jobs');
        expect([last.held, last.token < lock.token]).toEqual([false, true]);
        last = lock;
        await stage.sleep(5);
        await lock.release();
      }
      return count;
    }),
  );
}

test('a released lock is taken within 20 ms, without polls, and waiting needs no change buffers', () =>
  onStage(3, {}, async (stage) => {
    const [a, b] = [await stage.connect(), await stage.connect()];
    const nodes = stage.world.nodes.map(({ id }) => stage.node(id));
    const reads = (): number[] => nodes.map(({ coordinator }) => coordinator.counters.reads);
    for (const holdMs of [30, 300, 8_000]) {
      const held = await a.lock(`jobs ${holdMs}`);
      expect(await b.tryLock(held.name)).toBeUndefined();
      const before = reads();
      const waiting = b.lock(held.name);
      await stage.sleep(holdMs);
      expect(reads()).toEqual(before);
      await held.release();
      const { wallMs } = stage;
      const next = await waiting;
      expect(stage.wallMs - wallMs).toBeLessThan(20);
      await next.release();
      // Only a holder watches, and only after 200 ms.
      if (holdMs < 200)
        for (const { replica } of nodes) expect(replica.changes.epoch).toBeUndefined();
    }
    await stage.sleep(1_100);
    for (const { replica } of nodes) expect(replica.changes.listeners.size).toBe(0);
  }));

test.each([
  ['stays', () => {}],
  ['dies', (node: SimNode) => node.crash(false)],
  ['hangs', (node: SimNode) => node.pause()],
])('waiters get a lock in the order of their arrival if the node of the queue %s', (_, fault) =>
  onStage(3, {}, async (stage) => {
    const kv = await stage.connect();
    const held = await kv.lock('jobs', { ttlMs: 60_000 });
    const served = await lineUp(stage, 'abcde');
    expect(stage.feeders).toHaveLength(1);
    fault(stage.feeders[0] as SimNode);
    await stage.sleep(4_500);
    await held.release();
    await (await kv.lock('jobs')).release();
    expect([served.join(''), await kv.get('lock/jobs')]).toEqual(['abcde', undefined]);
  }),
);

test('a waiter that has left holds up nobody, and one that ignores its turn only for 100 ms', () =>
  onStage(3, {}, async (stage) => {
    const kv = await stage.connect();
    const held = await kv.lock('jobs');
    const stop = new AbortController();
    const left = [{ signal: stop.signal }, { waitMs: 60 }].map((options) =>
      kv.lock('jobs', options).catch((error: unknown) => error),
    );
    await stage.sleep(30);
    const frozen = await connectTo(stage.world, 'frozen', (link, ...call) =>
      link.page(...call).then(() => new Promise(() => {})),
    );
    void frozen.lock('jobs');
    await stage.sleep(30);
    const served = await lineUp(stage, 'a');
    stop.abort();
    expect(await Promise.all(left)).toMatchObject([{ code: 'CANCELLED' }, { code: 'TIMED_OUT' }]);
    await held.release();
    const tookMs = await stage.until(() => served.length > 0);
    expect(Math.abs(tookMs - 100)).toBeLessThan(20);
  }));

test('a waiter follows a holder that came after its last look, and died', () =>
  onStage(3, {}, async (stage) => {
    const kv = await stage.connect();
    const linear = kv.with({ consistency: 'LINEARIZABLE' });
    await linear.put('lock/jobs', '{"holder":"first","ttlMs":86400000}');
    const served = await lineUp(stage, 'a');
    await linear.put('lock/jobs', '{"holder":"dead","ttlMs":500}');
    expect(Math.abs((await stage.until(() => served.length > 0)) - 515)).toBeLessThanOrEqual(15);
  }));

test('a lock that was passed on to waiters who have left is free for all', () =>
  onStage(3, {}, async (stage) => {
    const kv = await stage.connect();
    for (const waitMs of [0, 1, 100, Infinity]) {
      await kv.cas(`lock/${waitMs}`, { expect: 'absent' }, '{"holder":"","ttlMs":0}');
      const { wallMs } = stage;
      await kv.lock(`${waitMs}`, { waitMs });
      expect(stage.wallMs - wallMs).toBeLessThan(20);
    }
  }));

test.each([2, 16])(
  '%i rivals have equal shares of a lock, and lose no time to each other',
  (length) =>
    onStage(3, {}, async (stage) => {
      const rivals = await Promise.all(Array.from({ length }, () => stage.connect()));
      const [alone = 0] = await compete(stage, rivals.slice(0, 1), 600);
      const turns = await compete(stage, rivals, 600);
      expect(Math.max(...turns) - Math.min(...turns)).toBeLessThanOrEqual(3);
      expect(turns.reduce((sum, count) => sum + count)).toBeGreaterThan(0.9 * alone);
    }),
);

// Tests the queue in which a node keeps the callers that wait for a lock. `sim.feeders` also lists
// the node that holds this queue.
//
// `withSimCluster(n, ...)` runs n simulated nodes in virtual time. `sim.until` waits for a
// condition, and returns how many ms that took. A lock is the key `lock/NAME`, which some tests
// write directly to imitate a holder.

import { expect, test } from 'vitest';
import type { Kv } from '../../../src/index.js';
import type { SimNode } from '../../sim/world/node.js';
import { connectTo } from './sim-watcher.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';

/**
 * For each letter of `names` in turn, makes a new connection wait for the lock `jobs`. The result
 * is filled with the letters, in the order in which they get the lock.
 */
async function queueWaiters(sim: SimCluster, names: string): Promise<string[]> {
  const served: string[] = [];
  for (const name of names) {
    const kv = await sim.connect();
    void kv.lock('jobs').then((lock) => {
      served.push(name);
      return lock.release();
    });
    await sim.sleep(30);
  }
  return served;
}

/** Lets the rivals compete for a lock, and returns how often each got it. Fails if two overlap. */
function compete(sim: SimCluster, rivals: readonly Kv<string>[], forMs: number): Promise<number[]> {
  const untilMs = sim.wallMs + forMs;
  let last = { held: false, token: '' };
  return Promise.all(
    rivals.map(async (kv) => {
      let count = 0;
      for (; sim.wallMs < untilMs; count++) {
        const lock = await kv.lock('jobs');
        // The previous holder has released the lock, and the fencing token has grown.
        expect([last.held, last.token < lock.token]).toEqual([false, true]);
        last = lock;
        await sim.sleep(5);
        await lock.release();
      }
      return count;
    }),
  );
}

test('a released lock is taken within 20 ms, without polls, and waiting needs no change buffers', () =>
  withSimCluster(3, {}, async (sim) => {
    const [a, b] = [await sim.connect(), await sim.connect()];
    const nodes = sim.world.nodes.map(({ id }) => sim.node(id));
    const reads = (): number[] => nodes.map(({ coordinator }) => coordinator.counters.reads);
    for (const holdMs of [30, 300, 8_000]) {
      const held = await a.lock(`jobs ${holdMs}`);
      expect(await b.tryLock(held.name)).toBeUndefined();
      const before = reads();
      const waiting = b.lock(held.name);
      await sim.sleep(holdMs);
      expect(reads()).toEqual(before);
      await held.release();
      const { wallMs } = sim;
      const next = await waiting;
      expect(sim.wallMs - wallMs).toBeLessThan(20);
      await next.release();
      // A change buffer has an epoch only if a watch has used it. Waiters open no watch, and a
      // holder watches its lock only after holding it for 200 ms.
      if (holdMs < 200)
        for (const { replica } of nodes) expect(replica.changes.epoch).toBeUndefined();
    }
    // After the last poll has had time to end, nothing listens for changes.
    await sim.sleep(1_100);
    for (const { replica } of nodes) expect(replica.changes.listeners.size).toBe(0);
  }));

test.each([
  ['stays', () => {}],
  ['dies', (node: SimNode) => node.crash(/* powerLoss */ false)],
  ['hangs', (node: SimNode) => node.pause()],
])('waiters get a lock in the order of their arrival if the node of the queue %s', (_, fault) =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const held = await kv.lock('jobs', { ttlMs: 60_000 });
    const served = await queueWaiters(sim, 'abcde');
    expect(sim.feeders).toHaveLength(1);
    fault(sim.feeders[0] as SimNode);
    // Long enough for the waiters to move to another node.
    await sim.sleep(4_500);
    await held.release();
    // This caller is last in the queue, so all waiters have been served when it returns.
    await (await kv.lock('jobs')).release();
    expect([served.join(''), await kv.get('lock/jobs')]).toEqual(['abcde', undefined]);
  }),
);

test('a waiter that has left delays nobody, and a frozen waiter delays the next one by only 100 ms', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const held = await kv.lock('jobs');
    const stop = new AbortController();
    const left = [{ signal: stop.signal }, { waitMs: 60 }].map((options) =>
      kv.lock('jobs', options).catch((error: unknown) => error),
    );
    await sim.sleep(30);
    // This client joins the queue, but never sees a response.
    const frozen = await connectTo(sim.world, 'frozen', (link, ...call) =>
      link.fetchPage(...call).then(() => new Promise(() => {})),
    );
    void frozen.lock('jobs');
    await sim.sleep(30);
    const served = await queueWaiters(sim, 'a');
    stop.abort();
    expect(await Promise.all(left)).toMatchObject([{ code: 'CANCELLED' }, { code: 'TIMED_OUT' }]);
    await held.release();
    const tookMs = await sim.until(() => served.length > 0);
    expect(Math.abs(tookMs - 100)).toBeLessThan(20);
  }));

test('a waiter takes over from a dead holder that got the lock after the waiter last read it', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const linear = kv.with({ consistency: 'LINEARIZABLE' });
    await linear.put('lock/jobs', '{"holder":"first","ttlMs":86400000}');
    const served = await queueWaiters(sim, 'a');
    await linear.put('lock/jobs', '{"holder":"dead","ttlMs":500}');
    // The dead holder's time to live is 500 ms. Accept 500 to 530 ms.
    const tookMs = await sim.until(() => served.length > 0);
    expect(Math.abs(tookMs - (500 + 15))).toBeLessThanOrEqual(15);
  }));

test('a lock that was handed over to waiters who have left can be taken at once', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    for (const waitMs of [0, 1, 100, Infinity]) {
      // This is what a holder leaves behind when it releases a lock for which others wait.
      await kv.cas(`lock/${waitMs}`, { expect: 'absent' }, '{"holder":"","ttlMs":0}');
      const { wallMs } = sim;
      await kv.lock(`${waitMs}`, { waitMs });
      expect(sim.wallMs - wallMs).toBeLessThan(20);
    }
  }));

test.each([2, 16])(
  '%i rivals have equal shares of a lock, and lose no time to each other',
  (length) =>
    withSimCluster(3, {}, async (sim) => {
      const rivals = await Promise.all(Array.from({ length }, () => sim.connect()));
      const [alone = 0] = await compete(sim, rivals.slice(0, 1), /* forMs */ 600);
      const lockCounts = await compete(sim, rivals, /* forMs */ 600);
      expect(Math.max(...lockCounts) - Math.min(...lockCounts)).toBeLessThanOrEqual(3);
      expect(lockCounts.reduce((sum, count) => sum + count)).toBeGreaterThan(0.9 * alone);
    }),
);

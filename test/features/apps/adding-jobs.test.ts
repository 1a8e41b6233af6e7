// Adding jobs for a point in time, in place of another job, and in bulk. The tests run on a
// simulated cluster, in virtual time.

import { AsyncLocalStorage } from 'node:async_hooks';
import { describe, expect, test, vi } from 'vitest';
import { DelayedError, type AddOptions, type Job } from '../../../src/index.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';
import { withThreeNodes } from '../streams/helpers.js';
import { cutLink, startClient } from './sim-client.js';

const REPLACE = { id: 'sync', replace: true };

test('a job with runAt starts at that time, or at once if it has passed', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    const runAtMs = (await kv.put('now', '')).version.wallMs + 20_000;
    const id = await queue.add('later', { runAt: new Date(runAtMs) });
    await queue.add('past', { runAt: runAtMs - HOUR_MS });
    expect(await queue.get(id)).toMatchObject({ state: 'delayed', runAtMs });
    const runs: string[] = [];
    queue.work((data) => runs.push(data));
    expect(await sim.until(() => runs.length === 2)).toBeCloseTo(20_000, -2.5);
    expect(runs).toEqual(['past', 'later']);
  }));

test.each<[AddOptions, string]>([
  [{ runAt: new Date(NaN) }, 'runAt: must be a Date'],
  [{ runAt: 1_800_000_000 }, 'Unix milliseconds'],
  [{ runAt: '2030-01-01' as never }, 'runAt: must be a Date'],
  [{ runAt: new Date('2300-01-01') }, '3,650 days'],
  [{ runAt: new Date(1), delayMs: 1 }, 'cannot be combined'],
  [{ replace: true }, 'replace: requires id'],
  [{ cron: '* * * * *' }, 'cron: requires id'],
  [{ id: 'a', cron: '61 * * * *' }, 'minute: 61'],
  [{ id: 'a', cron: '2030-01-01T00:00:00' }, 'must be a cron expression'],
  [{ id: 'a', cron: '0 0 30 2 *' }, 'matches no time'],
  [{ id: 'a', cron: '* * * * *', timeZone: 'Mars/Olympus' }, 'timeZone: must be'],
  [{ id: 'a', cron: '* * * * *', delayMs: 1 }, 'cannot be combined'],
  [{ timeZone: 'UTC' }, 'timeZone: requires cron'],
])('%j is refused', (options, message) =>
  withThreeNodes(async (kv) => {
    await expect(kv.queue('q').add(1, options)).rejects.toThrow(message);
    expect(await kv.count('')).toBe(0);
  }),
);

describe('replace', () => {
  test('gives a waiting or delayed job new data and a new time', () =>
    withThreeNodes(async (kv) => {
      const queue = kv.queue<string>('q');
      const id = await queue.add('first');
      await queue.add('postponed', { id, replace: true, delayMs: HOUR_MS });
      expect((await queue.list()).jobs).toMatchObject([
        { id, data: 'postponed', state: 'delayed' },
      ]);
      // Calls take effect in order, whether or not they share a commit.
      const results = await Promise.all([
        queue.tryAdd('overwritten', { id, replace: true }),
        queue.tryAdd('last', { id, replace: true }),
        queue.tryAdd('ignored', { id }),
      ]);
      expect(results.map(({ added }) => added)).toEqual([true, true, false]);
      expect((await queue.list()).jobs).toMatchObject([{ id, data: 'last', state: 'waiting' }]);
    }));

  test.each(['succeeds', 'fails', 'fails for good', 'crashes'])(
    'runs the last replacement once, after a running job that %s',
    (end) =>
      withThreeNodes(async (kv, sim) => {
        const queue = kv.queue<string>('q');
        const events: string[] = [];
        const old = await startClient(sim, 'old');
        const retries = end === 'fails for good' ? 0 : 3;
        const options = { concurrency: 4, retries, backoffMs: 20_000, leaseMs: 900, onError() {} };
        const handler = async (data: string): Promise<void> => {
          events.push(data);
          if (data !== 'old') return;
          await sim.sleep(3_000);
          events.push('old ends');
          if (end === 'crashes') old.process.kill(/* lostInFlight */ false);
          if (end !== 'succeeds') throw new Error('down');
        };
        await queue.add('old', REPLACE);
        const worker = old.kv.queue<string>('q').work(handler, options);
        await sim.until(() => events.length === 1);
        void worker.stop();
        queue.work((data) => events.push(data), options);
        for (const data of ['newer', 'newest']) await queue.add(data, REPLACE);
        await queue.waitUntilIdle();
        expect([events, await kv.count('queue/')]).toEqual([['old', 'old ends', 'newest'], 0]);
      }),
  );

  test.each(['fails', 'is postponed'])('does not run a job again that %s', (end) =>
    withThreeNodes(async (kv, sim) => {
      const queue = kv.queue<string>('q');
      const handler = vi.fn(async () => {
        await queue.add('new', { ...REPLACE, delayMs: HOUR_MS });
        throw end === 'fails' ? new Error('down') : new DelayedError(100.5);
      });
      await queue.add('old', REPLACE);
      queue.work(handler, { onError() {} });
      await sim.sleep(5_000);
      expect(handler).toHaveBeenCalledOnce();
      expect((await queue.list()).jobs).toMatchObject([{ data: 'new' }]);
    }),
  );

  test('never runs the old data last, if a worker dies while it stores a success', () =>
    withThreeNodes(async (kv, sim) => {
      const queue = kv.queue<string>('q');
      const runs: string[] = [];
      const handler = (data: string) => runs.push(data);
      const old = await startClient(sim, 'old', (call, link) => {
        if (runs.length > 0 && Buffer.from(call.key).includes('#job/'))
          old.process.kill(/* lostInFlight */ true);
        else link.send(call);
      });
      await queue.add('old', REPLACE);
      old.kv.queue<string>('q').work(handler, { leaseMs: 3_000 });
      await sim.sleep(1_000);
      // Only the index entry is gone.
      expect([runs, await kv.count('queue/')]).toEqual([['old'], 1]);
      await queue.add('new', REPLACE);
      queue.work(handler);
      await queue.waitUntilIdle();
      expect([runs, await kv.count('queue/')]).toEqual([['old', 'new'], 0]);
    }));

  test.each([100, 11_000])(
    'is not assumed of a job that 0.11.0 stored under a generated id, with a backoff of %i ms',
    (backoffMs) =>
      withThreeNodes(async (kv, sim) => {
        const queue = kv.queue<string>('q');
        const id = await queue.add('parent');
        const childKey = `${id}#${id}`;
        const child = { data: 'child', dueAtMs: Number.parseInt(id, 10) + 5_000, attempts: 0 };
        await kv.put(`queue/q/#job/${childKey}`, JSON.stringify(child));
        await kv.put(`queue/q/#id/${id}`, childKey);
        const runs: string[] = [];
        const handler = (data: string, { attempt }: Job): void => {
          runs.push(`${data} ${attempt}`);
          if (attempt === 1) throw new Error('down');
        };
        queue.work(handler, { backoffMs, onError() {} });
        await sim.sleep(30_000);
        expect(runs.toSorted()).toEqual(['child 1', 'child 2', 'parent 1', 'parent 2']);
        expect(await kv.count('queue/')).toBe(0);
      }),
  );

  test('never loses the last value, and never overlaps, whenever it arrives', () =>
    withThreeNodes(async (kv, sim) => {
      let [running, mostRunning, seen] = [0, 0, -1];
      for (const _ of upTo(3))
        (await sim.connect()).queue<number>('q').work(async (value) => {
          mostRunning = Math.max(mostRunning, ++running);
          await sim.sleep(10);
          [running, seen] = [running - 1, value];
        });
      const queue = kv.queue<number>('q');
      for (const gapMs of upTo(40)) {
        await queue.add(-1, REPLACE);
        await sim.sleep(gapMs);
        await queue.add(gapMs, REPLACE);
        await queue.waitUntilIdle();
        expect([seen, mostRunning, await kv.count('queue/')]).toEqual([gapMs, 1, 0]);
      }
    }));
});

describe('addMany', () => {
  test('returns how many jobs it added, and does not count ids that are in use', () =>
    withThreeNodes(async (kv) => {
      const queue = kv.queue<number>('q');
      const jobs = upTo(100).map((n) => ({ data: n, id: n % 2 === 0 ? `${n % 20}` : undefined }));
      expect(await queue.addMany(jobs)).toBe(60);
      expect(await queue.stats()).toMatchObject({ waiting: 60 });
    }));

  test('adds nothing of an array with an invalid job', () =>
    withThreeNodes(async (kv) => {
      const jobs = upTo(2_000).map((n) => ({ data: n, delayMs: 1_998 - n }));
      const message = expect.stringContaining('jobs[1999].delayMs') as unknown;
      await expect(kv.queue('q').addMany(jobs)).rejects.toMatchObject({ ...INVALID, message });
      await expect(kv.queue('q').addMany([{ to: 'ada' }] as never)).rejects.toThrow('{ data }');
      const misnamed = [{ data: 1, delay: 5 }] as never;
      await expect(kv.queue('q').addMany(misnamed)).rejects.toThrow('jobs[0]: unknown option');
      expect(await kv.count('')).toBe(0);
    }));

  test('reads a generator only as fast as jobs are stored, and says where to continue', () =>
    withThreeNodes(async (kv, sim) => {
      const yielded = vi.fn();
      async function* endless() {
        for (let data = 0; ; data++) {
          if (data === 1_500) cutLink(sim);
          yielded();
          yield { data };
        }
      }
      const error = (await kv
        .queue('q')
        .addMany(endless())
        .catch((thrown: unknown) => thrown)) as Error;
      sim.world.network.heal();
      const storedCount = Number(/the first (\d+) jobs are stored/.exec(error.message)?.[1]);
      expect(error).toMatchObject({ outcome: 'unknown' });
      expect(yielded.mock.calls.length).toBeLessThan(3_000);
      expect(storedCount).toBeGreaterThan(0);
      const queue = (await sim.connect()).queue('q');
      expect((await queue.stats()).waiting).toBeGreaterThanOrEqual(storedCount);
    }));
});

test.each([
  [3, 4],
  [5, 64],
])('on %i nodes, 64 jobs with ids that are added together take %i commits', (nodes, expected) =>
  withSimCluster(nodes, {}, async (sim) => {
    const commitIds = new Set<string>();
    const { kv } = await startClient(sim, 'producer', (call, link) => {
      if (call.kind === 'commit') commitIds.add(String(Buffer.from(call.key)));
      link.send(call);
    });
    await Promise.all(upTo(64).map((n) => kv.queue('q').add(n, { id: `${n}` })));
    expect([commitIds.size, (await kv.queue('q').stats()).waiting]).toEqual([expected, 64]);
  }),
);

describe('an idle worker on the connection that adds a job', () => {
  test("claims it in the put, and runs it outside the adder's async context", () =>
    withThreeNodes(async (_, sim) => {
      let writes = 0;
      const { kv } = await startClient(sim, 'service', (call, link) => {
        if (call.kind !== 'get') writes++;
        link.send(call);
      });
      const [queue, context] = [kv.queue('q'), new AsyncLocalStorage<string>()];
      const contexts: unknown[] = [];
      context.run('worker', () => queue.work(() => contexts.push(context.getStore())));
      await sim.sleep(3_000);
      await context.run('request', () => queue.add(1));
      await queue.waitUntilIdle();
      context.disable();
      // The put and the delete.
      expect([writes, contexts, await kv.count('queue/')]).toEqual([2, ['worker'], 0]);
    }));

  test('does not let new jobs starve one that becomes due', () =>
    withThreeNodes(async (kv, sim) => {
      const queue = kv.queue<string>('q');
      await queue.add('delayed', { delayMs: 4_000 });
      let hasRun = false;
      queue.work((data) => {
        if (data === 'delayed') hasRun = true;
        // The next job is added as soon as the worker has capacity again.
        else void sim.sleep(0).then(() => (hasRun ? '' : queue.add('new')));
      });
      await sim.sleep(2_500);
      await queue.add('new');
      expect(await sim.until(() => hasRun)).toBeLessThan(1_600);
    }));

  test.each([0, 3])('loses no attempt if an outage follows the put, with retries: %i', (retries) =>
    withThreeNodes(async (kv, sim) => {
      const { network, nodes } = sim.world;
      const handler = vi.fn();
      kv.queue('q').work(handler, { retries });
      await sim.sleep(3_000);
      // First the responses are lost, and then the requests too.
      for (const { host } of nodes) network.cut(host, nodes.length);
      const adding = kv.queue('q').add(1);
      void sim.sleep(50).then(() => cutLink(sim));
      await expect(adding).rejects.toMatchObject({ outcome: 'unknown' });
      await sim.sleep(15_000);
      network.heal();
      await sim.until(() => handler.mock.calls.length > 0);
      expect(handler.mock.calls).toMatchObject([[1, { attempt: 1 }]]);
    }),
  );

  test('keeps to its concurrency while it reads another job', () =>
    withThreeNodes(async (kv, sim) => {
      // Jobs that were caught in two crashes are deferred, and read again before they start.
      const suspect = JSON.stringify({
        data: 0,
        dueAtMs: 1,
        attempts: 2,
        claim: '',
        isRecovery: true,
      });
      await kv.putMany(upTo(12).map((n) => [`queue/q/#job/0000000000000001-${n}`, suspect]));
      let [running, mostRunning, reads] = [0, 0, 0];
      const { kv: own } = await startClient(sim, 'service', (call, link) => {
        if (call.kind !== 'get') return link.send(call);
        reads++;
        void sim.sleep(1).then(() => own.queue('q').add(1));
        void sim.sleep(5).then(() => link.send(call));
      });
      own.queue('q').work(async () => {
        mostRunning = Math.max(mostRunning, ++running);
        await sim.sleep(20);
        running--;
      });
      await sim.sleep(6_000);
      expect([mostRunning, reads > 0]).toEqual([1, true]);
    }));

  test('gets no job of a queue whose binary namespace looks the same as text', () =>
    withThreeNodes(async (kv, sim) => {
      const queueIn = (byte: number) => kv.namespace(Uint8Array.of(byte) as never).queue('q');
      const handler = vi.fn();
      queueIn(0xfe).work(handler);
      await sim.sleep(3_000);
      await queueIn(0xff).add(1);
      await sim.sleep(1_000);
      expect(handler).not.toHaveBeenCalled();
    }));
});

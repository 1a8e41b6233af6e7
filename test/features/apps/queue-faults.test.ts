import { executionAsyncId } from 'node:async_hooks';
import { expect, onTestFinished, test, vi } from 'vitest';
import type { Job, Kv, QueueWorker } from '../../../src/index.js';
import { callLike } from '../../sim/defects/wrap.js';
import { connectTo } from '../watch/sim-watcher.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient } from './sim-client.js';

function scene(play: (kv: Kv<string>, sim: SimCluster) => Promise<void>): Promise<void> {
  return withSimCluster(1, {}, async (sim) => play(await sim.connect(), sim));
}

test.each(['{', 'null', '7', '{"data":1}', '{"data":1,"dueAtMs":0,"attempts":0,"claim":7}'])(
  'a job whose value is %s is set aside and named, and the others run',
  (junk) =>
    scene(async (kv, sim) => {
      const queue = kv.queue<number>('q');
      const keys = [await queue.add(0), 'stray'];
      await queue.add(1);
      for (const key of keys) await kv.put(`queue/q/#job/${key}`, junk);
      await kv.put('queue/q/#dead/z', junk);
      expect(await queue.stats()).toMatchObject({ waiting: 1, dead: 3 });
      const [done, errors]: [number[], string[]] = [[], []];
      queue.work((n) => done.push(n), { onError: (error) => errors.push(String(error)) });
      await sim.sleep(3_000);
      expect(done).toEqual([1]);
      const named = keys.map((key) => expect.stringContaining(`queue/q/#job/${key} `) as unknown);
      expect(errors.toSorted()).toEqual(named);
      const letters = await all(queue.deadLetters());
      expect(letters.map(({ error }) => error)).toEqual([
        ...named,
        expect.stringContaining('#dead/z'),
      ]);
      expect(await kv.get('queue/q/#unreadable/stray')).toBe(junk);
      for (const { id } of letters) await queue.remove(id);
      expect(await kv.count('queue/')).toBe(0);
    }),
);

test('values that could not be set aside at first are set aside later by the same worker', () =>
  scene(async (kv, sim) => {
    let isCut = true;
    const client = await startClient(sim, 'cut', (call, link) => isCut || link.send(call));
    for (const key of [await kv.queue('q').add(0), 'stray'])
      await kv.put(`queue/q/#job/${key}`, '');
    client.kv.queue('q').work(() => {}, { onError() {} });
    await sim.sleep(8_000);
    isCut = false;
    await sim.sleep(15_000);
    expect([await kv.count('queue/q/#job/'), await kv.count('queue/q/#dead/')]).toEqual([0, 2]);
  }));

test.each([30_000, 1_000])(
  'a job runs although its claim was not answered in time, with a lease of %i ms',
  (leaseMs) =>
    scene(async (kv, sim) => {
      let isDeaf = true;
      const client = await startClient(sim, 'deaf', (call, link) =>
        link.send(callLike(call, { onResponse: (answer) => isDeaf || call.onResponse(answer) })),
      );
      await kv.queue('q').add('mail');
      const aborted: boolean[] = [];
      client.kv
        .queue('q')
        .work((_, { signal }) => sim.sleep(50).then(() => aborted.push(signal.aborted)), {
          retries: 0,
          leaseMs,
        });
      await sim.sleep(6_000);
      isDeaf = false;
      await sim.sleep(35_000);
      expect([aborted, await kv.count('queue/')]).toEqual([[false], 0]);
    }),
);

test.each(['q', 'other'])(
  'a job that crashes its process takes no job of queue %s with it',
  (name) =>
    scene(async (kv, sim) => {
      await kv.queue('q').add('crash');
      for (const n of upTo(3)) await kv.queue(name).add(`${n}`);
      const done: string[] = [];
      for (const life of upTo(4)) {
        const client = await startClient(sim, `life${life}`);
        const handler = async (data: string): Promise<void> => {
          await sim.sleep(data === 'crash' ? 100 : 200);
          if (data === 'crash') client.process.kill(false);
          else if (client.process.alive) done.push(data);
        };
        for (const one of new Set(['q', name]))
          client.kv
            .queue<string>(one)
            .work(handler, { concurrency: 4, retries: 1, leaseMs: 1_000 });
        await sim.sleep(3_000);
      }
      expect(done.toSorted()).toEqual(['0', '1', '2']);
      expect(await all(kv.queue('q').deadLetters())).toMatchObject([{ data: 'crash' }]);
    }),
);

test('a worker reads little more of a backlog than it does, and a job in backoff only once', () =>
  scene(async (kv, sim) => {
    const size = 300_000;
    for (const n of upTo(24)) await kv.queue('q').add(`${n}`.padEnd(size));
    let bytes = 0;
    const counted = await connectTo(sim.world, 'counted', async (link, ...call) => {
      const page = await link.fetchPage(...call);
      if (page.kind === 'page') for (const { record } of page.entries) bytes += record.length;
      return page;
    });
    let runs = 0;
    const handler = async (): Promise<void> => {
      await sim.sleep(1_100);
      runs++;
      throw new Error('later');
    };
    counted.queue('q').work(handler, { backoffMs: 3_600_000 });
    await sim.until(() => runs === 3);
    // Each job comes by a scan, and by the watch when it is claimed and when it is given back.
    expect(bytes / size).toBeLessThan(20);
    await sim.sleep(35_000);
    expect(runs).toBe(24);
    expect(bytes / size).toBeLessThan(3.5 * 24);
  }));

test.each([
  [{ status: 503 }, '{ status: 503 }'],
  [Object.create(null), '[Object: null prototype] {}'],
  [
    new Error('fetch failed', { cause: new AggregateError([new Error('refused')]) }),
    'Error: fetch failed; caused by AggregateError; caused by Error: refused',
  ],
  [new Error('x'.repeat(999), { cause: 'why' }), `Error: ${'x'.repeat(143)}; caused by why`],
])('a dead letter says what its handler threw, also if onError rejects: %#', (thrown, error) =>
  scene(async (kv, sim) => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
    onTestFinished(() => warn.mockRestore());
    const queue = kv.queue('q');
    await queue.add('mail');
    const onError = vi.fn().mockRejectedValue(new Error('the log is full'));
    queue.work(() => Promise.reject(thrown as Error), { retries: 0, onError });
    await sim.sleep(500);
    expect(await all(queue.deadLetters())).toMatchObject([{ error }]);
    expect(warn.mock.calls).toEqual([
      [expect.stringContaining('the log is full'), expect.anything()],
    ]);
  }),
);

test('handlers that stop their worker wait for the other jobs, and not for each other', () =>
  scene(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    for (const name of ['stop', 'stop', 'slow', 'never']) await queue.add(name);
    const done: string[] = [];
    const handler = async (name: string): Promise<void> => {
      await sim.sleep(name === 'slow' ? 500 : 100);
      if (name === 'stop') await worker.stop();
      done.push(name);
    };
    const worker = queue.work(handler, { concurrency: 3 });
    await sim.until(() => done.length === 3);
    await worker.stop();
    expect([done, await kv.count('queue/')]).toEqual([['slow', 'stop', 'stop'], 1]);
  }));

test('a handler that does not await stop has its result stored before stop resolves', () =>
  scene(async (kv, sim) => {
    const queue = kv.queue('q');
    await queue.add('last');
    let stopped: Promise<number> | undefined;
    const worker = queue.work(async () => {
      stopped = worker.stop().then(() => kv.count('queue/'));
      await sim.sleep(500);
    });
    await sim.until(() => stopped !== undefined);
    expect(await stopped).toBe(0);
  }));

const deep = async (levels: number, call: () => Promise<void>): Promise<void> =>
  levels === 0 ? await call() : await deep(levels - 1, call);

test.each<[string, (stop: () => Promise<void>, sim: SimCluster) => Promise<unknown>]>([
  ['returns', (stop) => stop()],
  ['awaits, 50 calls deep,', (stop) => deep(50, stop)],
  ['races', (stop, sim) => Promise.race([stop(), sim.sleep(3_600_000)])],
  ['awaits, among others,', (stop, sim) => Promise.all([sim.sleep(1), stop()])],
  [
    'awaits, a second later,',
    async (stop, sim) => {
      const stopped = stop();
      await sim.sleep(1_000);
      await stopped;
    },
  ],
])('a handler that %s stop does not wait for itself', (_, handle) =>
  scene(async (kv, sim) => {
    await kv.queue('q').add('last');
    const worker: QueueWorker = kv.queue('q').work(() => handle(() => worker.stop(), sim));
    await sim.sleep(2_000);
    expect(await kv.count('queue/')).toBe(0);
  }),
);

test('a worker does not make Node.js track the promises of the process', () =>
  scene(async (kv, sim) => {
    await kv.queue('q').add('job');
    const ids = new Set<number>();
    kv.queue('q').work(async () => {
      for (const _ of upTo(3)) ids.add(await Promise.resolve().then(executionAsyncId));
    });
    await sim.sleep(500);
    expect(ids.size).toBe(1);
  }));

test('with retries: 0 no job runs twice, not even beside one that crashes the process', () =>
  scene(async (kv, sim) => {
    for (const n of upTo(3)) await kv.queue('q').add(n);
    const runs: unknown[] = [];
    for (const life of upTo(2)) {
      const client = await startClient(sim, `life${life}`);
      const handler = (n: unknown) => {
        if (runs.push(n) === 3) client.process.kill(false);
        return sim.sleep(500);
      };
      client.kv.queue('q').work(handler, { concurrency: 3, retries: 0, leaseMs: 1_000 });
      await sim.sleep(3_000);
    }
    expect([runs.length, (await kv.queue('q').stats()).dead]).toEqual([3, 3]);
  }));

test('an id of the caller makes one job, until that is done or removed', () =>
  scene(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    const other = (await sim.connect()).queue<string>('q');
    const id = 'order#7/é';
    expect(await Promise.all([queue, other, queue].map((one) => one.add('first', { id })))).toEqual(
      [id, id, id],
    );
    const runs: string[] = [];
    const handler = (data: string, job: Job): void => {
      if (runs.push(`${job.id} ${data}`) === 1) throw new Error('no route');
    };
    queue.work(handler, { retries: 0 });
    await sim.sleep(500);
    await queue.add('beside its dead letter', { id });
    expect(await all(queue.deadLetters())).toMatchObject([{ id }]);
    expect(await queue.retry(id)).toBe(id);
    await sim.sleep(500);
    await queue.add('removed', { id, delayMs: 60_000 });
    await queue.remove(id);
    await queue.add('again', { id });
    await sim.sleep(500);
    expect(runs).toEqual([`${id} first`, `${id} first`, `${id} again`]);
    expect(await kv.count('queue/')).toBe(0);
    await expect(queue.add('x', { id: '' })).rejects.toThrow('id:');
  }));

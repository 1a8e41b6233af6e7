// Job queues with invalid stored values, lost responses and crashes, and handlers that stop their
// own worker. The queue `q` keeps its jobs under `queue/q/#job/`, and its dead letters (jobs that
// have failed for good) under `queue/q/#dead/`. `startClient` starts a client in a simulated
// process of its own, and passes each of its single-key calls to the given function, which may drop
// it.

import { executionAsyncId } from 'node:async_hooks';
import { expect, onTestFinished, test, vi } from 'vitest';
import type { Job, Kv, QueueWorker } from '../../../src/index.js';
import { callLike } from '../../sim/defects/wrap.js';
import { connectTo } from '../watch/sim-watcher.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient } from './sim-client.js';

/** Long enough for a worker to handle all jobs, even if it must wait for a lease of 1 s to end. */
const AMPLE_MS = 3_000;

/** Runs a test in virtual time, with a simulated node and a client. */
function withOneNode(body: (kv: Kv<string>, sim: SimCluster) => Promise<void>): Promise<void> {
  return withSimCluster(1, {}, async (sim) => body(await sim.connect(), sim));
}

test.each(['{', 'null', '7', '{"data":1}', '{"data":1,"dueAtMs":0,"attempts":0,"claim":7}'])(
  'a job with the invalid value %s is moved away and reported, and the other jobs run',
  (invalidValue) =>
    withOneNode(async (kv, sim) => {
      const queue = kv.queue<number>('q');
      // Three invalid values: one replaces a real job, one has a key that is no job id, and one is
      // a dead letter. All count as dead. Only the job with the data 1 is valid.
      const keys = [await queue.add(0), 'stray'];
      await queue.add(1);
      for (const key of keys) await kv.put(`queue/q/#job/${key}`, invalidValue);
      await kv.put('queue/q/#dead/z', invalidValue);
      expect(await queue.stats()).toMatchObject({ waiting: 1, dead: 3 });
      const [done, errors]: [number[], string[]] = [[], []];
      queue.work((n) => done.push(n), { onError: (error) => errors.push(String(error)) });
      await sim.sleep(AMPLE_MS);
      expect(done).toEqual([1]);
      const errorsNamingKeys = keys.map(
        (key) => expect.stringContaining(`queue/q/#job/${key} `) as unknown,
      );
      expect(errors.toSorted()).toEqual(errorsNamingKeys);
      const letters = await all(queue.deadLetters());
      expect(letters.map(({ error }) => error)).toEqual([
        ...errorsNamingKeys,
        expect.stringContaining('#dead/z'),
      ]);
      // The original value is kept for inspection, until its dead letter is removed.
      expect(await kv.get('queue/q/#unreadable/stray')).toBe(invalidValue);
      for (const { id } of letters) await queue.remove(id);
      expect(await kv.count('queue/')).toBe(0);
    }),
);

test('a worker that was cut off at its start moves invalid values away once it is connected', () =>
  withOneNode(async (kv, sim) => {
    let isCut = true;
    const client = await startClient(sim, 'cut', (call, link) => isCut || link.send(call));
    for (const key of [await kv.queue('q').add(0), 'stray'])
      await kv.put(`queue/q/#job/${key}`, '');
    client.kv.queue('q').work(() => {}, { onError() {} });
    // The worker's first attempts to move the values time out. It then has ample time to retry.
    await sim.sleep(8_000);
    isCut = false;
    await sim.sleep(15_000);
    expect([await kv.count('queue/q/#job/'), await kv.count('queue/q/#dead/')]).toEqual([0, 2]);
  }));

test.each([30_000, 1_000])(
  'a job runs once although the response to its claim was lost, with a lease of %i ms',
  (leaseMs) =>
    withOneNode(async (kv, sim) => {
      let dropsResponses = true;
      // Each call reaches the node, but `callLike` gives it a callback that can discard the
      // response.
      const client = await startClient(sim, 'deaf', (call, link) =>
        link.send(
          callLike(call, { onResponse: (response) => dropsResponses || call.onResponse(response) }),
        ),
      );
      await kv.queue('q').add('mail');
      const aborted: boolean[] = [];
      client.kv
        .queue('q')
        .work((_, { signal }) => sim.sleep(50).then(() => aborted.push(signal.aborted)), {
          retries: 0,
          leaseMs,
        });
      // The claim is stored, but its request times out. Afterwards, wait for longer than either
      // lease.
      await sim.sleep(6_000);
      dropsResponses = false;
      await sim.sleep(35_000);
      // One run, whose signal was not aborted, and no dead letter.
      expect([aborted, await kv.count('queue/')]).toEqual([[false], 0]);
    }),
);

test.each([
  ['q', 1],
  ['q', 3],
  ['other', 1],
  ['other', 3],
])(
  'a job that crashes its process does not use up the attempts of the jobs in queue %s, with %i retries',
  (name, retries) =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('crash');
      for (const n of upTo(3)) await kv.queue(name).add(`${n}`);
      const done: string[] = [];
      // Each process replaces the one before. The job `crash` kills its process while the other
      // jobs are still running. If they shared all its crashes, they would become dead letters too.
      for (const processNumber of upTo(retries + 3)) {
        const client = await startClient(sim, `life${processNumber}`);
        const handler = async (data: string): Promise<void> => {
          await sim.sleep(data === 'crash' ? 100 : 200);
          if (data === 'crash') client.process.kill(/* lostInFlight */ false);
          else if (client.process.alive) done.push(data);
        };
        for (const one of new Set(['q', name]))
          client.kv.queue<string>(one).work(handler, { concurrency: 4, retries, leaseMs: 1_000 });
        await sim.sleep(AMPLE_MS);
      }
      expect(done.toSorted()).toEqual(['0', '1', '2']);
      expect(await all(kv.queue('q').deadLetters())).toMatchObject([{ data: 'crash' }]);
    }),
);

test("a job that crashes its process does not recover beside another job's last attempt", () =>
  withOneNode(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    await queue.add('innocent');
    for (const life of upTo(6)) {
      const client = await startClient(sim, `life${life}`);
      const handler = async (data: string, { attempt }: Job): Promise<void> => {
        if (data === 'innocent' && attempt <= 2) throw new Error('503');
        // The third attempt is caught in the first crash.
        if (data === 'innocent' && attempt === 3) await queue.add('crash');
        await sim.sleep(data === 'crash' ? 100 : 400);
        if (data === 'crash') client.process.kill(/* lostInFlight */ false);
      };
      const options = { concurrency: 4, leaseMs: 500, backoffMs: 0, onError() {} };
      client.kv.queue<string>('q').work(handler, options);
      await sim.sleep(AMPLE_MS);
    }
    expect(await all(queue.deadLetters())).toMatchObject([{ data: 'crash' }]);
  }));

test('a worker does not read far ahead in a backlog, and does not reread jobs that wait for a retry', () =>
  withOneNode(async (kv, sim) => {
    const jobBytes = 300_000;
    for (const n of upTo(24)) await kv.queue('q').add(`${n}`.padEnd(jobBytes));
    let bytes = 0;
    // Counts the bytes of all records that scans and watches return.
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
    // After 3 of the 24 jobs, the worker has not read the whole backlog. The bound is loose,
    // because the worker prefetches 2 MiB (6 jobs) at a time, and its watch reads each changed job
    // again.
    expect(bytes / jobBytes).toBeLessThan(20);
    // Enough for all 24 jobs, at 1.1 s each.
    await sim.sleep(35_000);
    expect(runs).toBe(24);
    // Each job is read three times: by a scan, and by the watch when it is claimed and requeued.
    // The extra half is slack. A fourth read of each job, while it waits for its retry, would
    // exceed it.
    expect(bytes / jobBytes).toBeLessThan(3.5 * 24);
  }));

test.each([
  [{ status: 503 }, '{ status: 503 }'],
  [Object.create(null), '[Object: null prototype] {}'],
  [
    new Error('fetch failed', { cause: new AggregateError([new Error('refused')]) }),
    'Error: fetch failed; caused by AggregateError; caused by Error: refused',
  ],
  // The limit is 300 characters, or 150 for each of two errors. `Error: ` takes 7 of them.
  [new Error('x'.repeat(999), { cause: 'why' }), `Error: ${'x'.repeat(143)}; caused by why`],
])(
  'a dead letter describes what its handler threw, even if onError rejects (case %#)',
  (thrown, error) =>
    withOneNode(async (kv, sim) => {
      const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
      onTestFinished(() => warn.mockRestore());
      const queue = kv.queue('q');
      await queue.add('mail');
      const onError = vi.fn().mockRejectedValue(new Error('the log is full'));
      queue.work(() => Promise.reject(thrown as Error), { retries: 0, onError });
      await sim.sleep(500);
      expect(await all(queue.deadLetters())).toMatchObject([{ error }]);
      // The rejection of `onError` becomes a process warning.
      expect(warn.mock.calls).toEqual([
        [expect.stringContaining('the log is full'), expect.anything()],
      ]);
    }),
);

test('handlers that stop their worker wait for the other jobs, and not for each other', () =>
  withOneNode(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    // Three jobs run at once. The fourth is still waiting when the worker stops, and stays queued.
    for (const name of ['stop', 'stop', 'slow', 'not started']) await queue.add(name);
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

test('if a handler calls stop without awaiting it, stop resolves after the job is deleted', () =>
  withOneNode(async (kv, sim) => {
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

const callNested = async (levels: number, call: () => Promise<void>): Promise<void> =>
  levels === 0 ? await call() : await callNested(levels - 1, call);

test.each<[string, (stop: () => Promise<void>, sim: SimCluster) => Promise<unknown>]>([
  ['returns the promise of stop', (stop) => stop()],
  ['awaits stop 50 calls deep', (stop) => callNested(50, stop)],
  ['races stop against a timer', (stop, sim) => Promise.race([stop(), sim.sleep(3_600_000)])],
  ['awaits stop among other promises', (stop, sim) => Promise.all([sim.sleep(1), stop()])],
  [
    'awaits stop a second after calling it',
    async (stop, sim) => {
      const stopped = stop();
      await sim.sleep(1_000);
      await stopped;
    },
  ],
])('a handler that %s does not deadlock', (_, handle) =>
  withOneNode(async (kv, sim) => {
    await kv.queue('q').add('last');
    const worker: QueueWorker = kv.queue('q').work(() => handle(() => worker.stop(), sim));
    // The job is deleted only if its handler has returned.
    await sim.sleep(2_000);
    expect(await kv.count('queue/')).toBe(0);
  }),
);

test('a worker does not enable async hooks, which would slow down every promise of the process', () =>
  withOneNode(async (kv, sim) => {
    await kv.queue('q').add('job');
    const ids = new Set<number>();
    kv.queue('q').work(async () => {
      for (const _ of upTo(3)) ids.add(await Promise.resolve().then(executionAsyncId));
    });
    await sim.sleep(500);
    // With async hooks, each promise would have an id of its own.
    expect(ids.size).toBe(1);
  }));

test('with retries: 0, no job runs twice, even if the process crashes while it runs', () =>
  withOneNode(async (kv, sim) => {
    for (const n of upTo(3)) await kv.queue('q').add(n);
    const runs: unknown[] = [];
    for (const processNumber of upTo(2)) {
      const client = await startClient(sim, `life${processNumber}`);
      const handler = (n: unknown) => {
        if (runs.push(n) === 3) client.process.kill(/* lostInFlight */ false);
        return sim.sleep(500);
      };
      client.kv.queue('q').work(handler, { concurrency: 3, retries: 0, leaseMs: 1_000 });
      await sim.sleep(AMPLE_MS);
    }
    expect([runs.length, (await kv.queue('q').stats()).dead]).toEqual([3, 3]);
  }));

test('adding the same id again makes no new job until the first has succeeded or is removed, and an empty id is refused', () =>
  withOneNode(async (kv, sim) => {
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
    expect(await all(queue.deadLetters())).toMatchObject([{ id }]);
    expect(await queue.retry(id)).toBe(id);
    await sim.sleep(500);
    // The retry has succeeded and freed the id. Removing a delayed job frees it too.
    await queue.add('removed', { id, delayMs: 60_000 });
    await queue.remove(id);
    await queue.add('again', { id });
    await sim.sleep(500);
    expect(runs).toEqual([`${id} first`, `${id} first`, `${id} again`]);
    expect(await kv.count('queue/')).toBe(0);
    await expect(queue.add('x', { id: '' })).rejects.toThrow('id:');
  }));

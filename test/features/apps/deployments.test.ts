// What becomes of jobs when their workers are stopped or killed, as during a deployment.
//
// At the deadline of `stop`, a worker aborts its handlers' signals, and gives them a grace period
// of 500 ms to end. `sim.until` returns the virtual milliseconds that it waited. `startClient`
// starts a client in a process that can be killed, and its third argument sees each call, which it
// may drop.

import { once } from 'node:events';
import { describe, expect, test } from 'vitest';
import type { Job, Kv } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient, type Client } from './sim-client.js';

/** Runs a test in virtual time, with a simulated node and a client. */
function withOneNode(body: (kv: Kv<string>, sim: SimCluster) => Promise<void>): Promise<void> {
  return withSimCluster(1, {}, async (sim) => body(await sim.connect(), sim));
}

const never = () => new Promise<void>(() => {});

/** Adds jobs to the queue `q`, and kills a worker that holds `count` jobs with leases of 500 ms. */
async function crashWhileRunning(
  sim: SimCluster,
  jobs: readonly string[],
  count = jobs.length,
): Promise<void> {
  const { kv, process } = await startClient(sim, `crashing${jobs.length}`);
  for (const job of jobs) await kv.queue('q').add(job);
  let begun = 0;
  kv.queue('q').work(() => (begun++, never()), { concurrency: count, leaseMs: 500 });
  await sim.until(() => begun === count);
  process.kill(/* lostInFlight */ false);
}

describe('at the deadline of stop', () => {
  // How a handler can react to its aborted signal.
  const ends: [string, (signal: AbortSignal, sim: SimCluster) => Promise<unknown>][] = [
    ['throws', (signal) => once(signal, 'abort').then(() => signal.throwIfAborted())],
    ['returns', (signal) => once(signal, 'abort')],
    [
      'returns after the grace period',
      (signal, sim) => once(signal, 'abort').then(() => sim.sleep(800)),
    ],
    ['never ends', never],
  ];

  test.each(ends)(
    'the jobs of a handler that %s are requeued, and run again without losing an attempt',
    (_, end) =>
      withOneNode(async (kv, sim) => {
        const queue = kv.queue('q');
        for (const n of upTo(8)) await queue.add(n, n % 2 === 0 ? { id: `${n}` } : {});
        const options = { concurrency: 16 };
        const old = await startClient(sim, 'old');
        const signals: AbortSignal[] = [];
        const worker = old.kv
          .queue('q')
          .work((_n, { signal }) => signals.push(signal) && end(signal, sim), options);
        await sim.until(() => signals.length === 8);
        let isStopped = false;
        void worker.stop({ timeoutMs: 2_000 }).then(() => (isStopped = true));
        // The signals fire only at the deadline, and `stop` returns soon after the grace period.
        expect(await sim.until(() => signals.every((one) => one.aborted))).toBeGreaterThan(1_900);
        expect(await sim.until(() => isStopped)).toBeLessThan(1_100);
        old.process.kill(/* lostInFlight */ false);

        const attempts: number[] = [];
        queue.work((_n, { attempt }) => attempts.push(attempt) && never(), options);
        expect(await sim.until(() => attempts.length === 8)).toBeLessThan(500);
        expect(attempts).toEqual(upTo(8).map(() => 1));
      }),
  );

  test.each(ends)(
    'with retries: 0, a job runs again only after a throw: a handler that %s',
    (how, end) =>
      withOneNode(async (kv, sim) => {
        const queue = kv.queue('q');
        await queue.add('charge');
        const options = { retries: 0, leaseMs: 3_000 };
        let runs = 0;
        const old = queue.work((_, { signal }) => ++runs && end(signal, sim), options);
        await sim.until(() => runs === 1);
        await old.stop({ timeoutMs: 0 });
        queue.work(() => ++runs, options);
        await sim.sleep(5_000);
        const errors = (await all(queue.deadLetters())).map(({ error }) => error);
        const why = expect.stringContaining(
          how === 'never ends' ? 'died' : 'was stopped',
        ) as unknown;
        // A job that does not run again becomes a dead letter, whose error says why.
        expect([runs, errors]).toEqual(how === 'throws' ? [2, []] : [1, [why]]);
      }),
  );

  test('a handler that ends after its job was requeued does not affect the next attempt', () =>
    withOneNode(async (kv, sim) => {
      const queue = kv.queue('q');
      await queue.add('long');
      const jobs: Job[] = [];
      const old = queue.work((_, job) => jobs.push(job) && sim.sleep(3_000));
      await sim.until(() => jobs.length === 1);
      await old.stop({ timeoutMs: 0 });
      queue.work((_, job) => jobs.push(job) && never());
      // This waits until the old handler has ended.
      await old.stop();
      expect([jobs.length, await queue.stats()]).toMatchObject([2, { running: 1 }]);
    }));
});

test('a job is not done if its handler returns because the lease was lost', () =>
  withOneNode(async (kv, sim) => {
    let isCut = false;
    const client = await startClient(sim, 'cut', (call, link) => isCut || link.send(call));
    await kv.queue('q').add('rows');
    const attempts: number[] = [];
    const handler = async (_: unknown, { attempt, signal }: Job): Promise<void> => {
      if (attempts.push(attempt) > 1) return;
      isCut = true;
      await once(signal, 'abort');
      isCut = false;
    };
    client.kv.queue('q').work(handler, { leaseMs: 500, onError() {} });
    await sim.until(() => attempts.length === 2);
    expect(attempts).toEqual([1, 2]);
  }));

test('a step of a saga is not done if it returns because its signal has fired', () =>
  withOneNode(async (kv, sim) => {
    const leaving = new AbortController();
    const halfWay = kv.saga('s', [{ name: 'a', run: () => leaving.abort() }], { leaseMs: 500 });
    await expect(halfWay.run('1', 0, { signal: leaving.signal })).rejects.toThrow('stopped');
    expect(await halfWay.status('1')).toMatchObject({ done: [], failures: 0 });
    // Wait for the lease to expire. A second run must then execute the step again.
    await sim.sleep(500);
    const whole = kv.saga('s', [{ name: 'a', run: () => 'whole' }]);
    expect(await whole.run('1', 0)).toEqual({ state: 'done', results: { a: 'whole' } });
  }));

describe('the jobs of a worker that has died', () => {
  test('run side by side', () =>
    withOneNode(async (kv, sim) => {
      await crashWhileRunning(sim, upTo(20).map(String));
      await sim.sleep(600);
      let done = 0;
      kv.queue('q').work(() => sim.sleep(1_000).then(() => done++), { concurrency: 20 });
      expect(await sim.until(() => done === 20)).toBeLessThan(1_200);
    }));

  test.each([1, 200])('take turns after a second crash, beside %i other jobs', (others) =>
    withOneNode(async (kv, sim) => {
      // The three jobs of the dead workers take 2 s each, and new jobs take no time.
      await crashWhileRunning(sim, ['a', 'b', 'c']);
      await crashWhileRunning(sim, [], 3);
      await sim.sleep(600);
      const queue = kv.queue<string>('q');
      await Promise.all(upTo(others).map(() => queue.add('new')));
      let [running, mostRunning, done] = [0, 0, 0];
      const handler = async (data: string): Promise<void> => {
        if (data !== 'new') {
          mostRunning = Math.max(mostRunning, ++running);
          await sim.sleep(2_000);
          running--;
        }
        done++;
      };
      queue.work(handler, { concurrency: 16 });
      expect(await sim.until(() => done === others)).toBeLessThan(900);
      await queue.add('new');
      expect(await sim.until(() => done === others + 1)).toBeLessThan(50);
      await sim.until(() => done === others + 1 + 3);
      expect(mostRunning).toBe(1);
    }),
  );

  test('are shared by the workers of other processes, and each runs once more', () =>
    withOneNode(async (kv, sim) => {
      await crashWhileRunning(sim, ['a', 'b', 'c', 'd']);
      const runs: string[] = [];
      for (const one of [kv, await sim.connect()])
        one
          .queue<string>('q')
          .work((data) => runs.push(data) && sim.sleep(1_000), { concurrency: 4 });
      await sim.sleep(3_500);
      expect([runs.toSorted(), await kv.count('queue/')]).toEqual([['a', 'b', 'c', 'd'], 0]);
    }));
});

test('tryAdd returns whether it has added the job, and the state of the job with that id', () =>
  withOneNode(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    const other = (await sim.connect()).queue<string>('q');
    const id = 'report';
    const racing = await Promise.all([queue, other, queue].map((one) => one.tryAdd('a', { id })));
    expect(racing.filter(({ added }) => added)).toEqual([{ id, added: true, state: 'waiting' }]);
    const runs: string[] = [];
    const fail = (data: string) => sim.sleep(200).then(() => Promise.reject(new Error(data)));
    queue.work((data) => runs.push(data) && fail(data), { retries: 0 });
    await sim.until(() => runs.length === 1);
    expect(await queue.tryAdd('b', { id })).toEqual({ id, added: false, state: 'running' });
    await sim.sleep(300);
    // The job has become a dead letter, which a new job replaces.
    const again = await queue.tryAdd('c', { id, delayMs: 1_000 });
    expect(again).toEqual({ id, added: true, state: 'delayed' });
    await queue.remove(id);
    // The first call adds the job, and the second finds it.
    for (const added of [true, false]) {
      const result = await queue.tryAdd('d', { id, delayMs: 60_000 });
      expect(result).toEqual({ id, added, state: 'delayed' });
    }
  }));

describe.each(['done', 'removed'])('a job with an id that is %s', (how) => {
  test.each([0, 1, 2, 3])('leaves no key if its process dies after %i writes', (writes) =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('mail', { id: 'ada' });
      let left = writes;
      const dying: Client = await startClient(sim, 'dying', (call, link) =>
        call.kind === 'get' || left-- > 0
          ? link.send(call)
          : dying.process.kill(/* lostInFlight */ false),
      );
      if (how === 'done') dying.kv.queue('q').work(() => {}, { leaseMs: 500 });
      else void dying.kv.queue('q').remove('ada');
      await sim.sleep(600);
      kv.queue('q').work(() => {});
      await sim.sleep(600);
      expect(await kv.count('queue/')).toBe(0);
    }),
  );
});

test('if a worker dies between deleting the id and the job, a new job can use the id and keeps it', () =>
  withOneNode(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    await queue.add('first', { id: 'ada' });
    // The writes are the claim, the delete of the id and the delete of the job.
    let writes = 0;
    const dying: Client = await startClient(sim, 'dying', (call, link) =>
      call.kind === 'get' || ++writes <= 2
        ? link.send(call)
        : dying.process.kill(/* lostInFlight */ false),
    );
    dying.kv.queue('q').work(() => {}, { leaseMs: 500 });
    await sim.until(() => writes === 3);
    for (const added of [true, false]) {
      // Between the two calls, a worker finishes the first job, which must not free the id.
      const second = await queue.tryAdd('second', { id: 'ada', delayMs: 60_000 });
      expect(second).toMatchObject({ added, state: 'delayed' });
      queue.work(() => {});
      await sim.sleep(1_000);
    }
    await queue.remove('ada');
    expect(await kv.count('queue/')).toBe(0);
  }));

test('a dead letter whose id entry is missing can still be removed', () =>
  withOneNode(async (kv, sim) => {
    const queue = kv.queue('q');
    await queue.add('mail', { id: 'ada' });
    queue.work(() => Promise.reject(new Error('no route')), { retries: 0 });
    await sim.sleep(200);
    // This key maps the job's id to the job.
    await kv.delete('queue/q/#id/ada');
    for (const { id } of await all(queue.deadLetters())) await queue.remove(id);
    expect(await kv.count('queue/')).toBe(0);
  }));

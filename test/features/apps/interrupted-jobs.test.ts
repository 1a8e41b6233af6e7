// What becomes of a running job if its connection is closed, or if it exceeds its time limit.
// Either aborts the handler's signal, and the handler then has a grace period to return. A job
// without attempts left becomes a dead letter. The tests run in virtual time. `sim.until` waits for
// a condition, and returns the virtual milliseconds that it took.

import { once } from 'node:events';
import { describe, expect, test } from 'vitest';
import type { Job, Kv } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import { startClient } from './sim-client.js';

const ONE_DAY_MS = 86_400_000;
/** How long the SDK waits for an aborted handler. */
const GRACE_MS = 500;
/** Allows for the requests that store what has become of a job. */
const SLACK_MS = 50;

/** Runs a test in virtual time, with a simulated node and a client. */
function withOneNode(body: (kv: Kv<string>, sim: SimCluster) => Promise<void>): Promise<void> {
  return withSimCluster(1, {}, async (sim) => body(await sim.connect(), sim));
}

const neverEnds = () => new Promise<void>(() => {});

/** What a handler does when its signal is aborted. */
const REACTIONS: [string, (signal: AbortSignal, sim: SimCluster) => Promise<unknown>][] = [
  ['throws', (signal) => once(signal, 'abort').then(() => signal.throwIfAborted())],
  ['returns', (signal) => new Promise((resolve) => signal.addEventListener('abort', resolve))],
  [
    'throws after the grace period',
    async (signal, sim) => {
      await once(signal, 'abort').then(() => sim.sleep(GRACE_MS + 300));
      throw new Error('late');
    },
  ],
  ['never ends', neverEnds],
];

/**
 * Starts a new worker on the queue `q`, and returns the attempt numbers of the jobs that it gets
 * within 100 ms. A 1 shows that the job was requeued at once, without using up an attempt.
 */
async function nextAttempts(kv: Kv<string>, sim: SimCluster): Promise<number[]> {
  const attempts: number[] = [];
  kv.queue('q').work((_, { attempt }) => attempts.push(attempt), { concurrency: 8 });
  await sim.sleep(100);
  return attempts;
}

describe('closing the connection of a worker', () => {
  test.each(REACTIONS)('requeues the jobs of a handler that %s', (how, react) =>
    withOneNode(async (kv, sim) => {
      for (const n of upTo(3)) await kv.queue('q').add(n);
      const closing = await sim.connect();
      let running = 0;
      closing.queue('q').work((_, { signal }) => ++running && react(signal, sim), {
        concurrency: 3,
      });
      await sim.until(() => running === 3);
      const startMs = sim.wallMs;
      await closing.close();
      expect(sim.wallMs - startMs).toBeLessThan(
        ['throws', 'returns'].includes(how) ? SLACK_MS : GRACE_MS + SLACK_MS,
      );
      expect(await nextAttempts(kv, sim)).toEqual([1, 1, 1]);
    }),
  );

  test.each(REACTIONS)('with retries: 0, leaves a dead letter if the handler %s', (_, react) =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('charge');
      const closing = await sim.connect();
      let running = 0;
      closing.queue('q').work((_n, { signal }) => ++running && react(signal, sim), {
        retries: 0,
      });
      await sim.until(() => running === 1);
      await closing.close();
      const error = expect.stringContaining('closed') as unknown;
      expect(await all(kv.queue('q').deadLetters())).toMatchObject([{ error }]);
      // No live job is left.
      expect(await kv.count('queue/q/#job/')).toBe(0);
    }),
  );

  test.each([0, 3])('requeues a job whose claim is in flight, with retries: %i', (retries) =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('mail');
      let closed: Promise<void> | undefined;
      // The client's first single-key call is the claim. It closes right after sending that call.
      const client = await startClient(sim, 'closing', (call, link) => {
        link.send(call);
        closed ??= Promise.resolve().then(() => client.kv.close());
      });
      let runs = 0;
      client.kv.queue('q').work(() => runs++, { retries });
      await sim.until(() => closed !== undefined);
      await closed;
      expect([runs, await nextAttempts(kv, sim)]).toEqual([0, [1]]);
    }),
  );

  test('deletes the job of a handler that has just returned', () =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('mail', { id: 'ada' });
      const closing = await sim.connect();
      await new Promise<void>((resolve) => {
        closing.queue('q').work(async () => {
          await sim.sleep(10);
          resolve();
        });
      });
      await closing.close();
      expect(await kv.count('queue/')).toBe(0);
    }));

  test('requeues a job for which stop is waiting, and ends that wait', () =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('mail');
      const closing = await sim.connect();
      let running = 0;
      const worker = closing.queue('q').work(() => ++running && neverEnds());
      await sim.until(() => running === 1);
      await Promise.all([worker.stop(), closing.close()]);
      expect(await nextAttempts(kv, sim)).toEqual([1]);
    }));

  test('does not wait again for a handler that has already outlasted the timeout of stop', () =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('mail');
      const closing = await sim.connect();
      let running = 0;
      const worker = closing.queue('q').work(() => ++running && neverEnds());
      await sim.until(() => running === 1);
      await worker.stop({ timeoutMs: 0 });
      const startMs = sim.wallMs;
      await closing.close();
      expect(sim.wallMs - startMs).toBeLessThan(SLACK_MS);
      expect(await nextAttempts(kv, sim)).toEqual([1]);
    }));

  test('can be awaited in a handler', () =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('mail');
      const closing = await sim.connect();
      let isClosed = false;
      closing.queue('q').work(() => closing.close().then(() => (isClosed = true)));
      expect(await sim.until(() => isClosed)).toBeLessThan(GRACE_MS + 2 * SLACK_MS);
      expect(await nextAttempts(kv, sim)).toEqual([1]);
    }));

  test('gives up after 5 seconds if no node responds', () =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('mail');
      let isCut = false;
      const client = await startClient(sim, 'cut', (call, link) => isCut || link.send(call));
      // Once the job runs, all calls of the client are dropped.
      const worker = client.kv
        .queue('q')
        .work(() => ((isCut = true), neverEnds()), { onError() {} });
      await sim.until(() => isCut);
      const startMs = sim.wallMs;
      await client.kv.close();
      await worker.stop();
      expect(sim.wallMs - startMs).toBeLessThan(5_200);
    }));
});

describe('the time limit of a job', () => {
  test.each(REACTIONS)('fails each attempt of a handler that %s', (_, react) =>
    withOneNode(async (kv, sim) => {
      const queue = kv.queue('q');
      const id = await queue.add('slow');
      const [abortedAfterMs, reported]: [number[], unknown[]] = [[], []];
      const handler = (_data: unknown, { signal }: Job) => {
        const startMs = sim.wallMs;
        signal.addEventListener('abort', () => abortedAfterMs.push(sim.wallMs - startMs));
        return react(signal, sim);
      };
      const onError = (error: unknown, job?: Job) =>
        reported.push([error, job?.id, job?.attempt, job?.signal.reason === error]);
      // The second worker would take the job over if its short lease expired during the grace
      // period.
      for (let workers = 0; workers < 2; workers++)
        queue.work(handler, { timeoutMs: 300, retries: 1, leaseMs: 200, onError });
      // The first attempt has ended by 800 ms (time limit and grace period), and the job now waits
      // out its backoff of 1 s. After 3 s more, the second attempt has ended too.
      await sim.sleep(1_200);
      expect(await queue.stats()).toMatchObject({ delayed: 1 });
      await sim.sleep(3_000);
      expect(abortedAfterMs).toEqual([300, 300]);
      // For each attempt, `onError` gets the same error with which the signal was aborted.
      expect(reported).toMatchObject([1, 2].map((n) => [{ code: 'TIMED_OUT' }, id, n, true]));
      const error = expect.stringContaining('300 ms (timeoutMs)') as unknown;
      expect(await all(queue.deadLetters())).toMatchObject([{ attempts: 2, error }]);
    }),
  );

  test('keeps a handler that never ends from blocking the worker or stop', () =>
    withOneNode(async (kv, sim) => {
      const queue = kv.queue('q');
      for (const n of upTo(3)) await queue.add(n);
      let runs = 0;
      const worker = queue.work(() => ++runs && neverEnds(), { timeoutMs: 100, retries: 0 });
      await sim.until(() => runs === 2);
      await worker.stop();
      expect(await queue.stats()).toMatchObject({ waiting: 1, running: 0, dead: 2 });
    }));

  test('counts a handler against concurrency while it cleans up', () =>
    withOneNode(async (kv, sim) => {
      const queue = kv.queue('q');
      for (const n of upTo(2)) await queue.add(n);
      const events: string[] = [];
      const handler = async (_: unknown, { signal }: Job): Promise<void> => {
        events.push('start');
        await once(signal, 'abort').then(() => sim.sleep(300));
        events.push('end');
      };
      queue.work(handler, { timeoutMs: 100, retries: 0 });
      await sim.until(() => events.length === 4);
      expect(events).toEqual(['start', 'end', 'start', 'end']);
    }));

  test('does not abort a handler that ends in time', () =>
    withOneNode(async (kv, sim) => {
      await kv.queue('q').add('quick');
      const signals: AbortSignal[] = [];
      kv.queue('q').work((_, { signal }) => signals.push(signal) && sim.sleep(90), {
        timeoutMs: 100,
      });
      await sim.sleep(1_000);
      expect([signals.map(({ aborted }) => aborted), await kv.count('queue/')]).toEqual([
        [false],
        0,
      ]);
    }));

  test.each([
    ['before', 50],
    ['after', 150],
  ])(
    "with retries: 0, lets no job run twice if the timeout of stop ends %s the job's time limit",
    (_, timeoutMs) =>
      withOneNode(async (kv, sim) => {
        const queue = kv.queue('q');
        await queue.add('charge');
        let runs = 0;
        const worker = queue.work(() => ++runs && neverEnds(), { timeoutMs: 100, retries: 0 });
        await sim.until(() => runs === 1);
        await worker.stop({ timeoutMs });
        expect(await queue.stats()).toMatchObject({ waiting: 0, running: 0, dead: 1 });
      }),
  );

  test('must be an integer within its bounds', () =>
    withOneNode(async (kv) => {
      for (const timeoutMs of [0, -1, 1.5, NaN, Infinity, ONE_DAY_MS + 1, '5' as never])
        expect(() => kv.queue('q').work(() => {}, { timeoutMs })).toThrow(/timeoutMs.*86400000/);
    }));
});

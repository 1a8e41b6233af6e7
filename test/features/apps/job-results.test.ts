// What a handler can make of its job: a postponement, a final failure, or a retry after a backoff.
// The tests run on a simulated cluster, in virtual time.

import { expect, test, vi } from 'vitest';
import { TransactionCoordinator } from '../../../src/coordinator/transactions/transaction-coordinator.js';
import { DelayedError, KvError, UnrecoverableError, type Job } from '../../../src/index.js';
import { all, HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';
import { withThreeNodes } from '../streams/helpers.js';
import { around } from '../transactions/interference.js';
import { connectTo } from '../watch/sim-watcher.js';
import { startClient } from './sim-client.js';

const fail = () => Promise.reject(new Error('down'));
const QUIET = { onError() {} };

test.each([200, 11_000])('a job that is postponed by %i ms keeps its id and attempts', (delayMs) =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue('q');
    const id = await queue.add('call');
    const [runs, onError] = [[] as string[], vi.fn()];
    const handler = (_: unknown, job: Job): void => {
      if (runs.push(`${job.id} ${job.attempt}`) < 3) throw new DelayedError(delayMs);
    };
    queue.work(handler, { retries: 0, onError });
    await sim.until(() => runs.length === 1);
    await sim.sleep(100);
    expect(await queue.get(id)).toMatchObject({ id, state: 'delayed', attempts: 0 });
    expect(await sim.until(() => runs.length === 3)).toBeGreaterThan(2 * delayMs - 200);
    await queue.waitUntilIdle();
    expect(runs).toEqual(upTo(3).map(() => `${id} 1`));
    expect([onError.mock.calls, await kv.count('queue/')]).toEqual([[], 0]);
  }),
);

test('a DelayedError refuses a delay that is not a number of milliseconds', () => {
  expect(() => new DelayedError(Number('soon'))).toThrow(expect.objectContaining(INVALID) as Error);
});

test('an UnrecoverableError makes a dead letter at once, and is reported', () =>
  withThreeNodes(async (kv) => {
    const queue = kv.queue('q');
    const id = await queue.add('call');
    const onError = vi.fn();
    queue.work(() => Promise.reject(new UnrecoverableError('410 Gone')), { onError });
    await queue.waitUntilIdle();
    const error = 'UnrecoverableError: 410 Gone';
    expect(await queue.get(id)).toMatchObject({ id, state: 'dead', attempts: 1, error });
    expect(onError).toHaveBeenCalledOnce();
  }));

test('jobs that fail together get different backoffs, none shorter than backoffMs', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue('q');
    await queue.addMany(upTo(40).map((data) => ({ data })));
    const startedAtMs = (await kv.put('now', '')).version.wallMs;
    queue.work(fail, { ...QUIET, concurrency: 40, backoffMs: HOUR_MS });
    await sim.sleep(2_000);
    const { jobs } = await queue.list({ state: 'delayed' });
    const hours = jobs.map(({ runAtMs = 0 }) => (runAtMs - startedAtMs) / HOUR_MS);
    expect(jobs).toMatchObject(upTo(40).map(() => ({ attempts: 1, error: 'Error: down' })));
    expect(Math.min(...hours)).toSatisfy((least: number) => least >= 1 && least < 1.05);
    expect(Math.max(...hours)).toSatisfy((most: number) => most > 1.2 && most < 1.251);
  }));

test('a backoff function gets the attempt and the error, and its mistakes are reported', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue('q');
    await queue.add('call');
    const backoffMs = vi.fn().mockReturnValueOnce(7_000.5).mockReturnValueOnce(undefined);
    const [handler, onError] = [vi.fn(fail), vi.fn()];
    queue.work(handler, { retries: 2, backoffMs, onError });
    const untilRun = (count: number) => sim.until(() => handler.mock.calls.length === count);
    await untilRun(1);
    expect(await untilRun(2)).toBeCloseTo(7_000, -2.5);
    // The default backoff after a second attempt applies.
    expect(await untilRun(3)).toSatisfy((ms: number) => ms >= 2_000 && ms < 2_700);
    expect(backoffMs.mock.calls).toEqual([1, 2].map((attempt) => [attempt, new Error('down')]));
    expect(String(onError.mock.calls[2])).toContain('the result of backoffMs');
  }));

test('a job keeps its generated id through retries, a dead letter and retry', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue('q');
    const id = await queue.add('mail');
    const ids: string[] = [];
    const handler = (_: unknown, job: Job) => ids.push(job.id) <= 4 && fail();
    queue.work(handler, { ...QUIET, retries: 1, backoffMs: 11_000 });
    for (const _ of upTo(2)) {
      await sim.sleep(15_000);
      expect(await all(queue.deadLetters())).toMatchObject([{ id }]);
      expect(await queue.retry(id)).toBe(id);
    }
    await queue.waitUntilIdle();
    expect([ids, await kv.count('queue/')]).toEqual([upTo(5).map(() => id), 0]);
  }));

test('a cluster that has no transactions yet gets long retries and dead letters all the same', () =>
  withThreeNodes(async (kv, sim) => {
    const refuse = vi.fn(() => new KvError('NOT_SUPPORTED', 'not finalized'));
    around(TransactionCoordinator, 'begin', refuse);
    const queue = kv.queue('q');
    const id = await queue.add('mail');
    const handler = vi.fn(fail);
    queue.work(handler, { ...QUIET, retries: 1, backoffMs: 11_000 });
    expect(await sim.until(() => handler.mock.calls.length === 2)).toBeGreaterThan(11_000);
    await queue.waitUntilIdle();
    expect(await all(queue.deadLetters())).toMatchObject([{ id, data: 'mail', attempts: 2 }]);
    expect([refuse.mock.calls.length, await kv.count('queue/')]).toEqual([2, 1]);
  }));

test("adding under a dead letter's id runs the job with the new data", () =>
  withThreeNodes(async (kv) => {
    const queue = kv.queue<string>('q');
    const ids = upTo(16).map(String);
    const done: string[] = [];
    queue.work((data) => (data === 'old' ? fail() : done.push(data)), { ...QUIET, retries: 0 });
    await queue.addMany(ids.map((id) => ({ data: 'old', id })));
    await queue.waitUntilIdle();
    // Each job still counts as two of a transaction's 32 keys.
    await kv.transaction((tx) => ids.forEach((id) => tx.add(queue, id, { id })));
    await queue.waitUntilIdle();
    expect([done.toSorted(), await kv.count('queue/')]).toEqual([ids.toSorted(), 0]);
  }));

test('a dead letter that outlasts its replacement is listed and removed by its key', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    queue.work((data) => data === 'old' && fail(), { ...QUIET, retries: 0 });
    await queue.add('old', { id: 'mail' });
    await queue.waitUntilIdle();
    const producer = await startClient(sim, 'producer', (call, link) => {
      if (call.kind === 'get' || !Buffer.from(call.key).includes('#dead/')) link.send(call);
    });
    await producer.kv.queue<string>('q').add('new', { id: 'mail' });
    await queue.waitUntilIdle();
    const letters = await all(queue.deadLetters());
    expect(letters).toMatchObject([{ id: expect.stringMatching(/.#mail$/), data: 'old' }]);
    for (const { id } of letters) await queue.remove(id);
    expect(await kv.count('queue/')).toBe(0);
  }));

test("a follow-up job needs an id other than its parent's generated one", () =>
  withThreeNodes(async (kv) => {
    const queue = kv.queue<string>('q');
    const runs: string[] = [];
    await queue.add('parent');
    queue.work(async (data, job) => {
      if (runs.push(data) > 1) return;
      await queue.add('same id', { id: job.id });
      await queue.add('own id', { id: `${job.id}/next` });
    });
    await queue.waitUntilIdle();
    expect(runs).toEqual(['parent', 'own id']);
  }));

test('a new worker reads none of the jobs that wait for a retry', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    await queue.addMany(upTo(300).map(() => ({ data: 'failing' })));
    const old = queue.work(fail, { ...QUIET, concurrency: 64, backoffMs: HOUR_MS });
    await queue.waitUntilIdle();
    await old.stop();
    await queue.add('fresh');
    let scannedJobs = 0;
    const counted = await connectTo(sim.world, 'counted', async (link, request, signal) => {
      const page = await link.fetchPage(request, signal);
      if (request.kind === 'scan' && page.kind === 'page') scannedJobs += page.entries.length;
      return page;
    });
    const handler = vi.fn();
    counted.queue('q').work(handler);
    await sim.until(() => handler.mock.calls.length > 0);
    // The fresh job's key, and then its value.
    expect(scannedJobs).toBe(2);
  }));

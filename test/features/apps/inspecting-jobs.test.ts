// Getting, listing and canceling jobs, and waiting for an idle queue. The tests run on a simulated
// cluster, in virtual time.

import { once } from 'node:events';
import { expect, test } from 'vitest';
import type { JobInfo, JobState, Queue } from '../../../src/index.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';
import { withThreeNodes } from '../streams/helpers.js';
import { connectTo } from '../watch/sim-watcher.js';

const STATES: readonly JobState[] = ['dead', 'running', 'waiting', 'delayed'];

/** Gives the queue three jobs in each state. A job's data is its state. */
async function fill(queue: Queue<JobState>, sim: SimCluster): Promise<AbortSignal[]> {
  const signals: AbortSignal[] = [];
  const options = { concurrency: 3, retries: 0, leaseMs: 3_000, name: 'web-1', onError() {} };
  for (const state of STATES) {
    const delayMs = state === 'delayed' ? HOUR_MS : 0;
    await queue.addMany([{ id: state }, {}, {}].map((job) => ({ ...job, data: state, delayMs })));
    if (state === 'dead')
      queue.work((data, { signal }) => {
        if (data === 'dead') throw new Error('down');
        signals.push(signal);
        return once(signal, 'abort');
      }, options);
    await sim.sleep(500);
  }
  return signals;
}

async function listPages(queue: Queue<JobState>, state?: JobState): Promise<JobInfo<JobState>[][]> {
  const pages = [await queue.list({ state, limit: 2 })];
  for (let after; (after = pages.at(-1)?.next);)
    pages.push(await queue.list({ state, limit: 2, after }));
  return pages.map(({ jobs }) => jobs);
}

test('list returns each job once, by state and in pages, as get describes it', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue<JobState>('q');
    await fill(queue, sim);
    for (const state of STATES) {
      const job = { state, data: state };
      expect(await listPages(queue, state)).toMatchObject([[job, job], [job]]);
    }
    const jobs = (await listPages(queue)).flat();
    expect(new Set(jobs.map(({ id }) => id)).size).toBe(12);
    expect(await Promise.all(jobs.map(({ id }) => queue.get(id)))).toEqual(jobs);
    const time = expect.any(Number) as unknown;
    expect(await Promise.all([...STATES, 'none'].map((id) => queue.get(id)))).toMatchObject([
      { attempts: 1, error: 'Error: down', failedAtMs: time },
      { attempts: 1, worker: 'web-1', startedAtMs: time },
      { attempts: 0, runAtMs: time },
      { attempts: 0, runAtMs: time },
      undefined,
    ]);
  }));

test('the start of a running job stays the same while its lease is renewed', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue<JobState>('q');
    await fill(queue, sim);
    const before = await queue.get('running');
    await sim.sleep(10_000);
    expect(await queue.get('running')).toEqual(before);
  }));

test('a page of large jobs ends early', () =>
  withThreeNodes(async (kv) => {
    const queue = kv.queue('q');
    await queue.addMany(upTo(7).map(() => ({ data: 'x'.repeat(900_000) })));
    const first = await queue.list();
    const second = await queue.list({ after: first.next });
    expect([first.jobs.length, second.jobs.length, second.next]).toEqual([5, 2, undefined]);
  }));

test.each([{ state: 'active' }, { limit: 0 }, { after: '?' }])('list refuses %j', (options) =>
  withThreeNodes(async (kv) => {
    await expect(kv.queue('q').list(options as never)).rejects.toMatchObject(INVALID);
  }),
);

test('a list that has to read the whole queue can be canceled on the way', () =>
  withThreeNodes(async (kv, sim) => {
    await kv.queue('q').addMany(upTo(1_500).map((data) => ({ data })));
    const stop = new AbortController();
    let pageCount = 0;
    const reader = await connectTo(sim.world, 'reader', (link, request, signal) => {
      if (request.kind === 'scan' && ++pageCount === 2) stop.abort();
      return link.fetchPage(request, signal);
    });
    const listing = reader.queue('q').list({ state: 'running', signal: stop.signal });
    await expect(listing).rejects.toMatchObject({ code: 'CANCELLED' });
    expect(pageCount).toBe(2);
  }));

test('remove cancels a job in any state, and aborts a running one', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue<JobState>('q');
    const signals = await fill(queue, sim);
    await Promise.all((await queue.list()).jobs.map(({ id }) => queue.remove(id)));
    expect(await sim.until(() => signals.every(({ aborted }) => aborted))).toBeLessThan(1_100);
    await sim.sleep(5_000);
    expect([signals.length, await kv.count('queue/')]).toEqual([3, 0]);
  }));

test('waitUntilIdle waits for the jobs that jobs add, and not for delayed ones', () =>
  withThreeNodes(async (kv, sim) => {
    const other = (await sim.connect()).queue<number>('q');
    let last = 0;
    other.work((n) => (last = n) < 50 && other.add(n + 1));
    await other.addMany([{ data: 1 }, { data: 0, delayMs: HOUR_MS }]);
    await kv.queue('q').waitUntilIdle();
    expect(last).toBe(50);
  }));

test('waitUntilIdle names the job that keeps the queue busy, and can be canceled', () =>
  withThreeNodes(async (kv) => {
    const queue = kv.queue('q');
    await queue.add(1, { id: 'mail' });
    await expect(queue.waitUntilIdle({ timeoutMs: 500 })).rejects.toThrow(
      '"mail" is still waiting',
    );
    const signal = AbortSignal.abort();
    await expect(queue.waitUntilIdle({ signal })).rejects.toMatchObject({ code: 'CANCELLED' });
  }));

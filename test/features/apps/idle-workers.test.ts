// A queue worker learns of jobs from a watch. While that watch is healthy, the worker needs no
// periodic scans of the queue. Otherwise it scans about once a second. It also scans during the
// last second before a job is due. These tests count its scans on a simulated cluster, and check
// that its jobs still start on time. `sim.until` waits for a condition, and returns the virtual
// milliseconds that it took. `worker.started` lists the data of the jobs that have started.

import { describe, expect, test } from 'vitest';
import { viewOf } from '../../../src/client/keys/view.js';
import { getWatchRegistry } from '../../../src/client/keys/watch/watch-registry.js';
import type { Kv, WorkOptions } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { connectTo } from '../watch/sim-watcher.js';
import { startClient } from './sim-client.js';

/** Enough for a new worker to confirm its watch and make its last scan. */
const STARTUP_MS = 5_000;
/** Limits of the SDK. */
const MAX_WATCHES_PER_CONNECTION = 8_192;
const MAX_CONCURRENT_SCANS = 32;
const neverEnds = () => new Promise<void>(() => {});

/** A connection whose scans are counted, and whose watches get `watchFailure` while it is set. */
async function connectAndCountScans(sim: SimCluster) {
  const link = {
    scans: 0,
    scansInFlight: 0,
    maxScansInFlight: 0,
    watchFailure: undefined as 'UNAVAILABLE' | 'STALE' | undefined,
  };
  const kv = await connectTo(sim.world, 'observed', async (to, request, signal) => {
    if (request.kind !== 'scan') {
      const page = await to.fetchPage(request, signal);
      const code = link.watchFailure;
      return code ? { kind: 'failure', code, outcome: 'none', message: '' } : page;
    }
    link.scans++;
    link.maxScansInFlight = Math.max(link.maxScansInFlight, ++link.scansInFlight);
    return to.fetchPage(request, signal).finally(() => link.scansInFlight--);
  });
  const started: unknown[] = [];
  const errors: unknown[] = [];
  const onError = (error: unknown) => errors.push(error);
  return {
    kv,
    link,
    started,
    errors,
    /** Starts a worker on the queue `q`, and waits until it has made its initial scans. */
    async work(handler: () => unknown = () => {}, options: WorkOptions = {}): Promise<void> {
      kv.queue('q').work((data) => started.push(data) && handler(), { onError, ...options });
      await sim.sleep(STARTUP_MS);
    },
    async scansDuring(durationMs: number): Promise<number> {
      const before = link.scans;
      await sim.sleep(durationMs);
      return link.scans - before;
    },
  };
}

type ObservedWorker = Awaited<ReturnType<typeof connectAndCountScans>>;

function withObservedWorker(
  body: (worker: ObservedWorker, kv: Kv<string>, sim: SimCluster) => Promise<void>,
  nodes = 1,
): Promise<void> {
  return withSimCluster(nodes, {}, async (sim) =>
    body(await connectAndCountScans(sim), await sim.connect(), sim),
  );
}

describe('an idle worker does not scan', () => {
  test('while the queue is empty, and starts a new job at once', () =>
    withObservedWorker(async (worker, kv, sim) => {
      await worker.work();
      expect(await worker.scansDuring(12_000)).toBe(0);
      await kv.queue('q').add('new');
      expect(await sim.until(() => worker.started.length === 1)).toBeLessThan(20);
      expect([await worker.scansDuring(3_000), worker.errors]).toEqual([0, []]);
    }, /* nodes */ 3));

  test('while older jobs are delayed, and starts each of them on time', () =>
    withObservedWorker(async (worker, kv, sim) => {
      const queue = kv.queue('q');
      await Promise.all(upTo(100).map(() => queue.add('later', { delayMs: 3_600_000 })));
      // This job would be due in 18 s, but is removed, and must not start.
      await queue.remove(await queue.add('removed', { delayMs: 18_000 }));
      // Three jobs, whose data is their due time. The second is due within a second of the first.
      const dueAtMs = [20_000, 20_999, 30_000].map((delayMs) => sim.wallMs + delayMs);
      for (const atMs of dueAtMs) await queue.add(atMs, { delayMs: atMs - sim.wallMs });
      const lateMs: number[] = [];
      await worker.work(() => lateMs.push(sim.wallMs - (worker.started.at(-1) as number)));
      // 5 s have passed. No job is near its due time up to 17 s, and all three have run by 31 s.
      expect(await worker.scansDuring(12_000)).toBe(0);
      await sim.sleep(14_000);
      expect([worker.started, lateMs.filter((ms) => ms < 0 || ms > 50)]).toEqual([dueAtMs, []]);
      expect(await worker.scansDuring(10_000)).toBe(0);
    }));

  test('while a new job is delayed or waits for its retry, and starts it on time', () =>
    withObservedWorker(async (worker, kv, sim) => {
      await worker.work(() => Promise.reject(new Error('later')), { backoffMs: () => 15_000 });
      await kv.queue('q').add('delayed', { delayMs: 10_000 });
      // The job is due in 10 s, so count scans until 1.1 s before then. It may start 50 ms late.
      expect(await worker.scansDuring(8_900)).toBe(0);
      expect(await sim.until(() => worker.started.length === 1)).toBeLessThan(1_150);
      // The job has failed, and is due again in 15 s. Let the scans end, and count likewise.
      await sim.sleep(3_000);
      expect(await worker.scansDuring(10_900)).toBe(0);
      expect(await sim.until(() => worker.started.length === 2)).toBeLessThan(1_150);
    }));

  test.each(['before', 'after'])(
    'while another worker renews a job claimed %s this worker started, and takes it when the lease expires',
    (when) =>
      withObservedWorker(async (worker, kv, sim) => {
        const other = await startClient(sim, 'other');
        // Writes the job's record as another worker would: claimed, with a lease that ends in 8 s.
        // Writing it again is a renewal.
        const claim = async (): Promise<void> => {
          const dueAtMs = sim.wallMs + 8_000;
          const job = JSON.stringify({ data: 'held', dueAtMs, attempts: 1, claim: '1-a' });
          await other.kv.put('queue/q/#job/0000000000000001', job);
        };
        if (when === 'before') await claim();
        await worker.work();
        const before = worker.link.scans;
        for (const _ of upTo(6)) await claim().then(() => sim.sleep(2_000));
        expect(worker.link.scans - before).toBe(0);
        // The last renewal was 2 s ago, so the lease ends in 6 s.
        expect(await sim.until(() => worker.started.length === 1)).toBeLessThan(6_050);
        // The finished job is deleted.
        await sim.sleep(100);
        expect(await kv.count('queue/')).toBe(0);
      }),
  );

  test('while it runs a long job and has capacity for another', () =>
    withObservedWorker(async (worker, kv) => {
      await kv.queue('q').add('long');
      await worker.work(neverEnds, { concurrency: 2, leaseMs: 3_000 });
      expect([await worker.scansDuring(10_000), worker.started]).toEqual([0, ['long']]);
    }));
});

test.each(['UNAVAILABLE', 'STALE'] as const)(
  'a worker scans while its watch fails with %s, and stops scanning afterward',
  (code) =>
    withObservedWorker(async (worker, kv, sim) => {
      await worker.work();
      worker.link.watchFailure = code;
      await kv.queue('q').add('unseen');
      await kv.queue('q').add('delayed', { delayMs: 25_000 });
      // At the latest, the worker stops trusting a watch that has been silent for 5 s.
      expect(await sim.until(() => worker.started.length === 1)).toBeLessThan(5_100);
      worker.link.watchFailure = undefined;
      // Let the watch recover. The delayed job is due only after the count has ended.
      await sim.sleep(8_000);
      expect(await worker.scansDuring(10_000)).toBe(0);
      await sim.until(() => worker.started.length === 2);
    }),
);

test('a worker scans while its connection has no watch to spare, and stops once it has one', () =>
  withObservedWorker(async (worker, kv, sim) => {
    const watches = getWatchRegistry(viewOf(worker.kv).connection);
    // Placeholders use up all the watches that a connection may have.
    const others = upTo(MAX_WATCHES_PER_CONNECTION).map(() => ({}));
    for (const other of others) watches.add(other);
    await worker.work();
    await kv.queue('q').add('new');
    // The next periodic scan finds the job.
    expect(await sim.until(() => worker.started.length === 1)).toBeLessThan(1_100);
    for (const other of others) watches.delete(other);
    await sim.sleep(STARTUP_MS);
    expect(await worker.scansDuring(5_000)).toBe(0);
  }));

test('workers that start together take turns at scanning, and then set almost no timers', () =>
  withObservedWorker(async (worker, _, sim) => {
    const { timers } = viewOf(worker.kv).connection;
    for (const n of upTo(50)) worker.kv.queue(`${n}`).work(() => {});
    await sim.sleep(STARTUP_MS);
    expect(worker.link.maxScansInFlight).toBeLessThanOrEqual(MAX_CONCURRENT_SCANS);
    let count = 0;
    const after = timers.after.bind(timers);
    timers.after = (...given) => (count++, after(...given));
    expect(await worker.scansDuring(10_000)).toBe(0);
    // 50 workers in 10 s: less than one timer per worker and second.
    expect(count).toBeLessThan(500);
  }));

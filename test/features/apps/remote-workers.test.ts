// Tests the functions with which the HTTP gateway claims and finishes jobs for its clients. They
// run against a simulated cluster, in virtual time. `sim.until` waits for a condition, and returns
// the virtual milliseconds that it took.
//
// `claim` waits up to `waitMs` for a job, and resolves to undefined if there is none. A claimed job
// comes with a `receipt`, which identifies the claim. `RemoteJob.finish()` completes the job, and
// `finish({ error })` fails the attempt. Both resolve to the job's new state, or to undefined if the
// claim is no longer held. With `REMOTE_WORKER`, the caller reserves no memory for the data.

import { expect, test, vi } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { getWatchRegistry } from '../../../src/client/keys/watch/watch-registry.js';
import { claimJob, type ClaimOptions } from '../../../src/client/patterns/queues/job-dispatcher.js';
import { getQueueAdmin } from '../../../src/client/patterns/queues/queue.js';
import { RemoteJob, type ReceivedJob } from '../../../src/client/patterns/queues/remote-job.js';
import type { Kv } from '../../../src/index.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';
import { connectTo } from '../watch/sim-watcher.js';
import { startClient, cutLink, REMOTE_WORKER } from './sim-client.js';

const between = (minMs: number, maxMs: number) =>
  expect.toSatisfy((ms: number) => ms >= minMs - 100 && ms <= maxMs + 100) as unknown;
const keysOf = (kv: Kv<string>, queue = 'q') => getQueueAdmin(kv.queue(queue)).keys;
const claim = (kv: Kv<string>, options: Partial<ClaimOptions> = {}, queue = 'q') =>
  claimJob(keysOf(kv, queue), {
    ...REMOTE_WORKER,
    leaseMs: 30_000,
    waitMs: 60_000,
    retries: 3,
    backoffMs: 1_000,
    signal: new AbortController().signal,
    ...options,
  });

test('waiting claims do not scan, and get new jobs at once in the order of their arrival', () =>
  withSimCluster(3, {}, async (sim) => {
    let scans = 0;
    const kv = await connectTo(sim.world, 'gateway', (link, request, signal) => {
      if (request.kind === 'scan') scans++;
      return link.fetchPage(request, signal);
    });
    const served: number[] = [];
    const first = claim(kv, { waitMs: 8_000 });
    for (const n of upTo(100)) void claim(kv).then((job) => job && served.push(n));
    // Skip the initial scans. The first claim then times out, which must not cause scans either.
    await sim.sleep(5_000);
    scans = 0;
    expect(await first).toBeUndefined();
    await sim.sleep(10_000);
    expect(scans).toBe(0);
    const queue = (await sim.connect()).queue('q');
    for (const n of upTo(3)) {
      await queue.add(n);
      expect(await sim.until(() => served.length > n)).toBeLessThan(50);
    }
    expect(served).toEqual([0, 1, 2]);
  }));

test('a claim that is canceled in flight requeues its job without using up an attempt', () =>
  withSimCluster(3, {}, async (sim) => {
    const hangUp = new AbortController();
    const { kv } = await startClient(sim, 'gateway', (call, link) => {
      // The put is the claim's compare-and-set.
      if (call.kind === 'put') hangUp.abort();
      link.send(call);
    });
    const other = await sim.connect();
    await other.queue('q').add(1);
    expect(await claim(kv, { signal: hangUp.signal })).toBeUndefined();
    expect(await claim(other, { waitMs: 0 })).toMatchObject({ receipt: { attempt: 1 } });
  }));

test('a failed job returns after a backoff that doubles, and an abandoned one after its lease', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    await kv.queue('q').add(1);
    const waitedMs: number[] = [];
    for (const attempt of upTo(4)) {
      const claiming = claim(kv, { leaseMs: 7_000, backoffMs: 2_000 });
      let isClaimed = false;
      void claiming.then(() => (isClaimed = true));
      waitedMs.push(await sim.until(() => isClaimed));
      const job = await claiming;
      if (job && attempt < 2) await new RemoteJob(keysOf(kv), job.receipt).finish({ error: '' });
    }
    // Attempts 1 and 2 fail (backoffs of 2 s and 4 s). Attempt 3 is abandoned (lease of 7 s).
    // Jitter adds up to a quarter to a backoff.
    expect(waitedMs).toEqual([
      between(0, 0),
      between(2_000, 2_500),
      between(4_000, 5_000),
      between(7_000, 7_000),
    ]);
  }));

test('a waiting claim reports an outage, and a new claim works once the outage is over', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const waiting = claim(kv);
    // Let the claim start to wait, and then cut the client off from all nodes.
    await sim.sleep(5_000);
    const heal = cutLink(sim);
    await expect(waiting).rejects.toMatchObject({ outcome: 'none', retryable: true });
    heal();
    await kv.queue('q').add(1);
    expect(await claim(kv)).toMatchObject({ data: 1 });
  }));

test('at most 64 queues without waiting claims stay watched, and only for 10 seconds', () =>
  withSimCluster(1, {}, async (sim) => {
    const kv = await sim.connect();
    const registry = getWatchRegistry(connectionOf(kv));
    const [added, deleted] = [vi.spyOn(registry, 'add'), vi.spyOn(registry, 'delete')];
    const countWatches = () => added.mock.calls.length - new Set(deleted.mock.calls.flat()).size;
    for (const n of upTo(200)) await claim(kv, { waitMs: 0 }, `q${n}`);
    expect(countWatches()).toBe(64);
    await sim.sleep(11_000);
    expect(countWatches()).toBe(0);
  }));

test('if a job is completed and failed concurrently, only one of the two takes effect', () =>
  withSimCluster(3, {}, async (sim) => {
    const [kv, other] = [await sim.connect(), await sim.connect()];
    // Vary the head start of the failure, to get different interleavings.
    for (const delayMs of upTo(12)) {
      await kv.queue('q').add(1);
      const { receipt } = (await claim(kv, { retries: 0 })) as ReceivedJob;
      const states = await Promise.all([
        new RemoteJob(keysOf(kv), receipt).finish({ error: 'failed' }),
        sim.sleep(delayMs).then(() => new RemoteJob(keysOf(other), receipt).finish()),
      ]);
      expect(states.filter(Boolean)).toHaveLength(1);
      // Empty the queue. A failure has left one key, its dead letter, and a completion none.
      expect(await kv.deletePrefix('queue/')).toBe(states.includes('dead') ? 1 : 0);
    }
  }));

test('a claim gives up after one request timeout if it keeps finding jobs without attempts left', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = (await sim.connect()).with({ timeoutMs: 300 });
    // A job whose lease has expired in its fourth and last attempt. A claim that finds it must make
    // it a dead letter, and has time for only some of the 300.
    const expired = JSON.stringify({ data: 1, dueAtMs: 0, attempts: 4, claim: 'gone' });
    await kv.putMany(upTo(300).map((n) => [`queue/q/#job/0000000000000001-${n}`, expired]));
    expect(await claim(kv, { waitMs: 0 })).toBeUndefined();
    expect((await kv.queue('q').stats()).dead).toSatisfy((dead: number) => dead > 0 && dead < 300);
  }));

test('jobs that were caught in two crashes are handed out one at a time', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    await kv.queue('q').addMany(upTo(3).map((data) => ({ data })));
    // Twice, all three jobs are claimed together, and their leases expire.
    for (const _ of upTo(2)) await Promise.all(upTo(3).map(() => claim(kv, { leaseMs: 500 })));
    const claimed: ReceivedJob[] = [];
    for (const _ of upTo(3)) void claim(kv).then((job) => job && claimed.push(job));
    for (const index of upTo(3)) {
      await sim.sleep(2_000);
      expect(claimed).toHaveLength(index + 1);
      await new RemoteJob(keysOf(kv), (claimed[index] as ReceivedJob).receipt).finish();
    }
  }));

test('jobs that were caught in two crashes go to different workers at once', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    await kv.queue('q').addMany(upTo(3).map((data) => ({ data })));
    for (const _ of upTo(2)) await Promise.all(upTo(3).map(() => claim(kv, { leaseMs: 500 })));
    const jobs = await Promise.all(
      upTo(3).map((n) => claim(kv, { worker: `${n}`, waitMs: 2_000 })),
    );
    expect(jobs.filter(Boolean)).toHaveLength(3);
  }));

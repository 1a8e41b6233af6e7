// Tests how workers select jobs, and how much they compete. The workers are real, but the store is
// a small fake in virtual time, so that the tests can count requests and bound delays.
//
// A worker finds jobs by scans and by a watch, and claims each with a compare-and-set. A claim is
// *lost* if another worker was faster. To lose few claims, workers assign new jobs to each other by
// hash, and split a backlog into ranges of jobs. `time.until(condition, limitMs)` throws if the
// condition does not hold within that limit, so it is an assertion too.

import { EventEmitter, on } from 'node:events';
import { expect, test } from 'vitest';
import { SleepClock } from '../../../src/client/connection/clocks/sleep-clock.js';
import { Connection } from '../../../src/client/connection/connection.js';
import { MAX_CACHED_JOBS } from '../../../src/client/patterns/queues/job-cache.js';
import type { JobRecord, QueueKeys } from '../../../src/client/patterns/queues/job-record.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { startWorker } from '../../../src/client/patterns/queues/worker.js';
import { ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { sleep } from '../../../src/io/ports/timers.js';
import { jsonCodec, type ScanOptions } from '../../../src/index.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { upTo } from '../../support/shared-store.js';

type StoredJob = JobRecord<number>;
const ROUND_TRIP_MS = 10;
/** Long enough for pending changes to be emitted, and for a new worker to start its watch. */
const SETTLE_MS = 100;

/**
 * Fakes the parts of the SDK that a worker uses, and returns them as `keys`. `stored` has the jobs
 * that are not finished, and `changes` feeds the workers' watches. `scanMs` is the duration of a
 * scan for keys without values.
 */
function createFakeQueue({ scanMs = 5 * ROUND_TRIP_MS } = {}) {
  const time = createVirtualTime();
  const pause = (ms: number) => sleep(time.timers, ms);
  const stored = new Map<string, { key: Buffer; value: StoredJob; version: Version }>();
  const changes = new EventEmitter();
  const counts = { lostClaims: 0, valuesRead: 0, changesWatched: 0 };
  let serial = 0;
  let seed = 1;
  // The wall clock is virtual time plus this arbitrary offset.
  const wallClock = { offsetMs: 1e12 };
  const write = (keyText: string, value?: StoredJob): void => {
    const key = Buffer.from(keyText);
    if (value === undefined) stored.delete(keyText);
    else stored.set(keyText, { key, value, version: { ...ZERO_VERSION, wallMs: ++serial } });
    const change = { token: '', type: value ? 'put' : 'delete', key, ...stored.get(keyText) };
    time.timers.after(2 * ROUND_TRIP_MS, () => void changes.emit('change', change));
  };
  const jobs = {
    async cas(key: Buffer, options: { expect: { version: Version } }, next: StoredJob) {
      await pause(ROUND_TRIP_MS);
      const swapped = stored.get(String(key))?.version === options.expect.version;
      if (swapped) write(String(key), next);
      else counts.lostClaims += 1;
      const found = stored.get(String(key));
      return { swapped, found, version: found?.version };
    },
    /** A claim writes its record as bytes. */
    withCodec: () => ({
      async cas(key: Buffer, options: { expect: { version: Version } }, bytes: Uint8Array) {
        const result = await jobs.cas(key, options, jsonCodec.decode(bytes) as StoredJob);
        const found = result.found && { value: jsonCodec.encode(result.found.value) };
        return { ...result, found };
      },
    }),
    delete: (key: Buffer) => pause(ROUND_TRIP_MS).then(() => write(String(key))),
    async *scan({ gte = '', lt = '~', keysOnly, limit }: ScanOptions) {
      const [from, to] = [gte, lt].map((bound) => Buffer.from(bound)) as [Buffer, Buffer];
      const page = [...stored.values()]
        .filter(({ key }) => from.compare(key) <= 0 && to.compare(key) > 0)
        .slice(0, limit);
      if (keysOnly !== true) counts.valuesRead += page.length;
      // A worker first scans for keys, which on a real store is slow because it passes over the
      // tombstones of finished jobs. It then reads the values of a known range, which is quick.
      await pause(keysOnly === true ? scanMs : ROUND_TRIP_MS);
      yield* page;
    },
    async *watch({ signal }: { signal: AbortSignal }) {
      const events = on(changes, 'change', { signal });
      // The first resolved timestamp tells the worker that its watch has started.
      yield { type: 'resolved', atMs: connection.wallMs() };
      for await (const event of events) {
        counts.changesWatched += 1;
        yield* event as unknown[];
      }
    },
  };
  const connection = {
    timers: time.timers,
    sleepClock: new SleepClock(time.clock, time.timers),
    closingSignal: new AbortController().signal,
    pause: (ms: number, ...signals: (AbortSignal | undefined)[]) =>
      Connection.prototype.pause.call({ timers: time.timers } as Connection, ms, ...signals),
    checkOpen() {},
    call: (steps: () => Promise<unknown>) => steps(),
    nowMs: () => time.clock.monotonicMs(),
    wallMs: () => wallClock.offsetMs + time.clock.monotonicMs(),
    stamp: () => ({ wallMs: wallClock.offsetMs + time.clock.monotonicMs() }),
    randomId: () => `${++serial}`,
    // A repeatable generator (Park and Miller).
    randomHash: () => (seed = (seed * 48_271) % 0x7fff_ffff),
  };
  // Adds jobs that are due now, with the data 0, 1, 2 and so on.
  const addJobs = (count: number): void => {
    for (let data = 0; data < count; data++) {
      write(formatSortable(serial), { data, dueAtMs: 0, attempts: 0 });
    }
  };
  // No job has an id of its own.
  const ids = { get: async () => undefined };
  const keys = { id: 'q', jobs, ids, leased: { jobs }, connection } as unknown as QueueKeys<number>;
  return { time, pause, stored, changes, counts, addJobs, write, wallClock, keys };
}

test.each([
  { concurrency: 1, maxLostClaims: 120 },
  { concurrency: 16, maxLostClaims: 200 },
])(
  '8 workers with concurrency $concurrency lose fewer than $maxLostClaims claims in 1,000 jobs',
  async ({ concurrency, maxLostClaims }) => {
    const { time, stored, counts, addJobs, keys } = createFakeQueue();
    addJobs(1_000);
    await time.advance(SETTLE_MS);
    for (let i = 0; i < 8; i++) startWorker(keys, () => {}, { concurrency });
    await time.advance(6_000);
    expect(stored.size).toBe(0);
    expect(counts.lostClaims).toBeLessThan(maxLostClaims);
  },
);

test.each([1, 16])(
  '8 workers with concurrency %i process a backlog roughly in order, and mostly without a watch',
  async (concurrency) => {
    const { time, stored, counts, addJobs, keys } = createFakeQueue({ scanMs: ROUND_TRIP_MS });
    addJobs(4_000);
    await time.advance(SETTLE_MS);
    const started: number[] = [];
    for (let i = 0; i < 8; i++) startWorker(keys, (n) => started.push(n), { concurrency });
    await time.until(() => stored.size === 0, 10_000);
    expect(started).toHaveLength(4_000);
    // No job starts early by more than the size of a worker's cache.
    expect(Math.max(...started.map((n, startIndex) => n - startIndex))).toBeLessThan(
      MAX_CACHED_JOBS,
    );
    // Costs per job. The limits are budgets that guard against regressions.
    expect(counts.lostClaims / 4_000).toBeLessThan(0.1);
    expect(counts.valuesRead / 4_000).toBeLessThan(4);
    expect(counts.changesWatched / 4_000).toBeLessThan(0.2);
  },
);

test('a single worker processes a backlog in order, and then starts a new job at once', async () => {
  const { time, stored, counts, addJobs, keys } = createFakeQueue();
  addJobs(1_000);
  await time.advance(SETTLE_MS);
  const started: number[] = [];
  startWorker(keys, (n) => started.push(n), { concurrency: 4 });
  await time.until(() => stored.size === 0, 5_000);
  expect([started, counts.lostClaims]).toEqual([upTo(1_000), 0]);
  await time.advance(SETTLE_MS);
  addJobs(1);
  await time.until(() => started.length > 1_000, 4 * ROUND_TRIP_MS);
});

test('a job that is added just before a worker restarts its watch does not wait for a periodic scan', async () => {
  const { time, stored, changes, addJobs, keys } = createFakeQueue();
  addJobs(200);
  await time.advance(SETTLE_MS);
  let started = 0;
  startWorker(keys, () => started++, { concurrency: 16 });
  await time.until(() => started > 0, 200);
  // A key that sorts after those of the 200 jobs.
  const [name, value] = [formatSortable(9_999), { data: 0, dueAtMs: 0, attempts: 0 }];
  // A worker stops its watch during a backlog, and restarts it near the end. The job appears at
  // that instant, so the watch does not report it.
  changes.once('newListener', () =>
    stored.set(name, { key: Buffer.from(name), value, version: ZERO_VERSION }),
  );
  // Periodic scans are at least 1 s apart.
  await time.until(() => started === 201, 700);
});

test.each(['hangs', 'stops'])(
  'if a worker %s, another soon takes over the rest of its range of jobs',
  async (how) => {
    const { time, pause, stored, addJobs, keys } = createFakeQueue({ scanMs: ROUND_TRIP_MS });
    addJobs(600);
    await time.advance(SETTLE_MS);
    let started = 0;
    const first = startWorker(
      keys,
      () => {
        if (++started < 5) return undefined;
        return how === 'hangs' ? pause(60_000) : void first.stop();
      },
      {},
    );
    await time.until(() => started === 5, 500);
    startWorker(keys, () => {}, { concurrency: 16 });
    // Only the job whose handler hangs may remain.
    await time.until(() => stored.size === (how === 'hangs' ? 1 : 0), 800);
    expect(started).toBe(5);
  },
);

test('slow workers claim only the jobs that they run, and all of them stay busy', async () => {
  const { time, pause, stored, addJobs, keys } = createFakeQueue();
  addJobs(200);
  await time.advance(SETTLE_MS);
  const started: number[] = [];
  for (let i = 0; i < 8; i++) startWorker(keys, (n) => started.push(n) && pause(1_000), {});
  await time.advance(4_900);
  // Each of the 8 workers has started one job per second.
  expect(started).toHaveLength(8 * 5);
  expect([...stored.values()].filter(({ value }) => value.claim)).toHaveLength(8);
});

test('the jobs that are assigned to a hanging worker are taken by another', async () => {
  const { time, pause, stored, addJobs, keys } = createFakeQueue();
  startWorker(keys, () => pause(60_000), {});
  startWorker(keys, () => {}, {});
  await time.advance(SETTLE_MS);
  addJobs(40);
  await time.advance(700);
  // Only the job whose handler hangs remains.
  expect(stored.size).toBe(1);
});

test('a worker does not claim jobs that another worker has finished during its scan', async () => {
  const { time, counts, addJobs, keys } = createFakeQueue({ scanMs: 300 });
  addJobs(5);
  startWorker(keys, () => {}, {});
  // The second worker's scan sees all jobs, but returns only after the first worker has run them.
  await time.advance(250);
  startWorker(keys, () => {}, {});
  await time.advance(1_000);
  expect(counts.lostClaims).toBe(0);
});

test('a very slow scan is not repeated for each job', async () => {
  const { time, stored, addJobs, keys } = createFakeQueue({ scanMs: 11_000 });
  addJobs(20);
  startWorker(keys, () => {}, {});
  // Enough time for only one scan.
  await time.advance(12_000);
  expect(stored.size).toBe(0);
});

test('a job that takes ten times as long as its lease stays with its worker', async () => {
  const { time, pause, stored, addJobs, keys } = createFakeQueue();
  const signals: AbortSignal[] = [];
  addJobs(1);
  for (let i = 0; i < 2; i++) {
    startWorker(keys, (_, { signal }) => signals.push(signal) && pause(3_000), { leaseMs: 300 });
  }
  await time.advance(4_000);
  expect([stored.size, signals.map(({ aborted }) => aborted)]).toEqual([0, [false]]);
});

test('a worker finds a job that only the watched replica had stored when the watch began', async () => {
  const { time, stored, changes, wallClock, keys } = createFakeQueue({ scanMs: ROUND_TRIP_MS });
  startWorker(keys, () => {}, {});
  // Let the worker finish its initial scans, and become idle.
  await time.advance(2_500);
  // The job now reaches the other replicas, so scans see it. The watch never reports it, because
  // its replica had it before. The resolved timestamp then passes the start of the watch, which
  // must trigger one more scan.
  const [name, value] = [formatSortable(1), { data: 0, dueAtMs: 0, attempts: 0 }];
  stored.set(name, { key: Buffer.from(name), value, version: ZERO_VERSION });
  changes.emit('change', { type: 'resolved', atMs: wallClock.offsetMs + 2_000 });
  await time.advance(1_000);
  expect(stored.size).toBe(0);
});

test('a sleeping worker notices that the wall clock has jumped past a due time', async () => {
  const { time, stored, write, wallClock, keys } = createFakeQueue({ scanMs: ROUND_TRIP_MS });
  const dueAtMs = wallClock.offsetMs + 3_600_000;
  write(formatSortable(dueAtMs), { data: 0, dueAtMs, attempts: 0 });
  startWorker(keys, () => {}, {});
  await time.advance(200);
  expect(stored.size).toBe(1);
  wallClock.offsetMs += 3_600_000;
  await time.advance(200);
  expect(stored.size).toBe(0);
});

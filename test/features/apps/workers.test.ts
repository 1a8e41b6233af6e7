import { EventEmitter, on } from 'node:events';
import { expect, test } from 'vitest';
import { SleepClock } from '../../../src/client/connection/clocks/sleep-clock.js';
import { Connection } from '../../../src/client/connection/connection.js';
import type { JobRecord, QueueKeys } from '../../../src/client/patterns/queues/job-record.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { startWorker } from '../../../src/client/patterns/queues/worker.js';
import { KvError } from '../../../src/core/errors.js';
import { ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { sleep } from '../../../src/io/ports/timers.js';
import { jsonCodec, type ScanOptions } from '../../../src/index.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { upTo } from '../../support/shared-store.js';

type Stored = JobRecord<number>;
const TRIP_MS = 10;

/** Real workers on a model of the store, in virtual time, so that requests can be counted. */
function stage({ scanMs = 5 * TRIP_MS, canWatch = true } = {}) {
  const time = createVirtualTime();
  const pause = (ms: number) => sleep(time.timers, ms);
  const held = new Map<string, { key: Buffer; value: Stored; version: Version }>();
  const changes = new EventEmitter();
  const counts = { lost: 0, read: 0, watched: 0 };
  let serial = 0;
  let seed = 1;
  const wallClock = { offsetMs: 1e12 };
  const write = (keyText: string, value?: Stored): void => {
    const key = Buffer.from(keyText);
    if (value === undefined) held.delete(keyText);
    else held.set(keyText, { key, value, version: { ...ZERO_VERSION, wallMs: ++serial } });
    const change = { token: '', type: value ? 'put' : 'delete', key, ...held.get(keyText) };
    time.timers.after(2 * TRIP_MS, () => void changes.emit('change', change));
  };
  const jobs = {
    async cas(key: Buffer, options: { expect: { version: Version } }, next: Stored) {
      await pause(TRIP_MS);
      const swapped = held.get(String(key))?.version === options.expect.version;
      if (swapped) write(String(key), next);
      else counts.lost += 1;
      const found = held.get(String(key));
      return { swapped, found, version: found?.version };
    },
    /** A claim writes its record as bytes. */
    withCodec: () => ({
      async cas(key: Buffer, options: { expect: { version: Version } }, bytes: Uint8Array) {
        const result = await jobs.cas(key, options, jsonCodec.decode(bytes) as Stored);
        const found = result.found && { value: jsonCodec.encode(result.found.value) };
        return { ...result, found };
      },
    }),
    delete: (key: Buffer) => pause(TRIP_MS).then(() => write(String(key))),
    async *scan({ gte = '', lt = '~', keysOnly, limit }: ScanOptions) {
      const [from, to] = [gte, lt].map((bound) => Buffer.from(bound)) as [Buffer, Buffer];
      const page = [...held.values()]
        .filter(({ key }) => from.compare(key) <= 0 && to.compare(key) > 0)
        .slice(0, limit);
      if (keysOnly !== true) counts.read += page.length;
      // Only scans of keys pass over the tombstones at the start of the queue.
      await pause(keysOnly === true ? scanMs : TRIP_MS);
      yield* page;
    },
    async *watch({ signal }: { signal: AbortSignal }) {
      if (!canWatch) throw new KvError('NOT_SUPPORTED', 'The nodes are too old.');
      const events = on(changes, 'change', { signal });
      yield { type: 'resolved', atMs: connection.wallMs() };
      for await (const event of events) {
        counts.watched += 1;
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
    randomHash: () => (seed = (seed * 48_271) % 0x7fff_ffff),
  };
  const add = (count: number): void => {
    for (let data = 0; data < count; data++) {
      write(formatSortable(serial), { data, dueAtMs: 0, attempts: 0 });
    }
  };
  const keys = { jobs, leased: { jobs }, connection } as unknown as QueueKeys<number>;
  return { time, pause, held, changes, counts, add, write, wallClock, keys };
}

test.each([
  [1, 120],
  [16, 200],
])(
  '8 rivals with %i jobs at a time lose fewer than %i claims in 1,000 jobs',
  async (concurrency, most) => {
    const { time, held, counts, add, keys } = stage();
    add(1_000);
    await time.advance(100);
    for (let i = 0; i < 8; i++) startWorker(keys, () => {}, { concurrency });
    await time.advance(6_000);
    expect(held.size).toBe(0);
    expect(counts.lost).toBeLessThan(most);
  },
);

test.each([1, 16])(
  '8 rivals with %i jobs at a time share a backlog without watching it, roughly in order',
  async (concurrency) => {
    const { time, held, counts, add, keys } = stage({ scanMs: TRIP_MS });
    add(4_000);
    await time.advance(100);
    const begun: number[] = [];
    for (let i = 0; i < 8; i++) startWorker(keys, (n) => begun.push(n), { concurrency });
    await time.until(() => held.size === 0, 10_000);
    expect(begun).toHaveLength(4_000);
    expect(Math.max(...begun.map((n, place) => n - place))).toBeLessThan(768);
    expect(counts.lost / 4_000).toBeLessThan(0.1);
    expect(counts.read / 4_000).toBeLessThan(4);
    expect(counts.watched / 4_000).toBeLessThan(0.2);
  },
);

test('a lone worker does a backlog in order, and then hears of a new job at once', async () => {
  const { time, held, counts, add, keys } = stage();
  add(1_000);
  await time.advance(100);
  const begun: number[] = [];
  startWorker(keys, (n) => begun.push(n), { concurrency: 4 });
  await time.until(() => held.size === 0, 5_000);
  expect([begun, counts.lost]).toEqual([upTo(1_000), 0]);
  await time.advance(100);
  add(1);
  await time.until(() => begun.length > 1_000, 4 * TRIP_MS);
});

test('a job that comes just before a worker watches again waits for no sweep', async () => {
  const { time, held, changes, add, keys } = stage();
  add(200);
  await time.advance(100);
  let begun = 0;
  startWorker(keys, () => begun++, { concurrency: 16 });
  await time.until(() => begun > 0, 200);
  const [name, value] = [formatSortable(9_999), { data: 0, dueAtMs: 0, attempts: 0 }];
  changes.once('newListener', () =>
    held.set(name, { key: Buffer.from(name), value, version: ZERO_VERSION }),
  );
  await time.until(() => begun === 201, 700);
});

test.each(['hangs', 'stops'])('the run of a worker that %s is soon taken over', async (how) => {
  const { time, pause, held, add, keys } = stage({ scanMs: TRIP_MS });
  add(600);
  await time.advance(100);
  let begun = 0;
  const first = startWorker(
    keys,
    () => {
      if (++begun < 5) return undefined;
      return how === 'hangs' ? pause(60_000) : void first.stop();
    },
    {},
  );
  await time.until(() => begun === 5, 500);
  startWorker(keys, () => {}, { concurrency: 16 });
  await time.until(() => held.size === (how === 'hangs' ? 1 : 0), 800);
  expect(begun).toBe(5);
});

test('slow workers hold no more jobs of a backlog than they run, and none of them idles', async () => {
  const { time, pause, held, add, keys } = stage();
  add(200);
  await time.advance(100);
  const begun: number[] = [];
  for (let i = 0; i < 8; i++) startWorker(keys, (n) => begun.push(n) && pause(1_000), {});
  await time.advance(4_900);
  expect(begun).toHaveLength(8 * 5);
  expect([...held.values()].filter(({ value }) => value.claim)).toHaveLength(8);
});

test('a worker that hangs does not hold up its share of the jobs', async () => {
  const { time, pause, held, add, keys } = stage();
  startWorker(keys, () => pause(60_000), {});
  startWorker(keys, () => {}, {});
  await time.advance(100);
  add(40);
  await time.advance(700);
  expect(held.size).toBe(1);
});

test('a worker does not claim jobs that a rival has done during its scan', async () => {
  const { time, counts, add, keys } = stage({ scanMs: 300 });
  add(5);
  startWorker(keys, () => {}, {});
  await time.advance(250);
  startWorker(keys, () => {}, {});
  await time.advance(1_000);
  expect(counts.lost).toBe(0);
});

test('a very slow scan is not repeated for each job', async () => {
  const { time, held, add, keys } = stage({ scanMs: 11_000 });
  add(20);
  startWorker(keys, () => {}, {});
  await time.advance(12_000);
  expect(held.size).toBe(0);
});

test('a job that outlasts its lease ten times stays with its worker', async () => {
  const { time, pause, held, add, keys } = stage();
  const signals: AbortSignal[] = [];
  add(1);
  for (let i = 0; i < 2; i++) {
    startWorker(keys, (_, { signal }) => signals.push(signal) && pause(3_000), { leaseMs: 300 });
  }
  await time.advance(4_000);
  expect([held.size, signals.map(({ aborted }) => aborted)]).toEqual([0, [false]]);
});

test('a worker finds a job that only its feeder had when the watch began', async () => {
  const { time, held, changes, wallClock, keys } = stage({ scanMs: TRIP_MS });
  startWorker(keys, () => {}, {});
  await time.advance(2_500);
  // The job reaches the other replicas, which the watch does not report, and `resolved` advances.
  const [name, value] = [formatSortable(1), { data: 0, dueAtMs: 0, attempts: 0 }];
  held.set(name, { key: Buffer.from(name), value, version: ZERO_VERSION });
  changes.emit('change', { type: 'resolved', atMs: wallClock.offsetMs + 2_000 });
  await time.advance(1_000);
  expect(held.size).toBe(0);
});

test('a sleeping worker notices that the wall clock has jumped past a due time', async () => {
  const { time, held, write, wallClock, keys } = stage({ scanMs: TRIP_MS });
  const dueAtMs = wallClock.offsetMs + 3_600_000;
  write(formatSortable(dueAtMs), { data: 0, dueAtMs, attempts: 0 });
  startWorker(keys, () => {}, {});
  await time.advance(200);
  expect(held.size).toBe(1);
  wallClock.offsetMs += 3_600_000;
  await time.advance(200);
  expect(held.size).toBe(0);
});

test('a worker finds new jobs on nodes that cannot be watched, and reports no error', async () => {
  const { time, held, add, keys } = stage({ canWatch: false });
  const errors: unknown[] = [];
  startWorker(keys, () => {}, { onError: (error) => void errors.push(error) });
  await time.advance(500);
  add(3);
  await time.advance(1_500);
  expect([held.size, errors]).toEqual([0, []]);
});

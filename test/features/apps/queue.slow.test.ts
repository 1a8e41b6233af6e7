// Job queues on three real nodes in this process, which all tests share. Faults end after each
// test. The tests advance the store's clock to make delays and leases end. A worker holds a lease
// on each job that it runs. A job that has failed its last attempt becomes a dead letter.

import { once } from 'node:events';
import { expect, test } from 'vitest';
import type { Job, Queue } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { all, HOUR_MS, INVALID, sharedStore, upTo } from '../../support/shared-store.js';

const BACKLOG_TEST_TIMEOUT_MS = 300_000;

const shared = sharedStore();
/** A lease that ends only when a test advances the clock. */
const LONG_LEASE = { leaseMs: HOUR_MS };

function waitUntilEmpty(name: string): Promise<void> {
  return eventually(
    'no job is left',
    async () => (await shared.kv.count(`queue/${name}/#job/`)) === 0,
    /* timeoutMs */ 240_000,
  );
}

/** Starts a worker that takes one job and blocks until its signal fires. Resolves with that job. */
function startHangingJob(queue: Queue<unknown>, leaseMs = HOUR_MS): Promise<Job> {
  return new Promise((resolve) => {
    const worker = queue.work(
      async (_, job) => {
        resolve(job);
        // The worker must claim no further job. `stop` lets this handler go on.
        void worker.stop();
        await once(job.signal, 'abort');
        throw new Error('gave up');
      },
      { leaseMs },
    );
  });
}

test(
  'two workers run each job of a long backlog exactly once, while a node dies',
  async () => {
    await Promise.all(upTo(300).map((n) => shared.kv.queue('backlog').add(n)));
    const done: number[] = [];
    // The 50th job kills n3.
    const handler = (n: number) => done.push(n) === 50 && shared.store.kill('n3');
    const options = { ...LONG_LEASE, concurrency: 16 };
    await using one = shared.kv.queue<number>('backlog').work(handler, options);
    await using other = (await shared.connect()).queue<number>('backlog').work(handler, options);
    await waitUntilEmpty('backlog');
    await Promise.all([one.stop(), other.stop()]);
    expect(done.toSorted((a, b) => a - b)).toEqual(upTo(300));
  },
  BACKLOG_TEST_TIMEOUT_MS,
);

test('one worker takes waiting jobs in order, and a delayed one when it is due', async () => {
  const queue = shared.kv.queue<number>('order');
  await queue.add(5, { delayMs: 3 * HOUR_MS });
  for (const n of upTo(5)) await queue.add(n);
  await shared.store.advance(2 * HOUR_MS);
  const { oldestAgeMs, ...counts } = await queue.stats();
  expect(counts).toEqual({ waiting: 5, delayed: 1, running: 0, dead: 0 });
  expect(Math.round(oldestAgeMs / HOUR_MS)).toBe(2);
  const done: number[] = [];
  await using _ = queue.work((n) => done.push(n), LONG_LEASE);
  await eventually('one is left', async () => (await shared.kv.count('queue/order/')) === 1);
  expect(done).toEqual(upTo(5));
  await shared.store.advance(2 * HOUR_MS);
  await waitUntilEmpty('order');
  expect(done).toEqual(upTo(6));
});

test('a job that keeps failing becomes a dead letter, which can be tried again', async () => {
  const queue = shared.kv.queue<string>('failing');
  const id = await queue.add('mail');
  const attempts: number[] = [];
  const handler = (_: string, { attempt }: Job) => {
    if (attempts.push(attempt) <= 3) throw new Error('no route');
  };
  await using _ = queue.work(handler, { ...LONG_LEASE, retries: 2, backoffMs: 1 });
  await waitUntilEmpty('failing');
  expect(await all(queue.deadLetters())).toMatchObject([
    { id, data: 'mail', attempts: 3, error: 'Error: no route' },
  ]);
  await queue.retry(id);
  await waitUntilEmpty('failing');
  expect([attempts, await all(queue.deadLetters())]).toEqual([[1, 2, 3, 1], []]);
});

test.each([
  // `retries` is the setting of the next worker, and `expected` lists the attempts that it runs.
  ['runs again', { retries: 1, expected: [2], dead: 0 }],
  ['is a dead letter if that was its last attempt', { retries: 0, expected: [], dead: 1 }],
])('the job of a crashed worker %s', async (name, { retries, expected, dead }) => {
  const queue = shared.kv.queue(name);
  await queue.add('mail');
  // Without retries, `stop` leaves the job of a hanging handler claimed, as a crash does.
  let job: Job | undefined;
  const crashed = queue.work((_data, given) => new Promise(() => (job = given)), {
    ...LONG_LEASE,
    retries: 0,
  });
  await eventually('it runs', () => job !== undefined);
  await crashed.stop({ timeoutMs: 0 });
  expect([job?.signal.aborted, (await queue.stats()).running]).toEqual([true, 1]);
  await shared.store.advance(2 * HOUR_MS);
  const attempts: number[] = [];
  await using _ = queue.work((_data, { attempt }) => attempts.push(attempt), { retries });
  await waitUntilEmpty(name);
  expect([attempts, (await queue.stats()).dead]).toEqual([expected, dead]);
});

test('a worker that is cut off is told that it has lost its job', async () => {
  await shared.kv.queue('cut').add('mail');
  const { signal } = await startHangingJob(
    (await shared.connect({ nodes: ['n1'] })).queue('cut'),
    /* leaseMs */ 200,
  );
  // The worker's only node loses the others, so the lease cannot be renewed.
  shared.store.partition('n1');
  await eventually('the signal fires', () => signal.aborted);
  expect(signal.reason).toMatchObject({ code: 'TIMED_OUT' });
});

test('a handler that fails after its job was taken over does not affect the new attempt', async () => {
  const queue = shared.kv.queue('late');
  await queue.add('mail');
  let fail: ((error: Error) => void) | undefined;
  const slow = queue.work(() => new Promise((_, reject) => (fail = reject)), {
    ...LONG_LEASE,
    retries: 0,
  });
  await eventually('it runs', () => fail !== undefined);
  await shared.store.advance(2 * HOUR_MS);
  // The slow worker's lease has ended, so a second worker takes the job over.
  const { id } = await startHangingJob(queue);
  fail?.(new Error('late'));
  await slow.stop();
  expect(await queue.stats()).toMatchObject({ running: 1, dead: 0 });
  await queue.remove(id);
  expect(await shared.kv.count('queue/late/')).toBe(0);
});

test('a job without data, a job that nearly fills a whole value, and concurrency 0 are refused', async () => {
  const queue = shared.kv.queue('wrong');
  await expect(queue.add(undefined)).rejects.toMatchObject(INVALID);
  // A value may have 1 MiB, but a job must leave 2 KiB of that for its other fields.
  await expect(queue.add('x'.repeat(2 ** 20 - 100))).rejects.toMatchObject(INVALID);
  expect(() => queue.work(() => {}, { concurrency: 0 })).toThrow('concurrency:');
});

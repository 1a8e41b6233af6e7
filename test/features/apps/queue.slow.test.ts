import { once } from 'node:events';
import { expect, test } from 'vitest';
import type { Job, Queue } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { all, HOUR_MS, INVALID, sharedStore, upTo } from '../../support/shared-store.js';

const at = sharedStore();
const LONG_LEASE = { leaseMs: HOUR_MS };

function noJobsIn(name: string): Promise<void> {
  return eventually(
    'no job is left',
    async () => (await at.kv.count(`queue/${name}/#job/`)) === 0,
    240_000,
  );
}

/** Resolves when a worker has begun a job, at which it stays until the job's signal fires. */
function hang(queue: Queue<unknown>, leaseMs = HOUR_MS): Promise<Job> {
  return new Promise((resolve) => {
    const worker = queue.work(
      async (_, job) => {
        resolve(job);
        void worker.stop();
        await once(job.signal, 'abort');
        throw new Error('gave up');
      },
      { leaseMs },
    );
  });
}

test('rival workers do each job of a long backlog once, while a node dies', async () => {
  await Promise.all(upTo(300).map((n) => at.kv.queue('backlog').add(n)));
  const done: number[] = [];
  const handler = (n: number) => done.push(n) === 50 && at.store.kill('n3');
  const options = { ...LONG_LEASE, concurrency: 16 };
  await using one = at.kv.queue<number>('backlog').work(handler, options);
  await using other = (await at.connect()).queue<number>('backlog').work(handler, options);
  await noJobsIn('backlog');
  await Promise.all([one.stop(), other.stop()]);
  expect(done.toSorted((a, b) => a - b)).toEqual(upTo(300));
}, 300_000);

test('one worker takes waiting jobs in order, and a delayed one when it is due', async () => {
  const queue = at.kv.queue<number>('order');
  await queue.add(5, { delayMs: 3 * HOUR_MS });
  for (const n of upTo(5)) await queue.add(n);
  await at.store.advance(2 * HOUR_MS);
  const { oldestAgeMs, ...counts } = await queue.stats();
  expect(counts).toEqual({ waiting: 5, delayed: 1, running: 0, dead: 0 });
  expect(Math.round(oldestAgeMs / HOUR_MS)).toBe(2);
  const done: number[] = [];
  await using _ = queue.work((n) => done.push(n), LONG_LEASE);
  await eventually('one is left', async () => (await at.kv.count('queue/order/')) === 1);
  expect(done).toEqual(upTo(5));
  await at.store.advance(2 * HOUR_MS);
  await noJobsIn('order');
  expect(done).toEqual(upTo(6));
});

test('a job that keeps failing becomes a dead letter, which can be tried again', async () => {
  const queue = at.kv.queue<string>('failing');
  const id = await queue.add('mail');
  const attempts: number[] = [];
  const handler = (_: string, { attempt }: Job) => {
    if (attempts.push(attempt) <= 3) throw new Error('no route');
  };
  await using _ = queue.work(handler, { ...LONG_LEASE, retries: 2, backoffMs: 1 });
  await noJobsIn('failing');
  expect(await all(queue.deadLetters())).toMatchObject([
    { id, data: 'mail', attempts: 3, error: 'Error: no route' },
  ]);
  await queue.retry(id);
  await noJobsIn('failing');
  expect([attempts, await all(queue.deadLetters())]).toEqual([[1, 2, 3, 1], []]);
});

test.each([
  ['comes back', 1, [2], 0],
  ['is a dead letter if that was its last attempt', 0, [], 1],
])('the job of a worker that is gone %s', async (name, retries, expected, dead) => {
  const queue = at.kv.queue(name);
  await queue.add('mail');
  // Without retries, `stop` leaves the job of a stuck handler claimed, as a crash does.
  let job: Job | undefined;
  const doomed = queue.work((_data, given) => new Promise(() => (job = given)), {
    ...LONG_LEASE,
    retries: 0,
  });
  await eventually('it runs', () => job !== undefined);
  await doomed.stop({ timeoutMs: 0 });
  expect([job?.signal.aborted, (await queue.stats()).running]).toEqual([true, 1]);
  await at.store.advance(2 * HOUR_MS);
  const attempts: number[] = [];
  await using _ = queue.work((_data, { attempt }) => attempts.push(attempt), { retries });
  await noJobsIn(name);
  expect([attempts, (await queue.stats()).dead]).toEqual([expected, dead]);
});

test('a worker that is cut off is told that it has lost its job', async () => {
  await at.kv.queue('cut').add('mail');
  const { signal } = await hang((await at.connect({ nodes: ['n1'] })).queue('cut'), 200);
  at.store.partition('n1');
  await eventually('the signal fires', () => signal.aborted);
  expect(signal.reason).toMatchObject({ code: 'TIMED_OUT' });
});

test('a late failure leaves the job to the worker that has taken it over', async () => {
  const queue = at.kv.queue('late');
  await queue.add('mail');
  let fail: ((error: Error) => void) | undefined;
  const slow = queue.work(() => new Promise((_, reject) => (fail = reject)), {
    ...LONG_LEASE,
    retries: 0,
  });
  await eventually('it runs', () => fail !== undefined);
  await at.store.advance(2 * HOUR_MS);
  const { id } = await hang(queue);
  fail?.(new Error('late'));
  await slow.stop();
  expect(await queue.stats()).toMatchObject({ running: 1, dead: 0 });
  await queue.remove(id);
  expect(await at.kv.count('queue/late/')).toBe(0);
});

test('a job without data or without room for its bookkeeping is refused', async () => {
  const queue = at.kv.queue('wrong');
  await expect(queue.add(undefined)).rejects.toMatchObject(INVALID);
  await expect(queue.add('x'.repeat(2 ** 20 - 100))).rejects.toMatchObject(INVALID);
  expect(() => queue.work(() => {}, { concurrency: 0 })).toThrow('concurrency:');
});

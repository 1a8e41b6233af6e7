import assert from 'node:assert/strict';
import type { KvError } from 'quorate';
import type * as Q from 'quorate';
import { all, HOUR_MS, until, WORDS, type Kv } from './shared.js';

export async function queues(kv: Kv): Promise<void> {
  const queue: Q.Queue<string> = kv.queue('mail');
  const id = await queue.add('bad');
  await queue.add('later', { delayMs: HOUR_MS });
  const handler: Q.JobHandler<string> = (data, job: Q.Job) => {
    throw new Error(`${data} ${job.id === id} ${job.attempt} ${job.signal.aborted}`);
  };
  const options: Q.WorkOptions = { concurrency: 2, retries: 0, backoffMs: 1, leaseMs: 30_000 };
  await using worker: Q.QueueWorker = queue.work(handler, { ...options, onError() {} });
  await until(async () => (await queue.stats()).dead === 1);
  await worker.stop();
  const { waiting, delayed, running, oldestAgeMs }: Q.QueueStats = await queue.stats();
  assert.deepEqual([waiting, delayed, running, oldestAgeMs], [0, 1, 0, 0]);
  const [dead]: Q.DeadLetter<string>[] = await all(queue.deadLetters());
  assert.ok(dead?.data === 'bad' && dead.attempts === 1 && dead.failedAtMs > 0);
  assert.match(dead.error, /bad true 1 false/);
  const again = await queue.retry(dead.id);
  assert.ok(again !== undefined);
  await queue.remove(again);
}

export async function jobIds(kv: Kv): Promise<void> {
  const queue = kv.queue<string>('mail');
  const once: Q.AddOptions = { id: 'welcome', delayMs: 0 };
  assert.deepEqual([await queue.add('a', once), await queue.add('b', once)], [once.id, once.id]);
  const seen: string[] = [];
  await using worker = queue.work((data, { id }) => void seen.push(`${id} ${data}`));
  await until(() => seen.length > 0);
  await worker.stop({ timeoutMs: 20_000 } satisfies Q.StopOptions);
  assert.equal(seen[0], 'welcome a');
}

export async function addJobOnce(kv: Kv): Promise<void> {
  const queue = kv.queue<number>('once');
  const state: Q.JobState = 'delayed';
  const first: Q.AddResult = await queue.tryAdd(1, { id: 'job', delayMs: 3_600_000 });
  assert.deepEqual([first.id, first.added, first.state], ['job', true, state]);
  const second = await queue.tryAdd(2, { id: 'job' });
  assert.deepEqual([second.added, second.state], [false, state]);
}

export async function jobTimeouts(kv: Kv): Promise<void> {
  const queue = kv.queue<string>('slow');
  await queue.add('never ends');
  let worker: Q.QueueWorker | undefined;
  const reason = await new Promise((resolve) => {
    const handler = (_data: string, { signal }: Q.Job) =>
      new Promise((end) => {
        signal.addEventListener('abort', () => end(signal.reason));
      }).then(resolve);
    worker = queue.work(handler, { timeoutMs: 10, retries: 0, onError() {} });
  });
  await worker?.stop();
  assert.equal((reason as KvError).code, 'TIMED_OUT');
}

export async function keptJobIds(kv: Kv): Promise<void> {
  const queue = kv.queue('mail', WORDS);
  await assert.rejects(queue.add(''), { code: 'INVALID_ARGUMENT' });
  const add = (): Promise<Q.AddResult<Q.JobState | 'done'>> =>
    queue.tryAdd('hello', { id: 'welcome', keepIdMs: HOUR_MS });
  assert.equal((await add()).added, true);
  const worker = queue.work(() => {});
  await until(async () => (await add()).state === 'done');
  await worker.stop();
  await queue.remove('welcome');
  assert.equal((await add()).added, true);
}

export async function stopsAsListeners(kv: Kv): Promise<void> {
  const worker = kv.queue<string>('mail').work(() => {});
  const consumer = kv.stream<string>('cart').consume('mailer', { handle() {} });
  const resumer = kv.saga('order', [{ name: 'pay', run() {} }]).resume();
  /* oxlint-disable typescript/unbound-method -- the release lets callers pass these methods */
  const listeners: ((signal: NodeJS.Signals) => Promise<void>)[] = [
    worker.stop,
    consumer.stop,
    resumer.stop,
  ];
  /* oxlint-enable typescript/unbound-method */
  for (const listener of listeners) await listener('SIGTERM');
}

// Uses one queue from the SDK of the latest release and from the current one, as during a
// deployment.

import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import * as current from '../../../src/index.js';
import { builtLatest } from '../../released/checkout.js';
import { PATIENT } from '../../support/patient.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { all, HOUR_MS, upTo } from '../../support/shared-store.js';

const QUIET = { onError() {} };
let cluster: ProcessCluster;
let oldKv: current.Kv<string>;
let newKv: current.Kv<string>;

beforeAll(async () => {
  const older = (await import(join(builtLatest(), 'dist/src/index.js'))) as typeof current;
  cluster = await ProcessCluster.start(3);
  const options = { endpoints: cluster.endpoints, ...PATIENT };
  [oldKv, newKv] = await Promise.all([older.connect(options), current.connect(options)]);
});

afterAll(async () => {
  await Promise.all([oldKv.close(), newKv.close()]);
  await cluster[Symbol.asyncDispose]();
});

test('workers and producers of both releases share a queue, and each attempt runs once', async () => {
  const queues = [oldKv, newKv].map((kv) => kv.queue<number>('shared'));
  const runs: string[] = [];
  const workers = queues.map((queue) =>
    queue.work(
      (n, { id, attempt }) => {
        runs.push(`${id} ${attempt}`);
        if (attempt <= n % 3) throw new Error('down');
      },
      { ...QUIET, concurrency: 4, retries: 1, backoffMs: 0 },
    ),
  );
  const ids = await Promise.all(
    upTo(300).map(async (n) => queues[n % 2]?.add(n, n % 5 === 0 ? { id: `${n}` } : {})),
  );
  await queues[1]?.waitUntilIdle();
  await Promise.all(workers.map((worker) => worker.stop()));
  const expected = ids.flatMap((id, n) => (n % 3 === 0 ? [`${id} 1`] : [`${id} 1`, `${id} 2`]));
  expect(runs.toSorted()).toEqual(expected.toSorted());
  // Each release sees all dead letters, and can remove them.
  for (const queue of queues) expect(await all(queue.deadLetters())).toHaveLength(100);
  for (const [n, id] of ids.entries()) await queues[(n >> 1) % 2]?.remove(id as string);
  expect(await newKv.count('queue/shared/')).toBe(0);
});

test('an old worker runs jobs that were retried, replaced or moved, under their ids', async () => {
  const queue = newKv.queue<string>('moved');
  const ids = [await queue.add('dead'), await queue.add('postponed'), await queue.add('first')];
  const failing = queue.work((data) => {
    if (data === 'dead') throw new current.UnrecoverableError('gone');
    throw new current.DelayedError(data === 'first' ? HOUR_MS : 10_100);
  }, QUIET);
  await queue.waitUntilIdle();
  await failing.stop();
  await queue.retry(ids[0] as string);
  await queue.add('replaced', { id: ids[2], replace: true });
  const runs = new Map<string, string>();
  await using _ = oldKv.queue<string>('moved').work((data, { id }) => runs.set(id, data));
  await expect.poll(() => newKv.count('queue/moved/'), { timeout: 60_000 }).toBe(0);
  expect(ids.map((id) => runs.get(id))).toEqual(['dead', 'postponed', 'replaced']);
});

test('an old worker leaves a repeating job alone, and can run its ticks', async () => {
  const [oldQueue, queue] = [oldKv.queue<string>('cron'), newKv.queue<string>('cron')];
  await queue.add('tick', { id: 'report', cron: '* * * * * *' });
  const declared = await queue.get('report');
  const runs: string[] = [];
  const oldWorker = oldQueue.work((_, { id }) => runs.push(id));
  // The old worker passes the repeating job on its way to this one.
  await oldQueue.add('plain', { id: 'plain', delayMs: 2_000 });
  await expect.poll(() => runs).toEqual(['plain']);
  expect(await queue.get('report')).toEqual({ ...declared, state: 'waiting' });
  // A new worker adds the ticks, and passes them on.
  const newWorker = queue.work(() => Promise.reject(new current.DelayedError(100)));
  await expect.poll(() => runs.length).toBeGreaterThan(3);
  expect(new Set(runs).size).toBe(runs.length);
  await Promise.all([oldWorker.stop(), newWorker.stop(), oldQueue.remove('report')]);
});

// Job ids, dead letters (jobs that have failed their last attempt), schemas, and the deletion of a
// queue. `withThreeNodes` runs a test on a simulated cluster, in virtual time. All keys of the
// queue `q` start with `queue/q/#`.

import * as v from 'valibot';
import { expect, test, vi } from 'vitest';
import type { Queue } from '../../../src/index.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { all, INVALID, upTo } from '../../support/shared-store.js';
import { withThreeNodes } from '../streams/helpers.js';

const fail = () => Promise.reject(new Error('down'));
const NO_RETRIES = { retries: 0, concurrency: 32, onError() {} };

async function untilIdle(sim: SimCluster, queue: Queue<unknown>): Promise<void> {
  for (;;) {
    const { waiting, delayed, running } = await queue.stats();
    if (waiting + delayed + running === 0) return;
    await sim.sleep(100);
  }
}

test("a job's id stays taken for keepIdMs after the job succeeds, even if it was a dead letter before", () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue('q');
    const add = () => queue.tryAdd(1, { id: 'night', keepIdMs: 3_000 });
    await add();
    // The job fails both of its attempts, and succeeds on its third run, after `retry`.
    const handler = vi.fn().mockImplementationOnce(fail).mockImplementationOnce(fail);
    await using _ = queue.work(handler, { ...NO_RETRIES, retries: 1, backoffMs: 10 });
    await untilIdle(sim, queue);
    // A dead letter holds its id for longer than keepIdMs.
    await sim.sleep(4_000);
    expect(await queue.get('night')).toMatchObject({ state: 'dead' });
    await queue.retry('night');
    await untilIdle(sim, queue);
    // 2 s after the success, the id is still taken. After 3.5 s, no key is left.
    await sim.sleep(2_000);
    expect(await add()).toMatchObject({ added: false, state: 'done' });
    await sim.sleep(1_500);
    expect([await kv.count(''), handler.mock.calls.length]).toEqual([0, 3]);
    expect(await add()).toMatchObject({ added: true });
    await untilIdle(sim, queue);
    // `remove` frees the id early.
    await queue.remove('night');
    expect(await add()).toMatchObject({ added: true });
    // Without an id, there is nothing to keep.
    await expect(queue.add(1, { keepIdMs: 1 })).rejects.toThrow('keepIdMs: requires id');
  }));

test('concurrent retries make one job of each dead letter', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue('q');
    // Three jobs with an id of their own, and three with a generated one.
    for (const n of upTo(6)) await queue.add(n, n < 3 ? { id: `${n}` } : {});
    const worker = queue.work(fail, NO_RETRIES);
    await untilIdle(sim, queue);
    await worker.stop();
    const ids = (await all(queue.deadLetters())).map(({ id }) => id);
    const queues = [queue, queue, (await sim.connect()).queue('q')];
    const results = await Promise.all(queues.flatMap((each) => ids.map((id) => each.retry(id))));
    // `retry` returns the job's id to the one caller that wins, and undefined to the others.
    expect(results.filter(Boolean)).toHaveLength(6);
    expect(await queue.stats()).toMatchObject({ waiting: 6, dead: 0 });
  }));

test('iterating over several pages of dead letters does not return retried jobs that fail again', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue<string>('q');
    // Eight values of this size need several pages.
    const data = 'x'.repeat(300_000);
    for (const _ of upTo(8)) await queue.add(data);
    await using _ = queue.work(fail, NO_RETRIES);
    await untilIdle(sim, queue);
    let count = 0;
    for await (const { id } of queue.deadLetters()) {
      if (++count > 8) break;
      await queue.retry(id);
      await untilIdle(sim, queue);
    }
    expect(count).toBe(8);
  }));

test('a schema rejects invalid new jobs, and turns invalid stored jobs into dead letters', () =>
  withThreeNodes(async (kv, sim) => {
    const queue = kv.queue('q', { schema: v.pipe(v.string(), v.trim()) });
    await expect(queue.add(1 as never)).rejects.toMatchObject({ ...INVALID, field: 'data' });
    await expect(kv.transaction((tx) => tx.add(queue, 1 as never))).rejects.toMatchObject(INVALID);
    // The second job is added without the schema, so its invalid data is stored.
    await Promise.all([queue.add(' a '), kv.queue('q').add(1)]);
    const handler = vi.fn();
    await using _ = queue.work(handler, NO_RETRIES);
    await untilIdle(sim, queue);
    expect(handler.mock.calls).toMatchObject([['a', {}]]);
    expect(await all(queue.deadLetters())).toMatchObject([
      { data: 1, error: expect.stringContaining('the schema') },
    ]);
  }));

test('deleting the prefix of a queue empties that queue and no other', () =>
  withThreeNodes(async (kv) => {
    for (const name of ['mail', 'mail/eu']) await kv.queue(name).add(1, { id: 'a' });
    await kv.deletePrefix('queue/mail/#');
    expect(await kv.queue('mail').tryAdd(1, { id: 'a' })).toMatchObject({ added: true });
    expect(await kv.queue('mail/eu').tryAdd(1, { id: 'a' })).toMatchObject({ added: false });
  }));

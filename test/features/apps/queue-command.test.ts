// Tests `kvctl queue` against a node in this process. A dead letter is a job that has failed its
// last attempt. The last two tests directly call `applyToAll`, the loop behind the flag `--all`.
// `errorView` turns its error into what the command would print as JSON.

import { afterAll, beforeAll, expect, test } from 'vitest';
import { applyToAll } from '../../../cli/commands/coordination/queue-changes.js';
import { errorView, EXIT } from '../../../cli/output/failure.js';
import { connect, KvError, type Kv, type Queue } from '../../../src/index.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl } from '../../support/kvctl.js';
import { PATIENT as LONG_TIMEOUTS } from '../../support/patient.js';

let cluster: InProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
  kv = await connect({ endpoints: cluster.endpoints, ...LONG_TIMEOUTS });
});
afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

async function run(args: string) {
  const result = await kvctl(`queue ${args} -o json --timeout 40s`, {
    endpoints: cluster.endpoints,
  });
  return { ...result, json: JSON.parse(result.stdout || 'null') as unknown };
}

const failEveryJob = (queue: Queue<unknown>) =>
  queue.work(() => Promise.reject(new Error('no such mailbox')), {
    retries: 0,
    concurrency: 8,
    onError: () => {},
  });

/** Creates a queue with a dead letter for each id. Undefined stands for a generated id. */
async function withDeadLetters(name: string, ids: readonly (string | undefined)[]) {
  const queue = kv.queue(name);
  for (const id of ids) await queue.add({ to: 'ada' }, { id });
  await using _ = failEveryJob(queue);
  await expect.poll(() => queue.stats()).toMatchObject({ dead: ids.length, running: 0 });
  return queue;
}

test('status lists the queues of a namespace, with their counts and oldest jobs', async () => {
  const shop = kv.namespace('shop/');
  // This key has the prefix of queues, but belongs to none, and must not be listed.
  await shop.put('queue/a plain key', '');
  for (const id of ['older', 'newer']) await shop.queue('mail').add(1, { id });
  await shop.queue('mail/eu').add(1, { delayMs: 3_600_000 });
  const { code, json } = await run('status --namespace shop/');
  expect(code).toBe(EXIT.ok);
  const none = { waiting: 0, delayed: 0, running: 0, dead: 0, oldestAgeMs: 0 };
  expect(json).toEqual([
    {
      ...none,
      queue: 'mail',
      namespace: 'shop/',
      waiting: 2,
      oldestId: 'older',
      oldestAgeMs: expect.any(Number) as number,
    },
    { ...none, queue: 'mail/eu', namespace: 'shop/', delayed: 1 },
  ]);
  // Outside the namespace, the queue is not found, and the command suggests the flag.
  expect((await run('status mail')).stderr).toContain('--namespace');
});

test('status ignores keys whose queue name is not UTF-8', async () => {
  const mixed = kv.namespace('mixed/');
  for (const name of ['\x80', '\xff'])
    await mixed.put(Buffer.from(`queue/${name}/#a`, 'latin1'), '');
  for (const name of ['mail', 'été']) await mixed.queue(name).add(1);
  expect((await run('status --namespace mixed/')).json).toMatchObject([
    { queue: 'mail' },
    { queue: 'été' },
  ]);
});

test('status prints its data and exits with code 10 if a limit is exceeded', async () => {
  // One dead letter and one waiting job.
  const queue = await withDeadLetters('limits', ['a']);
  await queue.add(1);
  expect((await run('status limits --max-dead 1 --max-waiting 1 --max-age 1h')).code).toBe(EXIT.ok);
  for (const limit of ['--max-dead 0', '--max-waiting 0', '--max-age 1ms']) {
    const result = await run(`status limits ${limit}`);
    expect(result).toMatchObject({ code: 10, json: [{ waiting: 1, dead: 1 }] });
    expect(result.stderr).toContain(limit.split(' ')[0]);
  }
});

test('dead letters are listed, retried and removed, and live jobs are left alone', async () => {
  const queue = await withDeadLetters('letters', ['a', 'b', undefined]);
  const listed = await run('dead letters --limit 2');
  expect(listed.json).toMatchObject([
    {
      id: 'a',
      data: { to: 'ada' },
      attempts: 1,
      error: expect.stringContaining('no such mailbox') as string,
    },
    { id: 'b' },
  ]);
  expect(listed.stderr).toContain('raise --limit');
  // `remove` needs either ids or --all.
  for (const args of ['remove letters', 'remove letters a --all'])
    expect((await run(args)).code).toBe(EXIT.usage);
  expect(await run('retry letters a')).toMatchObject({
    code: EXIT.ok,
    json: { retried: 1, skipped: [] },
  });
  // `a` is a live job again, so it is skipped.
  expect(await run('remove letters a b')).toMatchObject({
    code: EXIT.notFound,
    json: { removed: 1, skipped: ['a'] },
  });
  expect((await run('remove letters --all')).json).toEqual({ removed: 1, skipped: [] });
  expect(await queue.stats()).toMatchObject({ waiting: 1, dead: 0 });
  // The id of a removed dead letter is free again.
  expect(await queue.tryAdd(1, { id: 'b' })).toMatchObject({ added: true });
});

test('retry --all retries each dead letter once, even if the jobs fail again', async () => {
  const queue = await withDeadLetters(
    'again',
    Array.from({ length: 40 }, (_, n) => (n % 2 ? `${n}` : undefined)),
  );
  await using _ = failEveryJob(queue);
  expect((await run('retry again --all')).json).toEqual({ retried: 40, skipped: [] });
  await expect.poll(() => queue.stats()).toMatchObject({ waiting: 0, running: 0, dead: 40 });
});

const IDS = Array.from({ length: 100 }, (_, n) => `job-${n}`);

test('an interrupted retry finishes the calls in flight, and reports how many took effect', async () => {
  const interrupt = new AbortController();
  const retry = async (id: string) => {
    if (id === 'job-40') interrupt.abort();
    return true;
  };
  // The calls run in batches of 32, and job-40 is in the second batch.
  expect(await applyToAll(IDS, 'retried', interrupt.signal, retry).catch(errorView)).toMatchObject({
    code: 'INTERRUPTED',
    message: '64 of 100 dead letters retried',
    outcome: 'unknown',
  });
});

// The outcome `none` means that the command has had no effect, and `unknown` that it may have.
test.each([
  [0, 'none'],
  [40, 'unknown'],
])('a retry of all that fails after %i dead letters has the outcome %s', async (count, outcome) => {
  const retry = async (id: string) => {
    if (IDS.indexOf(id) < count) return true;
    throw new KvError('NO_QUORUM', 'too few replicas', { outcome: 'none' });
  };
  const { signal } = new AbortController();
  expect(await applyToAll(IDS, 'retried', signal, retry).catch(errorView)).toMatchObject({
    message: `${count} of 100 dead letters retried, then job-${count} failed: too few replicas`,
    outcome,
  });
});

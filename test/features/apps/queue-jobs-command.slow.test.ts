// Tests how `kvctl queue` adds, reads, cancels and finds jobs, against a node with TLS and key
// groups in this process. The role `shop` may use only `shop/`, and `plain` only `queue/`.

import { afterAll, beforeAll, expect, test } from 'vitest';
import { searchQueues } from '../../../cli/operations/queues.js';
import { EXIT } from '../../../cli/output/failure.js';
import { bytesCodec, connect, UnrecoverableError, type Kv } from '../../../src/index.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, startKvctl } from '../../support/kvctl.js';
import { PATIENT } from '../../support/patient.js';
import { setAccess } from '../../support/set-access.js';

let cluster: InProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, flags: { 'key-groups': true } });
  await setAccess(cluster, { roles: { shop: { read: ['shop/'] }, plain: { read: ['queue/'] } } });
  for (const role of ['admin', 'shop', 'plain'])
    cluster.write(role, await cluster.ca.identity(role, role));
  const identity = cluster.fileOf('admin');
  kv = await connect({ endpoints: cluster.endpoints, identity, ...PATIENT });
});
afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

const as = (role: string) => ({
  endpoints: cluster.endpoints,
  env: { QUORATE_IDENTITY: cluster.fileOf(role) },
});

async function run(args: string | string[], { input = '', role = 'admin' } = {}) {
  const words = typeof args === 'string' ? args.split(' ') : args;
  const result = await kvctl(['queue', ...words, '-o', 'json', '--timeout', '40s'], {
    ...as(role),
    input,
  });
  return { ...result, json: JSON.parse(result.stdout || 'null') as Record<string, unknown>[] };
}

const toLines = (jobs: unknown[]) => jobs.map((job) => `${JSON.stringify(job)}\n`).join('');

test('add of an id in use changes nothing and advises --replace, which replaces the job', async () => {
  const runAt = new Date(Date.now() + 86_400_000).toISOString();
  expect((await run(`add one {"n":1} --id a --run-at ${runAt}`)).json).toEqual({
    id: 'a',
    added: true,
    state: 'delayed',
  });
  const again = await run('add one {"n":2} --id a');
  expect(again).toMatchObject({ code: EXIT.ok, json: { added: false } });
  expect(again.stderr).toContain('use --replace');
  expect((await run('get one a')).json).toMatchObject({ data: { n: 1 }, runAt });
  await run('add one {"n":2} --id a --replace');
  expect(await kv.queue('one').get('a')).toMatchObject({ data: { n: 2 }, state: 'waiting' });
  expect((await run('get one b')).code).toBe(EXIT.notFound);
});

test('add declares a repeating job', async () => {
  await run([...'add ticks 1 --id daily --time-zone Asia/Tokyo --cron'.split(' '), '0 9 * * *']);
  expect((await run('list ticks --state delayed')).json).toMatchObject([
    { id: 'daily', cron: '0 9 * * *', runAt: expect.stringContaining('T00:00:00') as string },
  ]);
});

test.each([
  ['hello', '', 'data: is not JSON'],
  ['9007199254740993', '', 'send it as a string'],
  ['1 --time-zone UTC', '', '--time-zone: requires cron'],
  ['1 --keep-id 1h', '', '--keep-id: requires id'],
  ['1 --run-at 2030-02-30T00:00Z', '', 'a time with a zone'],
  ['--id a', '{"data":1}', '--id: needs the data'],
  ['--file -', '{"data":1}\n{"to":1}', 'line 2: has no'],
  ['--file -', '{"data":1,"delayMs":5}', 'line 1: delayMs: is not a field'],
  ['--file -', '{"data":1,"delay":5}', 'line 1: delay: must be text'],
  ['--file -', '{"data":1}\n\n{"data":1,"keepId":"1h"}\n', 'line 3: keepId: requires id'],
])('add %s with the input %j is refused', async (args, input, message) => {
  const { code, stderr } = await run(`add refused ${args}`, { input: `${input}\n` });
  expect([code, stderr]).toEqual([EXIT.usage, expect.stringContaining(message)]);
  expect((await kv.queue('refused').list()).jobs).toEqual([]);
});

test('add stops at an invalid line, the rest can be added, and list pages through all', async () => {
  const jobs = Array.from({ length: 1_100 }, (_, data) => ({ data }));
  const failed = await run('add many', { input: `${toLines(jobs)}oops\n` });
  expect(failed.stderr).toMatch(/line 1101: is not JSON.*"outcome": ?"unknown"/s);
  const stored = Number(/stored up to line (\d+)/.exec(failed.stderr)?.[1]);
  const rest = [...jobs.slice(stored), { data: 1_100, id: 'a' }, { data: 0, id: 'a' }];
  expect((await run('add many --delay 1h', { input: toLines(rest) })).json).toEqual({
    added: rest.length - 1,
    skipped: 1,
  });
  const first = await run('list many --limit 1050');
  const next = first.json.at(-1)?.['next'] as string;
  expect(first.stderr).toContain(`--after ${next}`);
  const second = await run(`list many --after ${next}`);
  const data = [...first.json, ...second.json].map((job) => job['data']);
  expect([data.length, new Set(data).size, second.stderr]).toEqual([1_101, 1_101, '']);
});

test('an interrupted add says how much of its input is stored', async () => {
  const { child, ended } = startKvctl('queue add stopped --timeout 40s', as('admin'));
  child.stdin.write(toLines([{ data: 'x'.repeat(70_000) }, { data: 2 }]));
  await expect.poll(() => kv.queue('stopped').stats()).toMatchObject({ waiting: 2 });
  child.kill('SIGINT');
  const { code, stderr } = await ended;
  expect([code, stderr]).toEqual([EXIT.interrupted, expect.stringContaining('up to line 2')]);
});

test('a stuck job is reported with its worker, and can be cancelled, unlike a dead letter', async () => {
  const queue = kv.namespace('ops/').queue('stuck');
  for (const id of ['dead', 'slow']) await queue.add(id, { id });
  await using _ = queue.work(
    (data, { signal }) => {
      if (data === 'dead') throw new UnrecoverableError('gone');
      return new Promise((resolve) => signal.addEventListener('abort', resolve));
    },
    { name: 'web-1', leaseMs: 6_000, onError: () => {} },
  );
  await expect.poll(() => queue.get('slow')).toMatchObject({ state: 'running' });
  const inOps = (args: string) => run(`${args} --namespace ops/`);
  expect((await inOps('list stuck --state running')).json).toMatchObject([
    { id: 'slow', worker: 'web-1', startedAt: expect.any(String) as string },
  ]);
  expect((await inOps('status --max-running 1h')).code).toBe(EXIT.ok);
  const alert = await run('status --max-running 1ms');
  expect(alert.code).toBe(EXIT.overLimit);
  expect(alert.stderr).toMatch(/stuck in namespace ops\/ has the job slow, .* on worker web-1/);
  expect((await inOps('wait stuck --wait 50ms')).code).toBe(EXIT.timedOut);
  const waiting = inOps('wait stuck');
  expect(await inOps('cancel stuck slow dead')).toMatchObject({
    code: EXIT.notFound,
    json: { cancelled: 1, skipped: ['dead'] },
  });
  expect((await waiting).code).toBe(EXIT.ok);
  expect(await queue.stats()).toMatchObject({ running: 0, dead: 1 });
});

test('status finds queues in any namespace, and tells a limited role what to do', async () => {
  const names = [
    { namespace: 'a#b:', queue: 'x' },
    { namespace: 'myqueue/', queue: 'x' },
    { namespace: '', queue: 'queue/x' },
    { namespace: 'shop/', queue: '{mail}/été' },
    { namespace: 'tenant', queue: 'x' },
    { namespace: '{t}/', queue: 'x' },
  ];
  for (const { namespace, queue } of names)
    await (namespace ? kv.namespace(namespace) : kv).queue(queue).add(1, { id: 'queue/y/#job/' });
  await kv.put('shop/queue/plain/#other', '');
  await kv.put(Buffer.from('\x80/queue/x/#job/1', 'latin1'), '');
  const { json } = await run('status');
  expect(json.filter(({ oldestId }) => oldestId === 'queue/y/#job/')).toMatchObject(names);
  expect(json.map(({ queue }) => queue)).not.toContain('plain');

  const plain = await run('status', { role: 'plain' });
  expect(plain.code).toBe(EXIT.ok);
  expect(new Set(plain.json.map(({ namespace }) => namespace))).toEqual(new Set(['']));
  expect(plain.stderr).toContain('queues in namespaces are left out');
  const refused = await run('status', { role: 'shop' });
  expect(refused.code).toBe(EXIT.refusedIdentity);
  expect(refused.stderr).toMatch(/shop\/.*Give --namespace/s);
  expect((await run('status --namespace shop/', { role: 'shop' })).json).toContainEqual(
    expect.objectContaining(names[3]),
  );
});

test('the search for queues skips most keys of a large queue', async () => {
  const large = kv.namespace('large/');
  await large.queue('a').addMany(Array.from({ length: 1_500 }, (_, data) => ({ data })));
  await large.queue('b').add(1);
  const steps = [];
  for await (const step of searchQueues(kv.withCodec(bytesCodec), Buffer.from('large/')))
    steps.push(step);
  expect(steps.map(({ found }) => found?.queue)).toEqual(['a', 'b']);
  expect(steps.at(-1)?.keys).toBeLessThan(300);
});

// Tests queue workers over HTTP. `POST /v1/jobs/QUEUE` claims a job for a lease, and returns a
// receipt. With the receipt, a worker extends the lease or finishes the job, which fails if it
// passes `error`. The last test stops `gateway`.

import { afterAll, beforeAll, expect, test } from 'vitest';
import { connect, type Kv } from '../../../src/index.js';
import { Gateway, requestHead, type HttpResult } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { PATIENT } from '../../support/patient.js';
import { collect } from '../../support/set-access.js';

let cluster: InProcessCluster;
let gateway: Gateway;
let other: Gateway;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(3);
  [gateway, other] = await Promise.all([
    Gateway.startWithMetrics(cluster.endpoints),
    Gateway.start(cluster.endpoints),
  ]);
  kv = await connect({ endpoints: cluster.endpoints, ...PATIENT });
});
afterAll(async () => {
  await Promise.all([gateway.stop(), other.stop(), kv.close()]);
  await cluster[Symbol.asyncDispose]();
});

const claim = (queue: string, query = 'wait=60s') =>
  gateway.call(`POST /v1/jobs/${queue}?${query}`);
/** Extends (PUT) or finishes (DELETE) a claimed job, through the gateway that did not claim it. */
const useReceipt = (method: string, queue: string, { json }: HttpResult, query = '') =>
  other.call(`${method} /v1/jobs/${queue}?receipt=${json['receipt'] as string}&${query}`);
/** Waits until exactly this many claims are waiting for a job. */
const waitForClaims = (count: number) =>
  expect.poll(() => gateway.metric('long_requests_in_flight')).toBe(count);

test('a tick that cannot be computed is logged, and holds up no other job', async () => {
  const repeat = { cron: '* * * * *', timeZone: 'Mars/Olympus' };
  const record = { data: 1, tickAtMs: 1, attempts: 0, repeat };
  await kv.put('queue/mars/#job/0000000000000001-a#report', JSON.stringify(record));
  await kv.queue('mars').add('mail');
  expect((await claim('mars')).json).toMatchObject({ data: 'mail' });
  const { msg } = await gateway.logged('gateway.queue-error');
  expect(msg).toMatch(/^queue\/mars\/.*Mars\/Olympus/);
});

test('a claim without a wait finds a job that was just added, and otherwise gets 204', async () => {
  for (let n = 0; n < 10; n++) {
    expect(await claim('now', '')).toMatchObject({ status: 204, text: '' });
    const id = await kv.queue('now').add({ n });
    const job = await claim('now', '');
    expect(job.json).toMatchObject({ id, data: { n }, attempt: 1 });
    expect((await useReceipt('DELETE', 'now', job)).json).toEqual({ state: 'done' });
  }
  expect(await kv.count('queue/now/')).toBe(0);
});

test('a waiting claim gets a job when it is added, or when its delay ends', async () => {
  const jobs = Promise.all([claim('wait'), claim('wait')]);
  await waitForClaims(2);
  await kv.queue('wait').add('delayed', { delayMs: 300 });
  await kv.queue('wait').add('now');
  expect((await jobs).map(({ json }) => String(json['data'])).toSorted()).toEqual([
    'delayed',
    'now',
  ]);
  expect((await claim('wait', 'wait=50ms')).status).toBe(204);
});

test('a client that has hung up takes no job', async () => {
  const socket = await gateway.send(requestHead('POST /v1/jobs/left?wait=60s&lease=1h'));
  await waitForClaims(1);
  socket.destroy();
  await waitForClaims(0);
  await kv.queue('left').add(1);
  expect((await claim('left')).json).toMatchObject({ attempt: 1 });
});

test.each(['', 'id=a'])(
  'a receipt is stale once another worker has claimed the job, which was added with the query "%s"',
  async (query) => {
    const queue = `stale${query.length}`;
    await gateway.call(`POST /v1/queues/${queue}?${query}`, { body: '1' });
    const first = await claim(queue, 'wait=60s&lease=1h');
    expect((await useReceipt('PUT', queue, first)).json).toEqual({ leaseMs: 3_600_000 });
    // Shorten the lease, so that it expires and the next claim gets the job.
    expect((await useReceipt('PUT', queue, first, 'lease=100ms')).json).toEqual({ leaseMs: 100 });
    const second = await claim(queue, 'wait=60s&lease=1h');
    expect(second.json).toMatchObject({ id: first.json['id'], attempt: 2 });
    for (const stale of [
      await useReceipt('PUT', queue, first),
      await useReceipt('DELETE', queue, first),
      await useReceipt('DELETE', queue, first, 'error=late'),
      await useReceipt('DELETE', 'another', second),
    ])
      expect(stale).toMatchObject({ status: 409, json: { code: 'LOST' } });
    expect((await kv.queue(queue).stats()).running).toBe(1);
    expect((await useReceipt('DELETE', queue, second)).status).toBe(200);
    expect((await useReceipt('DELETE', queue, second)).status).toBe(409);
    expect(await kv.count(`queue/${queue}/`)).toBe(0);
  },
);

test('a failed job is retried, and then becomes a dead letter that the SDK can retry', async () => {
  const queue = kv.namespace('shop/').queue('fail');
  await queue.add('x', { id: 'a' });
  const states = [];
  for (const error of ['first', 'Z%C3%BCrich']) {
    const job = await claim('fail', 'namespace=shop/&wait=60s&retries=1&backoff=10ms');
    states.push(
      (await useReceipt('DELETE', 'fail', job, `namespace=shop/&error=${error}`)).json['state'],
    );
  }
  expect(states).toEqual(['delayed', 'dead']);
  expect(await collect(queue.deadLetters())).toMatchObject([
    { id: 'a', data: 'x', attempts: 2, error: 'Zürich' },
  ]);
  await queue.retry('a');
  expect((await claim('fail', 'namespace=shop/')).json).toMatchObject({ id: 'a', attempt: 1 });
});

test('a job whose last lease has expired, and a value that is not a job, become dead letters', async () => {
  const queue = kv.queue('dead');
  await queue.add('x');
  await claim('dead', 'wait=60s&retries=0&lease=100ms');
  await kv.put('queue/dead/#job/0', 'garbage');
  const next = claim('dead', 'wait=60s&retries=0');
  await expect.poll(async () => (await collect(queue.deadLetters())).length).toBe(2);
  // The claim has passed over both, and still waits for a valid job.
  await queue.add('y');
  expect((await next).json).toMatchObject({ data: 'y' });
});

const addKept = async () =>
  (await gateway.call('POST /v1/queues/kept?id=a&keepId=1h', { body: '1' })).json;

test("keepId keeps a completed job's id", async () => {
  await addKept();
  await useReceipt('DELETE', 'kept', await claim('kept'));
  expect(await addKept()).toEqual({ id: 'a', added: false, state: 'done' });
});

test('HTTP and SDK workers share a queue, and run each job once', async () => {
  const count = 300;
  const queue = kv.queue<number>('shared');
  const runs: number[] = [];
  const start = Promise.all(Array.from({ length: count }, (_, n) => queue.add(n)));
  await using _ = queue.work((n) => void runs.push(n), { leaseMs: 3_600_000 });
  await Promise.all(
    [gateway, other, gateway, other].map(async (via) => {
      while (runs.length < count) {
        const job = await via.call('POST /v1/jobs/shared?wait=100ms&lease=1h');
        if (job.status === 204) continue;
        runs.push(job.json['data'] as number);
        expect((await useReceipt('DELETE', 'shared', job)).status).toBe(200);
      }
    }),
  );
  await start;
  expect(runs.toSorted((a, b) => a - b)).toEqual(Array.from({ length: count }, (__, n) => n));
});

test('a job that is too large for a transaction becomes a dead letter too', async () => {
  await using roomy = await InProcessCluster.start(1, { flags: { 'max-value-bytes': 2 ** 21 } });
  await using own = await Gateway.start(roomy.endpoints);
  await own.call('POST /v1/queues/large', { body: JSON.stringify('v'.repeat(1_500_000)) });
  const { receipt } = (await own.call('POST /v1/jobs/large?retries=0')).json;
  const failed = await own.call(`DELETE /v1/jobs/large?receipt=${receipt as string}&error=x`);
  expect(failed.json).toEqual({ state: 'dead' });
});

test('SIGTERM answers a waiting claim with 204', async () => {
  const waiting = claim('stop');
  await waitForClaims(1);
  const stopped = gateway.stop();
  expect((await waiting).status).toBe(204);
  expect((await stopped).code).toBe(0);
});

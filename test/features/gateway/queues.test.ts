// Tests scheduling, inspecting and managing jobs over HTTP, and the ways to end an attempt. The
// last test stops `gateway`.

import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { Gateway, requestHead } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl } from '../../support/kvctl.js';

let cluster: InProcessCluster;
let gateway: Gateway;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1);
  gateway = await Gateway.startWithMetrics(cluster.endpoints);
});
afterAll(async () => {
  await gateway.stop();
  await cluster[Symbol.asyncDispose]();
});

const HOUR_MS = 3_600_000;
const TOMORROW = new Date(Date.now() + 24 * HOUR_MS).toISOString();
const EMPTY = { waiting: 0, delayed: 0, running: 0, dead: 0, oldestAgeMs: 0 };

const call = (line: string, body?: unknown, key?: string) =>
  gateway.call(line, {
    body: body === undefined ? undefined : JSON.stringify(body),
    headers: key === undefined ? {} : { 'idempotency-key': key },
  });
const json = async (...request: Parameters<typeof call>) => (await call(...request)).json;
const get = (queue: string, id = 'a') => json(`GET /v1/job/${queue}?id=${id}`);
const count = (queue: string) => json(`GET /v1/queues/${queue}`);
const waitForLongRequests = (expected: number) =>
  expect.poll(() => gateway.metric('long_requests_in_flight')).toBe(expected);

/** Adds and claims the job `a`. Returns the request that completes it. */
async function start(queue: string, query = ''): Promise<string> {
  await call(`POST /v1/queues/${queue}?id=a`, 1);
  const { receipt } = await json(`POST /v1/jobs/${queue}?wait=60s&lease=1h&${query}`);
  return `DELETE /v1/jobs/${queue}?receipt=${receipt as string}`;
}

type Options = Record<string, string | boolean>;
const toQuery = (options: Options) =>
  new URLSearchParams(
    Object.entries(options).map(([name, value]): [string, string] => [name, String(value)]),
  );

describe.each<
  [string, (queue: string, data: unknown, options: Options) => ReturnType<typeof call>]
>([
  [
    'single',
    (queue, data, options) => call(`POST /v1/queues/${queue}?${toQuery(options).toString()}`, data),
  ],
  [
    'batch',
    (queue, data, options) =>
      call(`POST /v1/job-batches/${queue}`, { jobs: [{ data, ...options }] }),
  ],
  [
    'transaction',
    (queue, data, options) =>
      call('POST /v1/transactions', [{ op: 'add', queue, data, ...options }]),
  ],
])('adding as a %s', (queue, add) => {
  test('takes runAt, replace and cron', async () => {
    await add(queue, 1, { id: 'a', runAt: TOMORROW });
    await add(queue, 2, { id: 'a' });
    expect(await get(queue)).toEqual({
      id: 'a',
      state: 'delayed',
      data: 1,
      attempts: 0,
      runAt: TOMORROW,
    });
    await add(queue, 3, { id: 'a', runAt: '1970-01-01T01:00+01:00', replace: true });
    expect(await get(queue)).toMatchObject({ state: 'waiting', data: 3 });
    const repeat = { cron: '0 9 1 1 *', timeZone: 'Asia/Tokyo' };
    await add(queue, 4, { id: 'b', ...repeat });
    expect(await get(queue, 'b')).toMatchObject({
      ...repeat,
      runAt: expect.stringContaining('-01-01T00:00:00.000Z'),
    });
  });

  test.each<[Options, string]>([
    [{ runAt: '2030-02-30T00:00Z' }, 'runAt: must be an ISO 8601 time'],
    [{ runAt: '2030-01-01T00:00' }, 'runAt: must be an ISO 8601 time'],
    [{ runAt: '9999-01-01T00:00Z' }, 'runAt: must be at most'],
    [{ runAt: TOMORROW, delay: '1s' }, 'runAt: cannot be combined'],
    [{ delay: '9999d' }, 'delay: must be'],
    [{ replace: true }, 'replace: requires id'],
    [{ id: 'a', replace: 'yes' }, 'replace: must be true or false'],
    [{ id: 'a', cron: '' }, 'cron: must be a cron expression'],
    [{ id: 'a', cron: '* * * * *', timeZone: 'Mars' }, 'timeZone: must be an IANA name'],
    [{ timeZone: 'UTC' }, 'timeZone: requires cron'],
  ])('refuses %j', async (options, detail) => {
    expect((await add('refused', 1, options)).json).toMatchObject({
      status: 400,
      detail: expect.stringContaining(detail),
    });
    expect(await count('refused')).toEqual(EMPTY);
  });
});

test('a dry run says when a job runs, and what it replaces', async () => {
  const input = JSON.stringify(
    [{ runAt: TOMORROW, replace: true }, { cron: '0 9 * * *' }].map((options) => ({
      op: 'add',
      queue: 'dry',
      data: 1,
      id: 'a',
      ...options,
    })),
  );
  const { stderr } = await kvctl('transact --dry-run', {
    endpoints: cluster.endpoints,
    input,
  });
  expect(stderr).toContain(`due at ${TOMORROW}, replacing any job with the id "a"`);
  expect(stderr).toContain('repeating at "0 9 * * *" in UTC, replacing any different job');
});

test('a batch counts the jobs that it adds, which are listed in pages', async () => {
  const jobs = Array.from({ length: 250 }, (_, data) => ({ data, id: `j${data % 249}` }));
  const batch = { jobs: [...jobs, { data: null, delay: '1h' }] };
  expect(await json('POST /v1/job-batches/many?namespace=shop/', batch)).toEqual({ added: 250 });
  const pages: { id: string }[][] = [];
  for (let cursor: string | undefined = ''; cursor !== undefined;) {
    const page = await json(`GET /v1/jobs/many?namespace=shop/&state=waiting&cursor=${cursor}`);
    pages.push(page['jobs'] as { id: string }[]);
    cursor = page['cursor'] as string | undefined;
  }
  expect(pages.map(({ length }) => length)).toEqual([100, 100, 49]);
  expect(new Set(pages.flat().map(({ id }) => id)).size).toBe(249);
  expect(await json('GET /v1/jobs/many')).toEqual({ jobs: [] });
});

const jobsOf = (length: number) => Array.from({ length }, (_, data) => ({ data }));

test.each<[string, unknown, string?]>([
  ['body: must be an object', 1],
  ['body.jobs: is required', [{ data: 1 }]],
  ['body.jobs.1.data: is required', { jobs: [{ data: 1 }, {}] }],
  ['body.jobs.0.delayMs: is not supported', { jobs: [{ data: 1, delayMs: 1 }] }],
  ['jobs[600].cron: requires id', { jobs: [...jobsOf(600), { data: 1, cron: '* * * * *' }] }],
  ['jobs[1].replace: requires id', { jobs: [{ data: 1 }, { data: 1, replace: true }] }, 'bad'],
  ['at most 1000 jobs', { jobs: jobsOf(1_001) }],
  ['body: the limit is', { jobs: [{ data: 'x'.repeat(2 ** 22) }] }],
  ['Idempotency-Key', { jobs: jobsOf(32) }, 'large'],
])('a batch adds nothing after "%s"', async (detail, body, key) => {
  expect(await json('POST /v1/job-batches/invalid', body, key)).toMatchObject({
    outcome: 'none',
    detail: expect.stringContaining(detail),
  });
  expect(await count('invalid')).toEqual(EMPTY);
});

const addOnce = () => call('POST /v1/job-batches/once', { jobs: jobsOf(31) }, 'batch');

test('a batch with an Idempotency-Key is added once', async () => {
  expect((await addOnce()).json).toEqual({ added: 31 });
  expect(await addOnce()).toMatchObject({
    json: { added: 31 },
    headers: { 'idempotent-replayed': 'true' },
  });
  expect(await count('once')).toMatchObject({ waiting: 31 });
});

test.each([
  ['named', 'worker=Z%C3%BCrich-1', /^Zürich-1$/],
  ['unnamed', '', /^anonymous@.*127\.0\.0\.1$/],
])('a running job shows its %s worker', async (queue, query, name) => {
  await start(queue, query);
  const worker: unknown = expect.stringMatching(name);
  expect(await get(queue)).toMatchObject({
    state: 'running',
    worker,
    startedAt: expect.stringMatching(/Z$/),
  });
  expect(await count(queue)).toMatchObject({ running: 1, longestRunning: { id: 'a', worker } });
});

describe.each([false, true])('with an Idempotency-Key: %s,', (hasKey) => {
  test.each([
    ['postponed', 'retries=0', 'delay=2h', { state: 'delayed', attempts: 0 }],
    ['backoff', '', 'error=busy&delay=2h', { state: 'delayed', attempts: 1, error: 'busy' }],
    ['last', 'retries=0', 'error=busy&delay=2h', { state: 'dead', attempts: 1 }],
    ['gone', '', 'error=410&unrecoverable=true', { state: 'dead', attempts: 1, error: '410' }],
  ])(
    'the job "%s" is claimed with "%s" and ends with %s',
    async (name, terms, ending, expected) => {
      const queue = `${name}-${hasKey}`;
      const finish = `${await start(queue, terms)}&${ending}`;
      expect(await json(finish, undefined, hasKey ? queue : undefined)).toEqual({
        state: expected.state,
      });
      const job = await get(queue);
      expect(job).toMatchObject(expected);
      const delayMs = Date.parse(String(job['runAt'] ?? job['failedAt'])) - Date.now();
      expect(delayMs / HOUR_MS).toBeCloseTo(expected.state === 'dead' ? 0 : 2, 1);
    },
  );
});

test('an incomplete or contradictory request leaves a job alone', async () => {
  const finish = await start('safe');
  const refusals: [line: string, detail: string, key?: string][] = [
    [`${finish}&unrecoverable=true`, 'unrecoverable: requires error'],
    [`${finish}&unrecoverable=true&error=x&delay=1s`, 'unrecoverable: cannot be combined'],
    [`${finish}&delay=`, 'delay: must be a duration'],
    ['DELETE /v1/jobs/safe', 'receipt: is required'],
    ['DELETE /v1/jobs/safe?id=a', 'id: is not a parameter'],
    ['DELETE /v1/job/safe', 'id: is required'],
    ['DELETE /v1/job/safe?id=', 'id: must not be empty'],
    ['POST /v1/job-retries/safe', 'id: is required'],
    ['POST /v1/jobs/safe?worker=', 'worker: must be'],
    [`POST /v1/jobs/safe?worker=${'%C3%BC'.repeat(101)}`, 'worker: must be'],
    ['GET /v1/jobs/safe?cursor=null', 'cursor: must be'],
    ['GET /v1/jobs/safe?state=failed', 'state: must be one of'],
  ];
  for (const [line, detail, key] of refusals)
    expect(await json(line, undefined, key), line).toMatchObject({
      status: 400,
      detail: expect.stringContaining(detail),
    });
  expect(await json(finish)).toEqual({ state: 'done' });
});

test('cancelling a running job makes its receipt stale', async () => {
  const finish = await start('cancel');
  expect(await json('DELETE /v1/job/cancel?id=a')).toEqual({ removed: true });
  expect(await json('DELETE /v1/job/cancel?id=a')).toEqual({ removed: false });
  expect((await call(`${finish}&error=x`)).status).toBe(409);
  expect(await get('cancel')).toMatchObject({ status: 404, code: 'NOT_FOUND' });
});

test('a dead letter runs again when it is retried, or when its id is added', async () => {
  const kill = async () => call(`${await start('dead', 'retries=0')}&error=x`);
  await kill();
  expect(await json('GET /v1/jobs/dead?state=dead')).toEqual({ jobs: [await get('dead')] });
  expect(await json('POST /v1/job-retries/dead?id=a')).toEqual({ id: 'a' });
  expect((await call('POST /v1/job-retries/dead?id=a')).status).toBe(404);
  expect(await count('dead')).toMatchObject({ waiting: 1, dead: 0, oldestId: 'a' });
  await kill();
  expect(await json('POST /v1/queues/dead?id=a', 2)).toEqual({
    id: 'a',
    added: true,
    state: 'waiting',
  });
});

test('a wait ends when the queue is idle, its time is up, or its client hangs up', async () => {
  const finish = await start('idle');
  expect(await json('GET /v1/queues/idle?wait=0s')).toMatchObject({ running: 1, idle: false });
  const socket = await gateway.send(requestHead('GET /v1/queues/idle?wait=60s'));
  const waiting = json('GET /v1/queues/idle?wait=60s');
  await waitForLongRequests(2);
  socket.destroy();
  await waitForLongRequests(1);
  await call(`${finish}&delay=1h`);
  expect(await waiting).toEqual({ ...EMPTY, delayed: 1, idle: true });
});

test.each(['GET /v1/queues/long', 'GET /v1/jobs/long?state=running'])(
  'a client that hangs up during %s is no failure of the gateway',
  async (line) => {
    const jobs = Array.from({ length: 1_000 }, (_, data) => ({ data }));
    expect(await json('POST /v1/job-batches/long', { jobs })).toEqual({ added: 1_000 });
    const socket = await gateway.send(requestHead(line));
    socket.end();
    // This request reads as much, and so ends after the first.
    expect((await call(line)).status).toBe(200);
    expect(gateway.log.filter((each) => each['code'] === 'CANCELLED')).toEqual([]);
  },
);

test('a repeated cancel with an Idempotency-Key leaves a newer job with the id alone', async () => {
  for (const data of [1, 2]) {
    await json('POST /v1/queues/again?id=a', data);
    expect(await json('DELETE /v1/job/again?id=a', undefined, 'cancel')).toEqual({ removed: true });
  }
  expect(await get('again')).toMatchObject({ data: 2 });
});

test('SIGTERM ends a wait', async () => {
  await start('stop');
  const waiting = json('GET /v1/queues/stop?wait=60s');
  await waitForLongRequests(1);
  const stopped = gateway.stop();
  expect(await waiting).toMatchObject({ idle: false });
  expect((await stopped).code).toBe(0);
});

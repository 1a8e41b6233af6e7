// Sends requests with an Idempotency-Key, and repeats of them, through two gateways.
//
// The gateway stores the result of such a request in a marker, the key `idempotency/IDENTITY/KEY`,
// and replays it for each repeat. The first gateway keeps markers for the default of 24 hours, and
// the second for one hour.

import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { connect, type Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { Gateway, type HttpOptions } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlOk } from '../../support/kvctl.js';
import { PATIENT } from '../../support/patient.js';
import { collect } from '../../support/set-access.js';

let cluster: InProcessCluster;
let gateways: [Gateway, Gateway];
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(3);
  gateways = await Promise.all([
    Gateway.startWithMetrics(cluster.endpoints),
    Gateway.startWithMetrics(cluster.endpoints, ['--idempotency-ttl', '1h']),
  ]);
  kv = await connect({ endpoints: cluster.endpoints, ...PATIENT });
});
afterAll(async () => {
  await Promise.all([...gateways.map((gateway) => gateway.stop()), kv.close()]);
  await cluster[Symbol.asyncDispose]();
});

/** Sends a request with the Idempotency-Key `key`. An even `via` selects the first gateway. */
function send(via: number, key: string, line: string, { body, headers }: HttpOptions = {}) {
  const gateway = gateways[via % 2] as Gateway;
  return gateway.call(line, { body, headers: { ...headers, 'idempotency-key': key } });
}

const waitingJobs = async (queue: string) => (await kv.queue(queue).stats()).waiting;
const PURCHASE = JSON.stringify([
  { op: 'put', key: 'purchase', value: 'paid' },
  { op: 'add', queue: 'purchases', data: 1 },
  { op: 'append', stream: 'purchases', events: [1] },
]);

describe('repeats that race through two gateways', () => {
  test.each<[string, HttpOptions, () => Promise<number>]>([
    ['POST /v1/counters/n', {}, () => kv.counter('n').get()],
    ['POST /v1/queues/plain', { body: '{}' }, () => waitingJobs('plain')],
    ['POST /v1/queues/named?id=a', { body: '{}' }, () => waitingJobs('named')],
    ['POST /v1/streams/any', { body: '[1]' }, () => kv.stream('any').length()],
    ['POST /v1/streams/first?expected=0', { body: '[1]' }, () => kv.stream('first').length()],
    ['POST /v1/transactions', { body: PURCHASE }, () => waitingJobs('purchases')],
    ['PUT /v1/keys/any?ttl=1h', { body: '1' }, async () => Number(await kv.get('any'))],
    [
      'PUT /v1/keys/new?ttl=1h',
      { body: '1', headers: { 'if-none-match': '*' } },
      async () => Number(await kv.get('new')),
    ],
  ])('apply %s once, and all get its result', async (line, options, countEffects) => {
    const responses = await Promise.all(
      Array.from({ length: 8 }, (_, via) => send(via, line, line, options)),
    );
    const results = responses.map(({ status, text, headers }) => [status, text, headers.etag]);
    expect(results).toEqual(results.map(() => [200, ...(results[0] ?? []).slice(1)]));
    expect(responses.filter(({ headers }) => !headers['idempotent-replayed'])).toHaveLength(1);
    expect(await countEffects()).toBe(1);
  });
});

test('concurrent additions with and without an Idempotency-Key each get their own value', async () => {
  const responses = await Promise.all(
    Array.from({ length: 60 }, (_, n) =>
      n % 3 === 0
        ? gateways[0].call('POST /v1/counters/mixed')
        : send(n, `mixed-${n}`, 'POST /v1/counters/mixed'),
    ),
  );
  expect(new Set(responses.map(({ json }) => json['value'])).size).toBe(60);
  expect(await kv.counter('mixed').get()).toBe(60);
});

test("an addition keeps the counter's expiry, and adding 0 creates nothing", async () => {
  await send(0, 'ttl-1', 'POST /v1/counters/ttl?ttl=1h');
  const { expiresAtMs = 0 } = (await kv.getEntry('ttl')) ?? {};
  await send(0, 'ttl-2', 'POST /v1/counters/ttl?ttl=9d');
  expect(await kv.getEntry('ttl')).toMatchObject({ value: '2', expiresAtMs });
  expect((await send(0, 'zero', 'POST /v1/counters/zero?delta=0')).json).toEqual({ value: 0 });
  expect(await kv.get('zero')).toBeUndefined();
});

test('keepTtl keeps the expiry with and without an Idempotency-Key, as --keep-ttl does', async () => {
  const line = 'PUT /v1/keys/code?keepTtl=true&ttl=9d';
  const created = await gateways[0].call('PUT /v1/keys/code?ttl=1h');
  const { expiresAt } = created.json;
  const plain = await gateways[0].call(line, { headers: { 'if-match': created.headers.etag } });
  expect(plain.json).toMatchObject({ expiresAt });
  const options = { body: '1', headers: { 'if-match': plain.headers.etag } };
  for (const via of [0, 1])
    expect((await send(via, 'code', line, options)).json).toMatchObject({ expiresAt });
  for (const command of ['cas code 1 2', 'put code 3 --if-value 2'])
    await kvctlOk(`${command} --keep-ttl --timeout 40s`, { endpoints: cluster.endpoints });
  expect(await kv.getEntry('code')).toMatchObject({
    value: '3',
    expiresAtMs: Date.parse(expiresAt as string),
  });
});

const createLate = (via: number) =>
  send(via, 'late', 'PUT /v1/keys/late?ttl=1h', { headers: { 'if-none-match': '*' } });

test('a late repeat does not undo a later write, and the result has the stored version', async () => {
  const first = await createLate(0);
  const { etag } = first.headers;
  expect((await gateways[0].call('GET /v1/keys/late')).headers).toMatchObject({
    etag,
    'quorate-expires-at': first.json['expiresAt'],
  });
  const remove = (via: number) =>
    send(via, 'late-delete', 'DELETE /v1/keys/late', { headers: { 'if-match': etag } });
  const deleted = await remove(0);
  expect(await createLate(1)).toMatchObject({ status: 200, text: first.text });
  expect(await remove(1)).toMatchObject({ status: 200, text: deleted.text });
  expect(await kv.get('late')).toBeUndefined();
});

test.each(['PUT', 'DELETE'])(
  'a repeated %s without a condition does not undo a later write',
  async (method) => {
    const line = `${method} /v1/keys/order?consistency=QUORUM`;
    const first = await send(0, method, line);
    await gateways[1].call('PUT /v1/keys/order?consistency=LINEARIZABLE', { body: 'later' });
    expect(await send(1, method, line)).toMatchObject({
      status: 200,
      text: first.text,
      headers: { 'idempotent-replayed': 'true' },
    });
    expect(await kv.get('order')).toBe('later');
  },
);

test('every route that writes looks at its Idempotency-Key', async () => {
  await send(0, 'used', 'POST /v1/counters/used');
  const { etag = '' } = (await gateways[0].call('GET /v1/keys/used')).headers;
  const values: Record<string, string> = {
    token: etag.replaceAll('"', ''),
    receipt: 'a.a.1.1000.0.0',
  };
  type Operation = {
    parameters: { name: string; in: string; required: boolean }[];
    requestBody?: object;
  };
  const { paths } = (await gateways[0].call('GET /openapi.json')).json;
  const statuses: Record<string, number> = {};
  const refusing: string[] = [];
  for (const [path, operations] of Object.entries(
    paths as Record<string, Record<string, Operation>>,
  ))
    for (const [method, { parameters, requestBody }] of Object.entries(operations)) {
      if (!parameters.some(({ name }) => name === 'idempotency-key')) {
        if (method !== 'get') refusing.push(`${method} ${path}`);
        continue;
      }
      const query = parameters
        .filter((each) => each.required && each.in === 'query')
        .map(({ name }) => `${name}=${values[name]}`);
      const line = `${method.toUpperCase()} ${path.replace(/\{\w+\}/, 'reused')}?${query.join('&')}`;
      const body =
        requestBody &&
        (path.includes('job-batches') ? '{"jobs":[]}' : '[{"op":"del","key":"reused"}]');
      statuses[line] = (await send(0, 'used', line, { body })).status;
    }
  expect(refusing).toEqual([]);
  expect(Object.keys(statuses).length).toBeGreaterThanOrEqual(12);
  expect(Object.entries(statuses).filter(([, status]) => status !== 422)).toEqual([]);
});

const acquire = (via: number) => send(via, 'acquire', 'POST /v1/locks/once?ttl=1h');

test('repeats get the same lock while it is held, and never take it again', async () => {
  const { token } = (await acquire(0)).json;
  expect(await acquire(1)).toMatchObject({
    json: { token },
    headers: { 'idempotent-replayed': 'true' },
  });
  const line = `/v1/locks/once?token=${token as string}`;
  for (const via of [0, 1])
    expect((await send(via, 'renew', `PUT ${line}`)).json).toMatchObject({ token });
  const releases = await Promise.all(
    [0, 1, 2, 3].map((via) => send(via, 'release', `DELETE ${line}`)),
  );
  for (const { json } of releases) expect(json).toEqual({ released: true });
  for (const { json } of [await acquire(0), await send(0, 'renew', `PUT ${line}`)])
    expect(json).toMatchObject({ status: 409, code: 'LOST' });
  expect((await gateways[0].call('GET /v1/locks/once')).json).toEqual({ held: false });
});

test('a request for a lock that was held can be repeated', async () => {
  const lock = await kv.lock('busy', { ttlMs: 3_600_000 });
  expect((await send(0, 'busy', 'POST /v1/locks/busy')).json).toMatchObject({ code: 'HELD' });
  await lock.release();
  expect((await send(1, 'busy', 'POST /v1/locks/busy')).status).toBe(200);
});

const claim = (via: number) => send(via, 'claim', 'POST /v1/jobs/claims?lease=1h&wait=60s');

test('claims that race get the same job, and the other jobs lose no attempt', async () => {
  for (const data of [1, 2, 3, 4]) await kv.queue('claims').add(data);
  const [first, ...others] = await Promise.all([0, 1, 2, 3].map(claim));
  for (const { text } of others) expect(text).toBe(first?.text);
  for (let left = 3; left > 0; left--)
    expect((await gateways[0].call('POST /v1/jobs/claims?wait=60s')).json).toMatchObject({
      attempt: 1,
    });
  await gateways[0].call(`DELETE /v1/jobs/claims?receipt=${first?.json['receipt'] as string}`);
  expect((await claim(0)).json).toMatchObject({ status: 409, code: 'LOST' });
});

/** Sends a copy of the request through each gateway, and calls `free` once both are waiting. */
async function waitTwice(line: string, free: () => Promise<unknown>) {
  const copies = Promise.all([send(0, line, line), send(1, line, line)]);
  for (const gateway of gateways)
    await eventually(
      'the copy waits',
      async () => (await gateway.metric('long_requests_in_flight')) === 1,
    );
  await free();
  let hasEnded = false;
  void copies.finally(() => (hasEnded = true));
  await eventually('both copies have ended, long before their wait does', () => hasEnded, 30_000);
  return copies;
}

test('a waiting copy of a claim stops waiting, and gets the job that another copy took', async () => {
  const line = 'POST /v1/jobs/awaited?lease=1h&wait=60s&retries=0';
  const [first, second] = await waitTwice(line, () => kv.queue('awaited').add(1));
  expect([first.status, second.text]).toEqual([200, first.text]);
  expect(await kv.queue('awaited').stats()).toMatchObject({ running: 1, dead: 0 });
});

test('a waiting copy of a request for a lock stops waiting, and gets the lock that another copy took', async () => {
  const lock = await kv.lock('awaited', { ttlMs: 3_600_000 });
  const copies = await waitTwice('POST /v1/locks/awaited?ttl=1h&wait=60s', () => lock.release());
  const { token } = (await gateways[0].call('GET /v1/locks/awaited')).json;
  for (const copy of copies) expect(copy).toMatchObject({ status: 200, json: { token } });
});

/** Returns when the lease of the queue's only job ends. */
async function readLeaseEnd(queue: string): Promise<number> {
  const [job] = await collect(kv.scan({ prefix: `queue/${queue}/` }));
  return (JSON.parse(job?.value ?? '') as { dueAtMs: number }).dueAtMs;
}

test.each(['POST', 'PUT'])(
  'a repeated %s of a job renews its lease, and gets 409 once another worker has the job',
  async (method) => {
    const queue = `renewed-${method}`;
    const path = `/v1/jobs/${queue}`;
    await kv.queue(queue).add(1);
    const claimLine = `POST ${path}?lease=1h&wait=60s`;
    const { receipt } = (await send(0, claimLine, claimLine)).json;
    const extendLine = `PUT ${path}?receipt=${receipt as string}`;
    const line = method === 'POST' ? claimLine : extendLine;
    const first = await send(0, line, line);
    const shorten = () => gateways[0].call(`${extendLine}&lease=100ms`);
    await shorten();
    const shortEndMs = await readLeaseEnd(queue);
    expect(await send(1, line, line)).toMatchObject({ status: 200, text: first.text });
    expect(await readLeaseEnd(queue)).toBeGreaterThan(shortEndMs + 3_000_000);
    await shorten();
    expect((await gateways[0].call(claimLine)).json).toMatchObject({ attempt: 2 });
    expect((await send(1, line, line)).json).toMatchObject({ status: 409, code: 'LOST' });
  },
);

test('a repeated claim or extension of a job does not shorten a later extension', async () => {
  await kv.queue('extended').add(1);
  const claimExtended = () => send(0, 'extended', 'POST /v1/jobs/extended?wait=60s');
  const { receipt } = (await claimExtended()).json;
  const line = `PUT /v1/jobs/extended?receipt=${receipt as string}`;
  await send(0, 'extend', `${line}&lease=1m`);
  await send(0, 'extend-more', `${line}&lease=1h`);
  const endMs = await readLeaseEnd('extended');
  expect((await send(1, 'extend', `${line}&lease=1m`)).json).toEqual({ leaseMs: 60_000 });
  expect((await claimExtended()).json).toMatchObject({ receipt });
  expect(await readLeaseEnd('extended')).toBe(endMs);
  expect((await gateways[0].call(line.replace('PUT', 'DELETE'))).json).toEqual({ state: 'done' });
});

test.each([
  // The job's final state, and the parameters of its claim and of the DELETE that finishes it.
  ['done', '', ''],
  ['delayed', '&backoff=1h', '&error=x'],
  ['dead', '&retries=0', '&error=x'],
])(
  'a repeated DELETE of a job reports it as %s again, and not a 409',
  async (state, terms, error) => {
    await kv.queue(state).add(1, { id: 'a' });
    // The POST claims the job, and returns a receipt that is valid for one DELETE.
    const { receipt } = (await gateways[0].call(`POST /v1/jobs/${state}?wait=60s${terms}`)).json;
    const line = `DELETE /v1/jobs/${state}?receipt=${receipt as string}${error}`;
    for (const via of [0, 1]) expect((await send(via, state, line)).json).toEqual({ state });
    // With a new Idempotency-Key the request is no repeat, and its receipt is stale.
    expect((await send(0, `${state}-again`, line)).status).toBe(409);
    expect(await kv.queue(state).stats()).toMatchObject({
      running: 0,
      delayed: Number(state === 'delayed'),
      dead: Number(state === 'dead'),
    });
  },
);

const createTaken = (via: number) =>
  send(via, 'taken', 'PUT /v1/keys/taken', { headers: { 'if-none-match': '*' } });

test('a repeat of a request whose condition failed also fails, even if the condition holds by then', async () => {
  await kv.put('taken', '');
  const first = await createTaken(0);
  await kv.delete('taken');
  expect(await createTaken(1)).toMatchObject({ status: 412, text: first.text });
  expect(await kv.get('taken')).toBeUndefined();
});

test('an Idempotency-Key is accepted for any spelling of its request, and refused for another request', async () => {
  await send(0, 'once', 'POST /v1/queues/once?id=a&delay=1m', { body: '1' });
  expect(
    (await send(1, '"once"', 'POST /v1/queues/once?delay=60s&id=%61', { body: '1' })).json,
  ).toEqual({
    id: 'a',
    added: true,
    state: 'delayed',
  });
  for (const [line, body] of [
    ['POST /v1/queues/once?id=a&delay=1m', '2'],
    ['POST /v1/queues/once?id=b&delay=1m', '1'],
    ['POST /v1/counters/once', ''],
    ['POST /v1/streams/once', '[1]'],
  ] as const)
    expect(await send(0, 'once', line, { body })).toMatchObject({
      status: 422,
      json: { code: 'KEY_REUSED', outcome: 'none' },
    });
  expect(await kv.get('once')).toBeUndefined();
  expect((await kv.queue('once').stats()).delayed).toBe(1);
});

test('a result expires after --idempotency-ttl, and a request without an Idempotency-Key stores none', async () => {
  const markers = kv.namespace('idempotency/anonymous/');
  for (const [via, hours] of [24, 1].entries()) {
    await send(via, `kept-${via}`, 'POST /v1/counters/kept');
    const entry = await markers.getEntry(`kept-${via}`);
    expect(((entry?.expiresAtMs ?? 0) - (entry?.version.wallMs ?? 0)) / 3_600_000).toBeCloseTo(
      hours,
      1,
    );
  }
  const before = await collect(markers.scan());
  await gateways[0].call('POST /v1/counters/kept');
  expect(await collect(markers.scan())).toHaveLength(before.length);
});

const puts = (length: number, value = '') =>
  JSON.stringify(Array.from({ length }, (_, n) => ({ op: 'put', key: `bad/${n}`, value })));

test.each([
  ['', 'POST /v1/counters/bad', '', 'idempotency-key: must be 1 to 255'],
  ['k'.repeat(256), 'POST /v1/counters/bad', '', 'idempotency-key: must be 1 to 255'],
  ['bad', 'PUT /v1/keys/bad?consistency=ALL', '', 'does not include ALL'],
  ['bad', 'PUT /v1/keys/bad', 'v'.repeat(2 ** 20), 'including the key that stores'],
  // These transactions are at the limits of 32 keys and 1 MiB, and leave no room for the marker.
  ['bad', 'POST /v1/transactions', puts(32), 'including the key that stores the Idempotency-Key'],
  ['bad', 'POST /v1/transactions', puts(1, 'v'.repeat(2 ** 20)), 'including the key that stores'],
])(
  'a request whose Idempotency-Key cannot be honored gets 400, and changes nothing (case %#)',
  async (key, line, body, detail) => {
    const { status, json } = await send(0, key, line, { body });
    expect([status, json['detail']]).toEqual([400, expect.stringContaining(detail)]);
    expect(await kv.count('bad')).toBe(0);
  },
);

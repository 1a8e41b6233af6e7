// Tests the gateway's routes over HTTP. `kv` is an SDK client of the same cluster, which sets up
// keys and checks what the routes have stored.
//
// The error code `LOST` means that a condition did not hold, or that a lock is no longer held. The
// outcome `none` means that a failed request had no effect.

import fc from 'fast-check';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { toProblem } from '../../../cli/gateway/problem.js';
import { ERROR_CODES, KvError, type ErrorCode } from '../../../src/core/errors.js';
import { bytesCodec, connect, type Kv } from '../../../src/index.js';
import { Gateway, type HttpOptions } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl } from '../../support/kvctl.js';
import { PATIENT } from '../../support/patient.js';

let cluster: InProcessCluster;
let gateway: Gateway;
let kv: Kv<string>;

beforeAll(async () => {
  // With four nodes, none of them holds every key.
  cluster = await InProcessCluster.start(4);
  gateway = await Gateway.start(cluster.endpoints);
  kv = await connect({ endpoints: cluster.endpoints, ...PATIENT });
});
afterAll(async () => {
  await Promise.all([gateway.stop(), kv.close()]);
  await cluster[Symbol.asyncDispose]();
});

const call = (line: string, options?: HttpOptions) => gateway.call(line, options);
/** Percent-encodes every byte. */
const encode = (key: Uint8Array) => Buffer.from(key).toString('hex').replaceAll(/../g, '%$&');
const transact = (body: string) => call('POST /v1/transactions', { body });
/** An arbitrary, well-formed version. */
const VERSION = '01a2c9eb7671-0000-59046adc912609b1';

describe('a key', () => {
  test('and its value may be any bytes', async () => {
    const awkward = ['.', '..', '/', 'a/../b', '%2F', '?#+ \n', 'é'.repeat(2_048)];
    const examples = awkward.map(
      (key) => [Buffer.from(key), Buffer.alloc(0)] as [Buffer<ArrayBuffer>, Buffer<ArrayBuffer>],
    );
    const law = fc.asyncProperty(
      fc.uint8Array({ minLength: 1 }),
      fc.uint8Array(),
      async (key, body) => {
        const path = `/v1/keys/${encode(key)}`;
        const { etag } = (await call(`PUT ${path}`, { body })).headers;
        expect(await kv.withCodec(bytesCodec).get(key)).toEqual(new Uint8Array(body));
        expect(await call(`GET ${path}`)).toMatchObject({
          bytes: Buffer.from(body),
          headers: { etag },
        });
        expect((await call(`GET /v1/keys?prefix=${encode(key)}&limit=1`)).json).toMatchObject({
          // An ETag is the version in quotes.
          entries: [{ version: etag?.slice(1, -1) }],
        });
        await call(`DELETE ${path}`);
        expect(await call(`GET ${path}`)).toMatchObject({
          status: 404,
          json: { code: 'NOT_FOUND' },
        });
      },
    );
    await fc.assert(law, { seed: 1, numRuns: 40, examples });
  });

  test.each(['x/../y', '../../health/live', '/x//y/', 'x+y', 'x\\y', 'x:y;z*'])(
    'such as %s is not normalized as a URL path',
    async (key) => {
      await call(`PUT /v1/keys/${key}`, { body: 'raw' });
      expect(await kv.get(key)).toBe('raw');
    },
  );

  test('is never served as HTML', async () => {
    const headers = { 'content-type': 'text/html', accept: 'text/html' };
    await call('PUT /v1/keys/page.html', { body: '<html>', headers });
    for (const method of ['GET', 'HEAD'])
      expect((await call(`${method} /v1/keys/page.html`, { headers })).headers).toMatchObject({
        'content-type': 'application/octet-stream',
        'content-length': '6',
        'x-content-type-options': 'nosniff',
      });
  });

  test.each([{}, { 'if-none-match': '*' }])(
    'gets its TTL if it is put with the headers %j',
    async (headers) => {
      const path = `/v1/keys/ttl${Object.keys(headers).length}`;
      const { writtenAt, expiresAt } = (await call(`PUT ${path}?ttl=10d`, { headers })).json;
      expect(
        (Date.parse(expiresAt as string) - Date.parse(writtenAt as string)) / 86_400_000,
      ).toBeCloseTo(10);
      expect((await call(`GET ${path}`)).headers['quorate-expires-at']).toBe(expiresAt);
    },
  );

  test('is written only if its condition holds', async () => {
    const create = { body: '1', headers: { 'if-none-match': '*' } };
    const first = await call('PUT /v1/keys/cas', create);
    const lost = await call('PUT /v1/keys/cas', create);
    expect(lost).toMatchObject({
      status: 412,
      json: { code: 'LOST', version: first.json['version'] },
    });
    expect(await kv.outcome(lost.json['requestId'] as string)).toMatchObject({ result: 'lost' });
    const headers = { 'if-match': first.headers.etag };
    const { etag } = (await call('PUT /v1/keys/cas', { body: '2', headers })).headers;
    for (const method of ['PUT', 'DELETE', 'GET'])
      expect((await call(`${method} /v1/keys/cas`, { headers })).status).toBe(412);
    expect((await call('GET /v1/keys/cas', { headers: { 'if-none-match': etag } })).status).toBe(
      304,
    );
    expect(await kv.get('cas')).toBe('2');
    await call('DELETE /v1/keys/cas', { headers: { 'if-match': etag } });
    expect(await kv.get('cas')).toBeUndefined();
  });
});

/** Follows the cursors of a list. Returns one string per page: the last character of each key. */
async function listPages(query: string): Promise<string[]> {
  const pages: string[] = [];
  for (let cursor: unknown = ''; typeof cursor === 'string';) {
    const { json } = await call(`GET /v1/keys?${query}&cursor=${cursor}`);
    pages.push((json['entries'] as { key: string }[]).map(({ key }) => key.at(-1)).join(''));
    cursor = json['cursor'];
  }
  return pages;
}

test('a list is cut into pages by count and by size, in both directions', async () => {
  // Three of these values fit into a page, but four do not.
  await kv.putMany([1, 2, 3, 4].map((n) => [`a list/${n}`, 'v'.repeat(300_000)]));
  expect(await listPages('prefix=a+list/&limit=2')).toEqual(['12', '34']);
  expect(await listPages('prefix=a%20list/&reverse=true')).toEqual(['432', '1']);
  expect(await listPages('prefix=nothing')).toEqual(['']);
});

test('a list begins at a start key in either direction, and can omit the values', async () => {
  await kv.putMany([1, 2, 4, 5].map((n) => [`start/${n}`, 'v']));
  await kv.putMany(['start', 'start0'].map((key) => [key, 'outside']));
  expect(await listPages('prefix=start/&start=start/2&limit=2')).toEqual(['24', '5']);
  expect(await listPages('prefix=start/&start=start/3')).toEqual(['45']);
  expect(await listPages('prefix=start/&start=start/4&reverse=true&limit=2')).toEqual(['42', '1']);
  const { entries } = (await call('GET /v1/keys?start=start/5&keysOnly=true&limit=1')).json;
  expect(entries).toEqual([
    { key: 'start/5', version: expect.any(String), writtenAt: expect.any(String) },
  ]);
});

const writePair = (value: string) =>
  kv.transaction().put('pair/a', value).put('pair/b', value).commit();

test('a snapshot never shows half of a transaction', async () => {
  await writePair('0');
  for (let n = 1; n <= 20; n++) {
    const [{ json }] = await Promise.all([
      call('GET /v1/snapshot?key=pair/b&key=pair/none&key=pair/a'),
      writePair(String(n)),
    ]);
    const [first] = json['entries'] as [{ value: string }];
    expect(json['entries']).toMatchObject([
      { key: 'pair/b' },
      { key: 'pair/a', value: first.value },
    ]);
  }
});

test('concurrent snapshots of 32 keys each succeed, but one with over 4 MiB of values is refused', async () => {
  const keys = Array.from({ length: 32 }, (_, n) => `many/${n}`);
  await kv.putMany(keys.map((key) => [key, '']));
  const statusOf = async () => (await call(`GET /v1/snapshot?key=${keys.join('&key=')}`)).status;
  expect(await Promise.all([1, 2, 3, 4].map(statusOf))).toEqual([200, 200, 200, 200]);
  await kv.putMany(keys.slice(0, 5).map((key) => [key, 'v'.repeat(2 ** 20)]));
  expect(await statusOf()).toBe(413);
});

test('a stream is appended to, and read in pages until it is trimmed', async () => {
  const path = '/v1/streams/log?namespace=shop/';
  const append = (expected: number) =>
    call(`POST ${path}&expected=${expected}`, { body: '[0,1,2]' });
  expect((await append(0)).json).toEqual({ length: 3 });
  expect(await append(0)).toMatchObject({ status: 409, json: { code: 'LOST', length: 3 } });
  const read = async (query: string) => (await call(`GET ${path}&${query}`)).json;
  const [first, second, third] = [0, 1, 2].map((position) => ({ position, event: position }));
  const cursor = expect.any(String) as unknown;
  expect(await read('limit=2')).toEqual({ events: [first, second], next: 2, cursor });
  expect(await read('limit=2&from=2')).toEqual({ events: [third], cursor });
  expect(await read('limit=2&reverse=true')).toEqual({ events: [third, second], next: 0, cursor });
  expect(await read('from=3')).toEqual({ events: [] });
  await kv.namespace('shop/').stream('log').trim({ before: 2 });
  expect(await read('from=1')).toMatchObject({ status: 410, code: 'TRIMMED', oldest: 2 });
  expect(await read('')).toEqual({ events: [third], cursor });
});

const readCart = (query: string) => call(`GET /v1/streams/cart?${query}`);

test('a cursor pages through a stream, and is refused once the stream was deleted', async () => {
  const cursorOf = async (query: string) =>
    ((await readCart(query)).json as { cursor: string }).cursor;
  await kv.stream('cart').append(['a', 'b', 'c']);
  const cursor = await cursorOf('limit=2');
  expect((await readCart(`cursor=${cursor}`)).json).toMatchObject({ events: [{ event: 'c' }] });
  expect((await readCart(`cursor=${cursor}&reverse=true`)).json).toMatchObject({
    events: [{ event: 'a' }],
  });
  const end = await cursorOf(`cursor=${cursor}`);
  expect((await readCart(`cursor=${end}`)).json).toEqual({ events: [], cursor: end });
  for (const query of ['cursor=2', `cursor=${cursor}&from=2`])
    expect((await readCart(query)).status).toBe(400);
  await kv.stream('cart').delete();
  await kv.stream('cart').append(['w', 'x', 'y', 'z']);
  expect(await readCart(`cursor=${cursor}`)).toMatchObject({
    status: 410,
    json: { code: 'REPLACED' },
  });
  expect(await readCart('from=0')).toMatchObject({ status: 410, json: { code: 'REPLACED' } });
  await kv.deletePrefix('stream/cart/#at-oldest');
  expect((await readCart('')).json).toMatchObject({
    advice: expect.stringContaining('kvctl stream repair cart'),
  });
});

/**
 * A transaction that puts a key, adds the same job twice, and appends to a stream of this length.
 */
const sale = (expected: number) =>
  JSON.stringify([
    { op: 'put', key: 'sale', value: String(expected) },
    { op: 'add', queue: 'sales', data: expected, id: 'a' },
    { op: 'add', queue: 'sales', data: expected, id: 'a' },
    { op: 'append', stream: 'sales', events: [expected], expected },
  ]);

test('a transaction adds jobs and appends events atomically, also in kvctl', async () => {
  const viaKvctl = (expected: number) =>
    kvctl('transact -o json', { endpoints: cluster.endpoints, input: sale(expected) });
  // The stream is empty, so expecting the length 1 fails. In kvctl, that is the exit code 4.
  expect(await transact(sale(1))).toMatchObject({
    status: 409,
    json: { stream: 'sales', length: 0 },
  });
  const dryRun = await kvctl('transact --dry-run', {
    endpoints: cluster.endpoints,
    input: sale(0),
  });
  expect(dryRun.stderr).toContain('append 1 event to the stream "sales"');
  const failed = await viaKvctl(1);
  expect([failed.code, JSON.parse(failed.stdout)]).toMatchObject([
    4,
    { stream: 'sales', length: 0 },
  ]);
  expect([await kv.get('sale'), await kv.count('queue/sales/')]).toEqual([undefined, 0]);
  expect((await transact(sale(0))).json).toMatchObject({
    jobs: [{ id: 'a', added: true }, { added: false }],
    appends: [{ length: 1 }],
  });
  expect(JSON.parse((await viaKvctl(1)).stdout)).toMatchObject({
    jobs: [{ added: false, state: 'waiting' }, { added: false }],
    appends: [{ length: 2 }],
  });
});

test("a lock's holder can be seen until it is released, or its time has run out", async () => {
  const holder = async (name: string) => (await call(`GET /v1/locks/${name}`)).json;
  const lock = await kv.lock('seen', { as: 'nightly', ttlMs: 3_600_000 });
  expect(await holder('seen')).toMatchObject({ held: true, as: 'nightly', token: lock.token });
  await lock.release();
  expect(await holder('seen')).toEqual({ held: false });
  await call('POST /v1/locks/expired?ttl=100ms');
  await expect.poll(() => holder('expired')).toEqual({ held: false });
});

test('a watch delivers the keys of all nodes, and resumes on another gateway', async () => {
  const keys = Array.from({ length: 40 }, (_, n) => `watch/${n}`).toSorted();
  await kv.put('watch/old', '');
  await using other = await Gateway.start(cluster.endpoints);
  using first = await other.watch('prefix=watch/&all=true');
  // With `all=true`, a watch begins with `reset`, followed by the existing keys.
  expect(first.events[0]?.type).toBe('reset');
  await kv.putMany(keys.map((key) => [key, 'two\n\nlines']));
  await expect.poll(first.keys).toEqual([...keys, 'watch/old']);
  expect(first.events.find(({ key }) => key === 'watch/0')?.value).toBe('two\n\nlines');
  expect((await other.stop()).code).toBe(0);
  await kv.put('watch/missed', '');
  // The second argument is the Last-Event-ID to resume from.
  using second = await gateway.watch('prefix=watch/', first.events.at(-1)?.id);
  await expect.poll(second.keys).toContain('watch/missed');
  await kv.delete('watch/old');
  await expect
    .poll(() => second.events)
    .toContainEqual(expect.objectContaining({ type: 'delete', key: 'watch/old' }));
});

test('a transaction is an array or JSON lines, and writes nothing if a check fails', async () => {
  const check = '{"op":"check","key":"tx/1","absent":true}';
  const committed = await transact(
    `\uFEFF${check}\r\n{"op":"put","key":"tx/1","value":{"base64":"aGk="}}\r\n`,
  );
  expect(committed.json).toMatchObject({ committed: true, written: 1, deleted: 0 });
  expect(await transact(`[${check},{"op":"put","key":"tx/2","value":""}]`)).toMatchObject({
    status: 409,
    json: { code: 'LOST', key: 'tx/1', version: committed.json['version'] },
  });
  expect(await kv.getMany(['tx/1', 'tx/2'])).toEqual(['hi', undefined]);
});

describe('together with the SDK', () => {
  test('a counter gives every addition its own value', async () => {
    const add = async (n: number) =>
      n % 2 ? kv.counter('n').add() : (await call('POST /v1/counters/n')).json['value'];
    expect(new Set(await Promise.all(Array.from({ length: 20 }, (_, n) => add(n)))).size).toBe(20);
    expect((await call('POST /v1/counters/n?delta=-21&ttl=1h')).json).toEqual({ value: -1 });
    expect(await kv.getEntry('n')).toHaveProperty('expiresAtMs');
  });

  test('a lock outlives its gateway, and its token cannot affect the next holder', async () => {
    const shop = kv.namespace('shop/');
    const path = '/v1/locks/report?namespace=shop/';
    await using other = await Gateway.start(cluster.endpoints);
    const token = (await other.call(`POST ${path}&ttl=1h`)).json['token'] as string;
    await other.stop();
    expect(await shop.tryLock('report')).toBeUndefined();
    const renewals = await Promise.all([1, 2, 3].map(() => call(`PUT ${path}&token=${token}`)));
    // A lock is valid for 90 % of its TTL of one hour.
    for (const { json } of renewals) expect(json).toEqual({ token, validForMs: 3_240_000 });
    const waiting = shop.lock('report', { ttlMs: 3_600_000 });
    expect((await call(`DELETE ${path}&token=${token}`)).json).toEqual({ released: true });
    const next = await waiting;
    expect(next.token > token).toBe(true);
    expect(await call(`PUT ${path}&token=${token}`)).toMatchObject({
      status: 409,
      json: { code: 'LOST' },
    });
    expect((await call(`DELETE ${path}&token=${token}`)).json).toEqual({ released: false });
    expect(await call(`POST ${path}`)).toMatchObject({
      status: 409,
      json: { code: 'HELD', retryable: true },
    });
    const last = call(`POST ${path}&wait=60s`);
    expect(await next.release()).toBe(true);
    expect(((await last).json['token'] as string) > next.token).toBe(true);
  });

  test('a lock that is not renewed is taken over, but only after validForMs', async () => {
    // The second request takes the lock over from the first, and the SDK from the second.
    await call('POST /v1/locks/short?ttl=1s&wait=60s');
    const sentAtMs = performance.now();
    const { json } = await call('POST /v1/locks/short?ttl=1s&wait=60s');
    await using _ = await kv.lock('short');
    expect(performance.now() - sentAtMs).toBeGreaterThan(json['validForMs'] as number);
  });

  test('a job is deduplicated by its id, and reaches a worker', async () => {
    const path = '/v1/queues/mail?namespace=shop/';
    expect((await call(`POST ${path}&id=1`, { body: '{"to":"é"}' })).json).toEqual({
      id: '1',
      added: true,
      state: 'waiting',
    });
    expect((await call(`POST ${path}&id=1`, { body: '2' })).json).toMatchObject({ added: false });
    expect((await call(`POST ${path}&delay=1h`, { body: 'null' })).json).toMatchObject({
      state: 'delayed',
    });
    const seen: unknown[] = [];
    await using _ = kv
      .namespace('shop/')
      .queue('mail')
      .work((data) => seen.push(data));
    await expect.poll(() => seen).toEqual([{ to: 'é' }]);
  });
});

describe('an error', () => {
  test.each<[string, string, HttpOptions?]>([
    [
      'PUT /v1/keys/bad?tll=1s',
      'tll: is not a parameter of this request, which takes consistency, ttl',
    ],
    ['PUT /v1/keys/bad?ttl=30', 'ttl: must be a duration with a unit'],
    ['PUT /v1/keys/bad?ttl=1s&ttl=2s', 'ttl: must be given only once'],
    ['PUT /v1/keys/bad?keepTtl=true', 'keepTtl: requires If-Match'],
    ['PUT /v1/keys/bad?key=other', 'key: is not a parameter'],
    ['PUT /v1/keys/bad?consistency=most', 'consistency: must be one of ONE'],
    ['PUT /v1/keys/bad%', 'key: has a %'],
    ['PUT /v1/keys/bad', 'if-match: must be one ETag', { headers: { 'if-match': '' } }],
    ['PUT /v1/keys/bad', 'if-none-match: must be *', { headers: { 'if-none-match': VERSION } }],
    [
      'PUT /v1/keys/bad',
      'cannot be combined',
      { headers: { 'if-match': VERSION, 'if-none-match': '*' } },
    ],
    [
      'PUT /v1/keys/bad?consistency=ONE',
      'always LINEARIZABLE',
      { headers: { 'if-none-match': '*' } },
    ],
    ['PUT /v1/keys/bad', 'content-encoding: ', { headers: { 'content-encoding': 'gzip' } }],
    ['GET /v1/keys?limit=1001', 'limit: must be an integer from 1 to 1000'],
    ['GET /v1/keys?reverse=yes', 'reverse: must be true or false'],
    ['GET /v1/keys?cursor=None', 'cursor: must be the cursor of the previous page'],
    ['GET /v1/keys?prefix=b&cursor=1.YQ', 'cursor: belongs to another prefix'],
    ['GET /v1/watch', 'last-event-id: ', { headers: { 'last-event-id': '7' } }],
    ['POST /v1/counters/bad', 'body: must be empty', { body: '{"delta":5}' }],
    ['POST /v1/counters/bad', 'if-match: is not supported', { headers: { 'if-match': VERSION } }],
    ['POST /v1/counters/bad?delta=1.5', 'delta: must be an integer'],
    ['GET /v1/keys?prefix=a/&start=b', 'start: must be a whole key'],
    ['GET /v1/snapshot', 'key: is required'],
    ['PUT /v1/jobs/bad?receipt=None', 'receipt: must be the receipt of a claim'],
    ['POST /v1/queues/bad?keepId=1h', 'keepId: requires id', { body: '1' }],
    ['POST /v1/streams/bad', 'body: must be a JSON array', { body: '{}' }],
    ['POST /v1/streams/bad', 'cannot encode it', { body: '['.repeat(9e4) + ']'.repeat(9e4) }],
    ['POST /v1/transactions', 'data: is required', { body: '[{"op":"add","queue":"bad"}]' }],
    [
      'POST /v1/transactions',
      'the number 9007199254740993 is beyond',
      { body: '[{"op":"append","stream":"bad","events":[9007199254740993]}]' },
    ],
    [
      'POST /v1/transactions',
      'ttl: is not a field of a job',
      { body: '[{"op":"add","queue":"bad","data":1,"ttl":"1s"}]' },
    ],
    ['POST /v1/locks/%FF', 'name: must be UTF-8'],
    ['DELETE /v1/locks/bad', 'token: is required'],
    ['POST /v1/queues/bad', 'body: must be JSON', { body: 'to=ada' }],
    [
      'POST /v1/queues/bad',
      'the number 9007199254740993 is beyond',
      { body: '{"id":9007199254740993}' },
    ],
    ['POST /v1/queues/bad', 'would be rounded', { body: '0.12345678901234567890' }],
    ['POST /v1/streams/bad', 'the field "a" twice', { body: '[{"a":1,"a":2}]' }],
    [
      'POST /v1/transactions',
      'the field "key" twice',
      { body: '[{"op":"put","key":"bad","key":"bad2","value":""}]' },
    ],
    [
      'PUT /v1/keys/bad',
      'if-unmodified-since: is not supported',
      { headers: { 'if-unmodified-since': 'Thu, 01 Jan 2026 00:00:00 GMT' } },
    ],
    [
      'PUT /v1/keys/bad',
      'quorate-expires-at: is not supported',
      { headers: { 'quorate-expires-at': '2099-01-01T00:00:00Z' } },
    ],
    [
      'PUT /v1/keys/bad',
      'idempotency-key: must be given only once',
      { headers: { 'idempotency-key': ['a', 'b'] } },
    ],
    ['GET /v1/keys?prefix=%FFquorate/', 'prefix: is reserved'],
    ['GET /v1/watch?prefix=%FFquorate/', 'prefix: is reserved'],
    ['GET /v1/streams/bad?from=1&cursor=a', 'cursor: '],
    [
      'POST /v1/transactions',
      'body.0.tll: ',
      { body: '[{"op":"put","key":"bad","value":"","tll":"1s"}]' },
    ],
    [
      'POST /v1/transactions',
      'ends in the middle',
      { body: '[{"op":"put","key":"bad","value":""},' },
    ],
  ])('for the invalid request %s says "%s"', async (line, detail, options) => {
    const response = await call(line, options);
    expect(response).toMatchObject({
      status: 400,
      headers: { 'content-type': 'application/problem+json' },
      json: { status: 400, code: 'INVALID_ARGUMENT', outcome: 'none', retryable: false },
    });
    expect(response.json['detail']).toContain(detail);
    expect(await kv.get('bad')).toBeUndefined();
  });

  test('distinguishes a wrong path or method from a missing key', async () => {
    expect(await call('DELETE /v1/keys/')).toMatchObject({
      status: 404,
      json: { code: 'NO_ROUTE' },
    });
    expect(await call('POST /v1/keys/a')).toMatchObject({
      status: 405,
      headers: { allow: 'GET, PUT, DELETE' },
    });
  });

  test('with an unknown outcome has a 5xx status, and keeps its request id', () => {
    for (const code of Object.keys(ERROR_CODES) as ErrorCode[]) {
      const problem = toProblem(new KvError(code, 'test', { outcome: 'unknown', requestId: 'id' }));
      expect(problem).toMatchObject({ code, outcome: 'unknown', requestId: 'id' });
      expect(problem.advice).toMatch(/may have taken effect.*kvctl outcome/);
      expect(problem.status).toBeGreaterThanOrEqual(500);
    }
  });
});

test("the advice for a timeout keeps its cause, and names the gateway's flag", () => {
  const advice = 'The key is busy. Wait, or raise timeoutMs.';
  expect(toProblem(new KvError('TIMED_OUT', 'test', { advice })).advice).toBe(
    "The key is busy. Wait, or raise the gateway's --timeout.",
  );
  expect(toProblem(new KvError('TIMED_OUT', 'test')).advice).toContain("the gateway's --timeout");
});

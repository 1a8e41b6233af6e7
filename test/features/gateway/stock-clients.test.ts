// Tests the behavior that proxies, load balancers and the HTTP clients of other languages rely on.
//
// `gateway.call` sends a whole request, and `gateway.open` leaves its response unread.
// `gateway.send` writes raw text to a new socket.

import { once } from 'node:events';
import { text } from 'node:stream/consumers';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { connect, type Kv } from '../../../src/index.js';
import { collectEvents, Gateway, requestHead } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { PATIENT } from '../../support/patient.js';

let cluster: InProcessCluster;
let gateway: Gateway;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(4);
  gateway = await Gateway.start(cluster.endpoints, ['--allow-host', 'KV.example,kv']);
  kv = await connect({ endpoints: cluster.endpoints, ...PATIENT });
});
afterAll(async () => {
  await Promise.all([gateway.stop(), kv.close()]);
  await cluster[Symbol.asyncDispose]();
});

test.each([
  'HTTP/1.0',
  'HTTP/1.1\r\nconnection: close',
  'HTTP/1.0\r\nhost: 10.0.0.1',
  'HTTP/1.0\r\nhost: not a [host',
])('only the health routes accept a request without an allowed Host, as in %j', async (head) => {
  const get = async (path: string) => text(await gateway.send(`GET ${path} ${head}\r\n\r\n`));
  expect(await get('/health/ready')).toMatch(/^HTTP\/1.1 200/);
  expect(await get('/v1/keys')).toMatch(/^HTTP\/1.1 403.*--allow-host/s);
});

const statusWithHost = async (headers: object) =>
  (await gateway.call('GET /v1/keys', { headers: { host: 'kv.example:8443', ...headers } })).status;

test('an allowed host is accepted, also from its own pages behind HTTPS', async () => {
  expect(await statusWithHost({ origin: 'https://kv.example:8443' })).toBe(200);
  expect(await statusWithHost({ origin: 'https://other.example' })).toBe(403);
  expect(await statusWithHost({ host: 'kv.example.other.example' })).toBe(403);
});

const statusAs = async (authorization: string) =>
  (await gateway.call('GET /v1/keys', { headers: { authorization } })).status;

test('a gateway without --tokens rejects a token, but ignores an Authorization header that is meant for a proxy', async () => {
  expect([await statusAs('Bearer quorate_0'), await statusAs('Basic YTpi')]).toEqual([401, 200]);
});

test.each([{ 'content-range': 'bytes 6-9/10' }, { 'transfer-encoding': 'gzip, chunked' }])(
  'a put with %j changes nothing',
  async (headers) => {
    expect((await gateway.call('PUT /v1/keys/part', { body: 'tail', headers })).status).toBe(400);
    expect(await kv.get('part')).toBeUndefined();
  },
);

test('a rejected upload with Connection: close is answered at once, and closed after its end', async () => {
  const bytes = 4 * 2 ** 20;
  const socket = await gateway.send(
    requestHead('PUT /v1/keys/huge', `content-length: ${bytes}`, 'connection: close'),
  );
  const [response] = (await once(socket.resume(), 'data')) as [Buffer];
  expect(response.toString()).toMatch(/^HTTP\/1.1 413.*connection: close.*TOO_LARGE/is);
  socket.write(Buffer.alloc(bytes));
  expect(await once(socket, 'close')).toEqual([/* hadError */ false]);
});

test('the events of a watch are ASCII, and ask proxies not to hold them back', async () => {
  const value = 'Zürich Å \u2028 \u007F 🦉';
  await kv.put('text/é', value);
  const response = await gateway.open('GET /v1/watch?prefix=text/&all=true');
  using watch = collectEvents(response);
  let raw = '';
  response.on('data', (part: string) => (raw += part));
  await expect
    .poll(() => watch.events)
    .toContainEqual(expect.objectContaining({ key: 'text/é', value }));
  expect(raw).toMatch(/^[\n -~]+$/);
  expect(response.headers).toMatchObject({
    'content-type': 'text/event-stream; charset=utf-8',
    'x-accel-buffering': 'no',
  });
});

/**
 * Reconnects after every `limit` events, until `count` keys have arrived. Returns the number of
 * connections that this took, or Infinity if the watch makes too little progress.
 */
async function readInPieces(query: string, count: number, limit: number, lastId?: string) {
  const keys = new Set<string>();
  for (let connections = 1; connections <= count; connections++) {
    const headers = lastId === undefined ? {} : { 'last-event-id': lastId };
    using watch = collectEvents(await gateway.open(`GET /v1/watch?${query}`, { headers }));
    const isDone = () => {
      for (const { key } of watch.events.slice(0, limit)) if (key) keys.add(key);
      return keys.size === count;
    };
    while (watch.events.length < limit && !isDone()) await once(watch.response, 'data');
    if (isDone()) return connections;
    lastId = watch.events[limit - 1]?.id;
  }
  return Infinity;
}

test.each([3, 20])('a watch that is cut every %i events loads all keys', async (limit) => {
  await kv.putMany(Array.from({ length: 100 }, (_, n) => [`load/${n}`, '']));
  expect(await readInPieces('prefix=load/&all=true', /* count */ 100, limit)).toBeLessThan(100);
});

test('a watch that is cut again and again catches up with a backlog, beside a healthy one', async () => {
  using healthy = await gateway.watch('prefix=backlog/');
  const lastId = healthy.events.at(-1)?.id;
  await kv.putMany(Array.from({ length: 200 }, (_, n) => [`backlog/${n}`, '']));
  await expect.poll(() => healthy.keys().length).toBe(200);
  expect(
    await readInPieces('prefix=backlog/', /* count */ 200, /* limit */ 20, lastId),
  ).toBeLessThan(100);
});

test('a write that waits for a stopped replica delays no other request, and acknowledged writes stay visible', async () => {
  await using three = await InProcessCluster.start(3);
  await using own = await Gateway.start(three.endpoints);
  await three.node('n3').stop();
  let isPending = true;
  const onEnded = () => void (isPending = false);
  void own.call('PUT /v1/keys/config?consistency=ALL', { body: 'stuck' }).then(onEnded, onEnded);
  for (const consistency of ['ONE', 'QUORUM', 'LINEARIZABLE']) {
    await own.call(`PUT /v1/keys/config?consistency=${consistency}`, { body: consistency });
    expect((await own.call('GET /v1/keys/config')).status).toBe(200);
    await own.call(`PUT /v1/keys/own?consistency=${consistency}`, { body: consistency });
    expect((await own.call('GET /v1/keys/own?consistency=ONE')).text).toBe(consistency);
  }
  // An addition gets its response too, although the value is no number.
  expect((await own.call('POST /v1/counters/config')).json['detail']).toContain('not a counter');
  expect(isPending).toBe(true);
});

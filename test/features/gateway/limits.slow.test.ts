// Tests a gateway at its limits on bodies, requests and watches, and during its shutdown. Each test
// gets a new gateway process, and fails if that process logs an internal error.
//
// `gateway.call` sends a whole request, and `gateway.open` leaves its response unread.
// `gateway.send` writes raw text to a new socket, and `text(socket)` reads until the socket closes.

import { once } from 'node:events';
import type { Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from 'vitest';
import {
  MAX_BLOCKED_STREAMS,
  MAX_BUFFERED_BYTES,
  MAX_LONG_REQUESTS,
  MAX_REQUESTS,
} from '../../../cli/gateway/admission.js';
import { eventually } from '../../support/eventually.js';
import { collectEvents, Gateway, requestHead } from '../../support/gateway.js';
import { ProcessCluster } from '../../support/process-cluster.js';

const MIB = 1024 * 1024;
const LARGE = { body: 'v'.repeat(MIB) };
let cluster: ProcessCluster;
let gateway: Gateway;

beforeAll(async () => void (cluster = await ProcessCluster.start(1, ['--replication', '1'])));
afterAll(() => cluster[Symbol.asyncDispose]());
beforeEach(
  async () => void (gateway = await Gateway.start(cluster.endpoints, ['--timeout', '5s'])),
);
afterEach(async () => {
  const { stderr } = await gateway.stop('SIGKILL');
  if (/INTERNAL|Warning/.test(stderr)) throw new Error(stderr);
});

const statusOf = async (...args: Parameters<Gateway['call']>) =>
  (await gateway.call(...args)).status;
const concurrently = <T>(length: number, create: () => Promise<T>) =>
  Promise.all(Array.from({ length }, create));

async function readChunk(socket: Socket): Promise<string> {
  const [chunk] = (await once(socket.resume(), 'data')) as [Buffer];
  socket.pause();
  return chunk.toString();
}

/** Starts a request, and waits until the gateway has received it. Sends no body. */
async function sendHeaders(line: string, bodyBytes: number): Promise<Socket> {
  const socket = await gateway.send(
    requestHead(line, `content-length: ${bodyBytes}`, 'expect: 100-continue'),
  );
  await readChunk(socket);
  return socket;
}

test('a body that is too large gets 413 before it ends, whether or not its length is known', async () => {
  const line = 'PUT /v1/keys/huge';
  // 200000 is the chunk size in hexadecimal: 2 MiB, of which only 1 MiB and one byte are sent.
  const chunked = `${requestHead(line, 'transfer-encoding: chunked')}200000\r\n${LARGE.body}v`;
  for (const request of [requestHead(line, `content-length: ${MIB + 1}`), chunked])
    expect(await readChunk(await gateway.send(request))).toMatch(
      /^HTTP\/1.1 413.*the limit is 1048576 bytes/s,
    );
  const body = JSON.stringify(['huge', 'b'].map((key) => ({ op: 'put', key, value: LARGE.body })));
  expect(await statusOf('POST /v1/transactions', { body })).toBe(413);
  // A job needs a few bytes besides its data.
  expect(await statusOf('POST /v1/queues/q', LARGE)).toBe(413);
  expect(await statusOf('GET /v1/keys/huge')).toBe(404);
  // A body of exactly 1 MiB is accepted.
  expect(await statusOf(line, { ...LARGE, headers: { 'transfer-encoding': 'chunked' } })).toBe(200);
  expect((await gateway.call('GET /v1/keys/huge')).text).toBe(LARGE.body);
});

test('unfinished uploads block only large bodies, and store nothing when they are cut off', async () => {
  await gateway.call('PUT /v1/keys/large', LARGE);
  const unfinished = await concurrently(MAX_BUFFERED_BYTES / MIB, () =>
    sendHeaders('PUT /v1/keys/cut', MIB),
  );
  expect(await gateway.call('PUT /v1/keys/large', LARGE)).toMatchObject({
    status: 429,
    headers: { 'retry-after': '1' },
  });
  expect(await statusOf('GET /v1/keys/large')).toBe(429);
  expect(await statusOf('PUT /v1/keys/small', { body: 'v' })).toBe(200);
  for (const socket of unfinished) socket.end('part');
  await expect.poll(() => statusOf('PUT /v1/keys/large', LARGE)).toBe(200);
  expect(await statusOf('GET /v1/keys/cut')).toBe(404);
});

test('too many requests get 429 until the unfinished ones time out, but lock renewals still succeed', async () => {
  const { token } = JSON.parse((await gateway.call('POST /v1/locks/kept?ttl=1m')).text) as {
    token: string;
  };
  const unused = await gateway.send('');
  const unfinished = await concurrently(MAX_REQUESTS, () => sendHeaders('PUT /v1/keys/a', 1));
  expect(await statusOf('PUT /v1/keys/a')).toBe(429);
  expect(await statusOf('GET /health/live')).toBe(200);
  expect(await statusOf(`PUT /v1/locks/kept?token=${token}`)).toBe(200);
  for (const response of await Promise.all(unfinished.map((socket) => text(socket))))
    expect(response).toMatch(/^HTTP\/1.1 408.*"outcome":"none"/s);
  expect(await statusOf('PUT /v1/keys/a')).toBe(200);
  // A connection that was opened in advance has not timed out with them.
  unused.write(requestHead('PUT /v1/keys/a'));
  expect(await readChunk(unused)).toMatch(/^HTTP\/1.1 200/);
});

test('too many watches get 429, and do not block other requests', async () => {
  const watches = await concurrently(MAX_LONG_REQUESTS, () => gateway.watch('prefix=many/'));
  expect(await statusOf('GET /v1/watch')).toBe(429);
  expect(await statusOf('PUT /v1/keys/many/1')).toBe(200);
  await expect.poll(() => watches.every(({ keys }) => keys().length === 1)).toBe(true);
  watches[0]?.response.destroy();
  await expect
    .poll(async () => (await gateway.open('GET /v1/watch')).destroy().statusCode)
    .toBe(200);
});

test('a watch that is not read buffers no backlog, and then catches up', async () => {
  const unfinished = await gateway.open('GET /v1/watch?prefix=slow/');
  using healthy = await gateway.watch('prefix=slow/');
  const writes = 60;
  for (let n = 1; n <= writes; n++) {
    await gateway.call('PUT /v1/keys/slow/key', { body: String(n).padEnd(MIB) });
    await expect.poll(() => healthy.events.some(({ value }) => Number(value) === n)).toBe(true);
    healthy.events.length = 0;
  }
  using late = collectEvents(unfinished);
  await expect.poll(() => late.events.some(({ value }) => Number(value) === writes)).toBe(true);
  // Only the values that fit into the kernel's socket buffers were kept.
  expect(late.events.filter(({ type }) => type === 'put').length).toBeLessThan(writes / 2);
});

test('beyond the limit, the watch that has not been read for longest is closed, but no watch that is being read', async () => {
  const healthy = await concurrently(2 * MAX_BLOCKED_STREAMS, () => gateway.watch('prefix=wide'));
  // JSON escapes make this event larger than the kernel's socket buffers.
  await gateway.call('PUT /v1/keys/blocked', { body: Buffer.alloc(MIB) });
  // Opens a watch, and stops reading in the middle of its first value.
  const block = async () => {
    const socket = await gateway.send(requestHead('GET /v1/watch?prefix=blocked&all=true'));
    await eventually('the event begins', async () => (await readChunk(socket)).includes('u0000'));
    return socket;
  };
  const oldest = await block();
  await concurrently(MAX_BLOCKED_STREAMS + 1, block);
  // The connection ends before the `resolved` event that follows the initial keys.
  expect(await text(oldest)).not.toContain('resolved');
  // One large event goes to more watches than may be blocked. They are being read, so they stay
  // open.
  await gateway.call('PUT /v1/keys/wide', { body: 'v'.repeat(100_000) });
  await expect.poll(() => healthy.every(({ keys }) => keys().length === 1)).toBe(true);
  expect(healthy.filter(({ response }) => response.destroyed)).toEqual([]);
  expect((await gateway.stop()).stderr).not.toContain('did not finish');
});

test('pipelined requests run in order, and too many of them close the connection', async () => {
  const put = `${requestHead('PUT /v1/keys/piped', 'content-length: 3')}new`;
  expect(
    await text(await gateway.send(put + requestHead('GET /v1/keys/piped', 'connection: close'))),
  ).toMatch(/\r\nnew$/);
  // The limit is 64 pipelined requests.
  expect(await text(await gateway.send(requestHead('GET /v1/keys/piped').repeat(100)))).toBe('');
});

test('malformed HTTP gets problem details, but never in place of an earlier response', async () => {
  expect(await text(await gateway.send(requestHead('GET /v1/keys/a b')))).toMatch(
    /^HTTP\/1.1 400.*percent-encoded/s,
  );
  // The URL and headers may have 64 KiB.
  expect(await gateway.call(`GET /v1/keys/${'k'.repeat(66_000)}`)).toMatchObject({
    status: 431,
    json: { code: 'TOO_LARGE' },
  });
  expect(
    // The addition may take effect, so the error for the garbage must not look like its response.
    await text(await gateway.send(`${requestHead('POST /v1/counters/n')}garbage\r\n`)),
  ).not.toContain('"outcome":"none"');
});

test('a client that stops waiting for a lock does not get it', async () => {
  const { token } = (await gateway.call('POST /v1/locks/left?ttl=1h')).json;
  // This client starts to wait, and then closes its connection.
  await text((await sendHeaders('POST /v1/locks/left?ttl=1h&wait=60s', 0)).end());
  await gateway.call(`DELETE /v1/locks/left?token=${token as string}`);
  expect(await statusOf('POST /v1/locks/left?wait=30s')).toBe(200);
});

test('SIGTERM completes requests, ends watches and waits, and gives up on unfinished uploads', async () => {
  await gateway.call('POST /v1/locks/held?ttl=1h');
  using watch = await gateway.watch('prefix=none/');
  const waiter = await sendHeaders('POST /v1/locks/held?wait=60s', 0);
  const upload = await sendHeaders('PUT /v1/keys/last', 1);
  await sendHeaders('PUT /v1/keys/stalled', 1);
  const stopped = gateway.stop();
  await once(watch.response, 'end');
  expect(await text(waiter)).toMatch(/^HTTP\/1.1 503.*shutting down/s);
  await expect(gateway.send('')).rejects.toThrow('ECONNREFUSED');
  upload.write('v');
  expect(await text(upload)).toMatch(/^HTTP\/1.1 200.*connection: close/s);
  const { code, stderr } = await stopped;
  expect(code).toBe(0);
  expect(stderr).toContain('1 request did not finish in time');
});

test('under load, SIGTERM loses no response to a request that took effect', async () => {
  let acknowledged = 0;
  const clients = concurrently(16, async () => {
    while ((await statusOf('POST /v1/counters/drain').catch(() => 0)) === 200) acknowledged++;
  });
  await expect.poll(() => acknowledged).toBeGreaterThan(200);
  await Promise.all([gateway.stop(), clients]);
  await using next = await Gateway.start(cluster.endpoints);
  expect((await next.call('GET /v1/keys/drain')).text).toBe(String(acknowledged));
});

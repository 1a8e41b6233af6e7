// The identity `greedy` fills one of the gateway's limits, and the identity `modest` must still be
// served. Each test gets a new gateway.
//
// `gateway.send` writes raw text to a new socket, and `gateway.metric` reads one sample of its
// metrics.

import { once } from 'node:events';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { get } from 'node:https';
import type { Socket } from 'node:net';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from 'vitest';
import { MAX_CONNECTIONS } from '../../../cli/gateway/connections.js';
import {
  MAX_BUFFERED_BYTES,
  MAX_LONG_REQUESTS,
  MAX_REQUESTS,
} from '../../../cli/gateway/admission.js';
import { parseIdentity } from '../../../src/wire/tls/identity.js';
import { Gateway, requestHead } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlOk } from '../../support/kvctl.js';

/** How many connections a test opens at once. */
const BATCH = 64;
const MIB = 2 ** 20;
let cluster: InProcessCluster;
let gateway: Gateway;
let folder: string;
const authorization = { greedy: '', modest: '' };

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, flags: { replication: 1 } });
  mkdirSync((folder = join(cluster.folder, 'clients')));
  for (const name of ['greedy', 'modest'] as const) {
    const file = join(folder, `${name}.pem`);
    writeFileSync(file, await cluster.ca.identity('writer', name), { mode: 0o600 });
    authorization[name] = `Bearer ${(await kvctlOk(['token', 'add', file])).trim()}`;
  }
});
afterAll(() => cluster[Symbol.asyncDispose]());
beforeEach(async () => {
  gateway = await Gateway.startWithMetrics(cluster.endpoints, ['--tokens', folder]);
});
afterEach(() => gateway.stop('SIGKILL'));

/** Sends a request's headers without its body, and waits for the first bytes of any response. */
async function sendHeaders(
  name: 'greedy' | 'modest',
  line: string,
  bodyBytes = 0,
): Promise<Socket> {
  const headers = [`authorization: ${authorization[name]}`, `content-length: ${bodyBytes}`];
  const socket = await gateway.send(requestHead(line, ...headers, 'expect: 100-continue'));
  await once(socket.resume(), 'data');
  return socket;
}

test.each([
  {
    resource: 'requests',
    limit: MAX_REQUESTS,
    fillingRequest: 'PUT /v1/keys/a',
    bytes: 1,
    line: 'PUT /v1/keys/a',
  },
  {
    resource: 'bodies',
    limit: MAX_BUFFERED_BYTES / MIB,
    fillingRequest: 'PUT /v1/keys/a',
    bytes: MIB,
    line: 'PUT /v1/keys/a',
  },
  {
    resource: 'waits',
    limit: MAX_LONG_REQUESTS,
    fillingRequest: 'POST /v1/jobs/a?wait=60s',
    bytes: 0,
    line: 'POST /v1/jobs/a',
  },
])(
  'an identity may use the whole limit on $resource, but another identity still gets its share',
  // `greedy` leaves `limit` copies of `fillingRequest` unfinished. Then each identity sends `line`.
  // All bodies have `bytes` bytes.
  async ({ limit, fillingRequest, bytes, line }) => {
    await Promise.all(
      Array.from({ length: limit }, () => sendHeaders('greedy', fillingRequest, bytes)),
    );
    const countOf = (name: string) => gateway.metric(`${name}_in_flight{identity="greedy"}`);
    await expect
      .poll(async () => (await countOf('requests')) + (await countOf('long_requests')))
      .toBe(limit);
    const statusOf = async (name: keyof typeof authorization) => {
      const headers = { authorization: authorization[name] };
      return (await gateway.call(line, { headers, body: 'v'.repeat(bytes) })).status;
    };
    expect(await statusOf('greedy')).toBe(429);
    expect(await statusOf('modest')).toBeLessThan(300);
    expect(await gateway.logged('gateway.failed')).toMatchObject({
      status: 429,
      identity: 'greedy',
    });
  },
);

test('a claim is refused if its job would exceed the limit on buffered bytes, and uses up no attempt of the job', async () => {
  const headers = { authorization: authorization.greedy };
  const buffered = () => gateway.metric('buffered_bytes{identity="greedy"}');
  await gateway.call('POST /v1/queues/large', { headers, body: `"${'v'.repeat(MIB / 2)}"` });
  const uploads = await Promise.all(
    Array.from({ length: MAX_BUFFERED_BYTES / MIB }, () =>
      sendHeaders('greedy', 'PUT /v1/keys/a', MIB),
    ),
  );
  await expect.poll(buffered).toBe(MAX_BUFFERED_BYTES);
  const claim = () => gateway.call('POST /v1/jobs/large?wait=60s', { headers });
  expect((await claim()).status).toBe(429);
  for (const upload of uploads) upload.destroy();
  await expect.poll(buffered).toBe(0);
  expect((await claim()).json['attempt']).toBe(1);
  await expect.poll(buffered).toBe(0);
});

test('unread responses to claims count toward the limit on buffered bytes', async () => {
  const headers = { authorization: authorization.greedy };
  const buffered = () => gateway.metric('buffered_bytes{identity="greedy"}');
  const body = `"${'v'.repeat(1e6)}"`;
  // Together, they exceed the kernel's socket buffers.
  for (let n = 0; n < 16; n++) await gateway.call('POST /v1/queues/unread', { headers, body });
  const socket = await gateway.send(
    requestHead('POST /v1/jobs/unread?wait=60s', `authorization: ${headers.authorization}`).repeat(
      16,
    ),
  );
  await expect.poll(buffered).toBeGreaterThan(body.length);
  socket.destroy();
  await expect.poll(buffered).toBe(0);
});

test('at the limit of connections, the identity with the most idle connections loses one, and no other identity does', async () => {
  const modest = await sendHeaders('modest', 'GET /v1/keys/none');
  const oldest = await sendHeaders('greedy', 'GET /v1/keys/none');
  const closed = once(oldest, 'close');
  for (let count = 0; count < MAX_CONNECTIONS; count += BATCH)
    await Promise.all(
      Array.from({ length: BATCH }, () => sendHeaders('greedy', 'GET /v1/keys?limit=0')),
    );
  await closed;
  expect(await gateway.metric('connections')).toBe(MAX_CONNECTIONS);
  const headers = { authorization: authorization.modest };
  expect((await gateway.call('PUT /v1/keys/a', { headers })).status).toBe(200);
  expect(modest.closed).toBe(false);
});

test('refused uploads that never end keep no other client out', async () => {
  // This request has no token, and never sends its body.
  const refuse = async () => {
    const socket = await gateway.send(requestHead('PUT /v1/keys/a', 'content-length: 1'));
    await once(socket.resume(), 'data');
  };
  for (let count = 0; count < MAX_CONNECTIONS; count += BATCH)
    await Promise.all(Array.from({ length: BATCH }, refuse));
  const headers = { authorization: authorization.modest };
  expect((await gateway.call('PUT /v1/keys/a', { headers })).status).toBe(200);
});

test('TLS handshakes that never end keep no other client out', async () => {
  const file = cluster.write('https', await cluster.ca.identity('node', 'gateway'));
  await using secure = await Gateway.start(cluster.endpoints, [
    '--tokens',
    folder,
    '--tls-cert',
    file,
    '--tls-key',
    file,
  ]);
  for (let count = 0; count <= MAX_CONNECTIONS; count += BATCH)
    await Promise.all(Array.from({ length: BATCH }, () => secure.send('')));
  expect((await secure.logged('gateway.refused'))['msg']).toContain('TLS handshakes');
  const { ca } = parseIdentity(readFileSync(file, 'utf8')).tlsOptions();
  const [response] = (await once(get(`${secure.url}/health/ready`, { ca }), 'response')) as [
    IncomingMessage,
  ];
  expect(response.resume().statusCode).toBe(200);
});

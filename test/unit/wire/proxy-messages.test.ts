// The errors that a client reports when a proxy responds instead of a node.

import { once } from 'node:events';
import { createServer as createHttp2Server, constants, type ServerHttp2Stream } from 'node:http2';
import { createServer, type AddressInfo, type Server } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { connect } from '../../../src/index.js';
import {
  KNOWN_FEATURES,
  DEFAULT_CALL_OPTIONS,
  type LinkState,
} from '../../../src/io/messages/link.js';
import { systemClock as clock } from '../../../src/io/ports/clock.js';
import { systemRandom as random } from '../../../src/io/ports/random.js';
import { systemTimers as timers } from '../../../src/io/ports/timers.js';
import { FrameWriter } from '../../../src/wire/messages/frame-writer.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import { welcomeToWire } from '../../../src/wire/messages/codec.js';
import { PROTOCOL_VERSION } from '../../../src/wire/messages/messages.js';
import { until, welcomeOf } from '../../support/fake-node.js';

const NGINX = 'nginx/1.22.1';

async function listen(server: Server): Promise<string> {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void server.close());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

function proxyThat(answers: (stream: ServerHttp2Stream) => void): Promise<string> {
  const server = createHttp2Server();
  return listen(server.on('stream', (stream) => answers(stream.on('error', () => {}))));
}

function linkTo(endpoint: string) {
  const states: LinkState[] = [];
  const link = createGrpcLinker({ clock, timers, random }).open(endpoint, (s) => states.push(s));
  onTestFinished(() => link.close(0));
  return { link, states };
}

/** Expects that a link and a unary call both fail with this text, and that the link tries again. */
async function expectFailure(endpoint: string, text: string, code = 'UNAVAILABLE'): Promise<void> {
  const told = { code, message: `${endpoint}: ${text}` };
  const { states } = linkTo(endpoint);
  await until(() => states.length > 0);
  expect(states[0]).toMatchObject({ ...told, fatal: false });
  const client = openUnaryClient(endpoint, { timeoutMs: 30_000 });
  onTestFinished(() => client.close());
  await expect(client.status()).rejects.toMatchObject(told);
}

test.each([
  [502, { server: NGINX }, `the proxy ${NGINX} answered HTTP 502 Bad Gateway`],
  [504, {}, 'a proxy answered HTTP 504 Gateway Timeout'],
  [429, {}, 'a proxy answered HTTP 429 Too Many Requests'],
  [200, { server: 'Caddy' }, 'the proxy Caddy answered HTTP 200 OK'],
])(
  'a page with status %i is reported as a response of the proxy, and not decoded as a frame',
  async (status, headers, text) => {
    const endpoint = await proxyThat((stream) => {
      stream.respond({ ':status': status, 'content-type': 'text/html', ...headers });
      stream.end('<html><body>Sorry</body></html>');
    });
    await expectFailure(endpoint, `${text}; it did not relay a response from a node`);
  },
);

test.each([
  [401, 'Unauthorized', 'UNAUTHENTICATED'],
  [403, 'Forbidden', 'FORBIDDEN'],
  [404, 'Not Found', 'NOT_SUPPORTED'],
])(
  'status %i of a proxy is not retryable, and fails `connect` at once',
  async (status, name, code) => {
    const endpoint = await proxyThat((stream) =>
      stream.respond({ ':status': status }, { endStream: true }),
    );
    await expectFailure(endpoint, `a proxy answered HTTP ${status} ${name}`, code);
    await expect(connect({ endpoints: [endpoint], timeoutMs: 60_000 })).rejects.toMatchObject({
      code,
      retryable: false,
      message: expect.not.stringContaining('within'),
      advice: expect.stringMatching(status === 401 ? /identity/ : /proxy/),
    });
  },
);

test('to a client that has been connected, HTTP 404 is an outage, which its watch outlasts', async () => {
  const served: ServerHttp2Stream[] = [];
  let hasRoute = true;
  const endpoint: string = await proxyThat((stream) => {
    if (!hasRoute) return stream.respond({ ':status': 404 }, { endStream: true });
    served.push(stream.resume());
    stream.respond({ 'content-type': 'application/grpc' });
    const members = [{ id: 'n1', address: endpoint, zone: 'z1' }];
    const welcome = { ...welcomeOf('test', members), replicationFactor: 1, wallMs: Date.now() };
    const frame = new FrameWriter().welcome(welcomeToWire(welcome, '0.4.0'));
    stream.write(Buffer.concat(frame.toGrpcChunks()));
  });
  await using kv = await connect({ endpoints: [endpoint], timeoutMs: 30_000 });
  const hasty = kv.with({ timeoutMs: 50 });
  hasRoute = false;
  for (const stream of served) stream.destroy();
  const failure = () => hasty.get('k').catch((error: unknown) => error);
  await expect.poll(async () => String(await failure())).toContain('404');
  const leaving = new AbortController();
  const watch = hasty.watch({ prefix: 'k', signal: leaving.signal })[Symbol.asyncIterator]();
  // The watch must not take the 404 for NOT_SUPPORTED, as a first `connect` does.
  const ended = watch.next().catch((error: unknown) => error);
  // Each failing get lets time pass, in which the watch must keep retrying.
  for (let i = 0; i < 8; i++)
    expect(await failure()).toMatchObject({ code: 'UNAVAILABLE', retryable: true });
  leaving.abort();
  expect(await ended).not.toMatchObject({ code: 'NOT_SUPPORTED' });
});

test.each([
  ['16', 'UNAUTHENTICATED'],
  ['7', 'FORBIDDEN'],
])('the gRPC status %s of a proxy becomes the error code %s', async (number, code) => {
  const status = { 'grpc-status': number, 'grpc-message': 'denied', server: 'envoy' };
  const endpoint = await proxyThat((stream) => stream.respond(status, { endStream: true }));
  await expectFailure(endpoint, 'denied (through the proxy envoy)', code);
});

test('the error for a gRPC status from a proxy names the proxy', async () => {
  const status = { 'grpc-status': '14', 'grpc-message': 'no%20healthy upstream', server: 'envoy' };
  const endpoint = await proxyThat((stream) => stream.respond(status, { endStream: true }));
  await expectFailure(endpoint, 'no healthy upstream (through the proxy envoy)');
});

test('the error for a server that speaks only HTTP/1 names that server', async () => {
  const page = `HTTP/1.1 400 Bad Request\r\nServer: ${NGINX}\r\nContent-Length: 0\r\n\r\n`;
  const endpoint = await listen(
    createServer((socket) => socket.on('error', () => {}).once('data', () => socket.end(page))),
  );
  const text = `${NGINX} answered HTTP 400 Bad Request in HTTP/1; it must forward TCP or gRPC`;
  await expectFailure(endpoint, text);
});

test('the error for a proxy that cuts the channel after 1 MiB names the setting to change', async () => {
  const endpoint = await proxyThat((stream) => {
    stream.respond({ 'content-type': 'application/grpc', server: NGINX });
    const welcome = new FrameWriter().welcome({
      protocol: PROTOCOL_VERSION,
      nodeId: 'n1',
      knows: [...KNOWN_FEATURES],
    });
    for (const piece of welcome.toGrpcChunks()) stream.write(piece);
    let bytes = 0;
    stream.on('data', ({ length }: Buffer) => {
      if ((bytes += length) > 1024 * 1024) stream.close(constants.NGHTTP2_INTERNAL_ERROR);
    });
  });
  const { link } = linkTo(endpoint);
  await until(() => link.welcome !== undefined);
  const put = { kind: 'put', key: NO_BYTES, record: new Uint8Array(1024 * 1024) } as const;
  const options = { ...DEFAULT_CALL_OPTIONS, level: 'ONE' } as const;
  const answer = await new Promise((onResponse) => {
    link.send({ ...put, options, fresh: true, timeoutMs: 30_000, onResponse });
  });
  expect(answer).toMatchObject({
    outcome: 'unknown',
    message: expect.stringMatching(/the proxy nginx.*HTTP 413.*client_max_body_size 0/),
  });
});

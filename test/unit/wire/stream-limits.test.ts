import { once } from 'node:events';
import { connect, createServer, type ClientHttp2Session, type ServerHttp2Stream } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { promisify } from 'node:util';
import { expect, onTestFinished, test } from 'vitest';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { StreamLimits } from '../../../src/wire/server/stream-limits.js';
import { eventually } from '../../support/eventually.js';
import { startFakeNode } from '../../support/fake-node.js';

const PUT = '/quorate.v1.Kv/Put';
/** The buffers of a node with 192MiB. One connection gets 1,024 streams of them, two get 512 each. */
const BUFFER_BYTES = 64 * 1024 * 1024;

const limitOf = (client: ClientHttp2Session) => client.remoteSettings.maxConcurrentStreams;

function open(port: number): ClientHttp2Session {
  const client = connect(`http://127.0.0.1:${port}`);
  onTestFinished(() => client.destroy());
  return client;
}

/** Resolves with each call's HTTP/2 error code, which is 0 unless the call was refused. */
function call(client: ClientHttp2Session, count: number, path = PUT): Promise<number[]> {
  const one = () => {
    const stream = client.request({ ':path': path }).on('error', () => {});
    return new Promise<number>((done) => stream.resume().on('close', () => done(stream.rstCode)));
  };
  return Promise.all(Array.from({ length: count }, one));
}

/** An HTTP/2 server that holds each call until `respond`, on a clock that the test moves. */
async function startServer() {
  const time = { nowMs: 0, endPeriod: () => {} };
  const every = (_ms: number, action: () => void) => {
    time.endPeriod = action;
    return () => {};
  };
  const clock = { monotonicMs: () => time.nowMs, wallMs: () => time.nowMs };
  const server = createServer();
  new StreamLimits(BUFFER_BYTES, { clock, timers: { ...systemTimers, every } }).manage(server);
  const held: ServerHttp2Stream[] = [];
  const clients: ClientHttp2Session[] = [];
  server.on('stream', (stream) => held.push(stream.on('error', () => {})));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void server.close());
  const { port } = server.address() as AddressInfo;

  /** Waits for a ping, the limit that follows it, and that limit's acknowledgement. */
  const settle = async () => {
    for (let trips = 0; trips < 3; trips++)
      await Promise.all(clients.map((client) => promisify(client.ping.bind(client))()));
  };
  const endPeriod = () => {
    time.nowMs += 1_000;
    time.endPeriod();
  };
  return {
    time,
    server,
    port,
    held,
    settle,
    endPeriod,
    async connect(count: number) {
      for (let i = 0; i < count; i++) {
        clients.push(open(port));
        await once(clients.at(-1) as ClientHttp2Session, 'remoteSettings');
      }
      await settle();
      return clients.slice(-count) as [ClientHttp2Session, ...ClientHttp2Session[]];
    },
    async idle(periods: number) {
      for (let i = 0; i < periods; i++) {
        endPeriod();
        await settle();
      }
    },
    untilHeld: (count: number) => eventually(`${count} calls`, () => held.length >= count),
    respond() {
      for (const stream of held.splice(0)) stream.respond({}, { endStream: true });
    },
  };
}

test('a node announces a limit that fits its memory', async () => {
  const memory = { callBytes: 1 << 20, connectionBytes: 1 << 20, bufferBytes: BUFFER_BYTES / 64 };
  const node = await startFakeNode({ memory });
  onTestFinished(() => node.server.close(0));
  const client = open(node.server.port);
  await once(client, 'remoteSettings');
  expect(limitOf(client)).toBe(16);
});

test('new connections get the 100 streams that proxies assume, unless very many arrive', async () => {
  const limits = (await (await startServer()).connect(70)).map(limitOf);
  expect([limits[9], limits[59], limits[69]]).toEqual([100, 100, 16]);
});

test('a few connections keep their limits, however long they are idle', async () => {
  const node = await startServer();
  const clients = await node.connect(3);
  await node.idle(10);
  expect(clients.map(limitOf)).toEqual([1_024, 512, 256]);
});

test('idle connections are promised no more than fits, and slow down no other', async () => {
  const node = await startServer();
  const clients = await node.connect(70);
  await node.idle(10);
  const promised = clients.reduce((sum, client) => sum + (limitOf(client) ?? NaN) - 16, 0);
  expect(promised).toBeLessThanOrEqual(2_048);

  const last = clients.at(-1) as ClientHttp2Session;
  expect(limitOf(last)).toBe(16);
  const results = call(last, 1_000);
  await node.untilHeld(1_000);
  node.respond();
  expect(new Set(await results)).toEqual(new Set([0]));

  await node.idle(2);
  expect(limitOf((await node.connect(1))[0])).toBe(1_024);
});

test('a distant client is busy although its calls are open on the node one at a time', async () => {
  const node = await startServer();
  await node.connect(70);
  node.server.once('session', () => (node.time.nowMs += 80));
  const [distant] = await node.connect(1);
  await node.idle(2);
  node.server.on('stream', () => node.respond());
  const callEvery = async (intervalMs: number) => {
    for (let i = 0; i < 16; i++) {
      node.time.nowMs += intervalMs;
      await call(distant, 1);
    }
  };
  await callEvery(40);
  expect(limitOf(distant)).toBe(16);
  await callEvery(5);
  expect(limitOf(distant)).toBe(1_024);
});

test('a busy connection yields to others, and none of its calls is refused', async () => {
  const node = await startServer();
  const [first] = await node.connect(1);
  await node.connect(15);
  const results = call(first, 1_200);
  await node.untilHeld(1_024);
  for (const count of [64, 64, 48]) {
    node.respond();
    await node.untilHeld(count);
    await node.settle();
    expect(node.held).toHaveLength(count);
  }
  node.respond();
  expect(new Set(await results)).toEqual(new Set([0]));
});

test('a limit is not lowered under a burst that the node has not read yet', async () => {
  const node = await startServer();
  const [first] = await node.connect(40);
  const results = call(first, 1_000);
  node.endPeriod();
  await Promise.race([node.untilHeld(1_000), results]);
  node.respond();
  expect(new Set(await results)).toEqual(new Set([0]));
});

test('calls that a client sends before it knows its first limit are not refused', async () => {
  const node = await startServer();
  await node.connect(70);
  const results = call(open(node.port), 100);
  await Promise.race([node.untilHeld(100), results]);
  node.respond();
  expect(new Set(await results)).toEqual(new Set([0]));
});

test.each(['/quorate.v1.Kv/Changes', '/quorate.v1.Kv/Channel', '/grpc.health.v1.Health/Watch'])(
  'calls of %s leave room for other calls',
  async (path) => {
    const node = await startServer();
    const client = (await node.connect(70)).at(-1) as ClientHttp2Session;
    expect(limitOf(client)).toBe(16);
    void call(client, 512, path);
    void call(client, 8);
    await node.untilHeld(520);
    await node.idle(10);
    expect(limitOf(client)).toBe(1_024);
  },
);

test('a client that acknowledges late keeps its connection while its limit rises', async () => {
  const node = await startServer();
  await node.connect(70);
  const client = connect(`http://127.0.0.1:${node.port}`, { peerMaxConcurrentStreams: 1_000 });
  onTestFinished(() => client.destroy());
  const results = call(client, 1_000);
  await Promise.race([node.untilHeld(1_000), results]);
  node.respond();
  expect(new Set(await results)).toEqual(new Set([0]));
});

// The HTTP/2 limit on concurrent streams that each connection gets. With `BUFFER_BYTES`, the first
// connection gets 1,024, and later ones get less, down to 100. From the 62nd on, they get only 16.
// So tests that need a low limit first open 70 connections.

import { once } from 'node:events';
import { connect, createServer, type ClientHttp2Session, type ServerHttp2Stream } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { promisify } from 'node:util';
import { expect, onTestFinished, test } from 'vitest';
import { StreamLimits } from '../../../src/wire/server/stream-limits.js';
import { eventually } from '../../support/eventually.js';
import { startFakeNode } from '../../support/fake-node.js';

const PUT = '/quorate.v1.Kv/Put';
/**
 * The buffers of a node with 192MiB. One connection gets 1,024 streams of them, two get 512 each.
 */
const BUFFER_BYTES = 64 * 1024 * 1024;

const limitOf = (client: ClientHttp2Session) => client.remoteSettings.maxConcurrentStreams;

function open(port: number): ClientHttp2Session {
  const client = connect(`http://127.0.0.1:${port}`);
  onTestFinished(() => client.destroy());
  return client;
}

/** Waits until both sides have read what the other has sent, and have acknowledged it. */
async function syncSettings(client: ClientHttp2Session): Promise<void> {
  for (let trips = 0; trips < 3; trips++) await promisify(client.ping.bind(client))();
}

/** Resolves with each call's HTTP/2 error code, which is 0 unless the call was refused. */
function call(client: ClientHttp2Session, count: number, path = PUT): Promise<number[]> {
  const one = () => {
    const stream = client.request({ ':path': path }).on('error', () => {});
    return new Promise<number>((done) => stream.resume().on('close', () => done(stream.rstCode)));
  };
  return Promise.all(Array.from({ length: count }, one));
}

/** An HTTP/2 server that holds each call until `respond`. */
async function startServer() {
  const server = createServer();
  new StreamLimits(BUFFER_BYTES).manage(server);
  const held: ServerHttp2Stream[] = [];
  const clients: ClientHttp2Session[] = [];
  const sessions = new Set();
  server.on('session', (each) => sessions.add(each.on('close', () => sessions.delete(each))));
  server.on('stream', (stream) => held.push(stream.on('error', () => {})));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void server.close());
  const { port } = server.address() as AddressInfo;

  return {
    port,
    held,
    sessions,
    async connect(count: number) {
      for (let i = 0; i < count; i++) {
        clients.push(open(port));
        await once(clients.at(-1) as ClientHttp2Session, 'remoteSettings');
      }
      await Promise.all(clients.map(syncSettings));
      return clients.slice(-count) as [ClientHttp2Session, ...ClientHttp2Session[]];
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
  // 1 MiB of buffers has room for only the minimum.
  expect(limitOf(client)).toBe(16);
});

test('new connections get the 100 streams that proxies assume, unless very many arrive', async () => {
  const limits = (await (await startServer()).connect(70)).map(limitOf);
  expect([limits[9], limits[59], limits[69]]).toEqual([100, 100, 16]);
});

test('later connections get less, and no earlier one loses a call', async () => {
  const node = await startServer();
  const clients = await node.connect(40);
  expect(clients.slice(0, 5).map(limitOf)).toEqual([1_024, 512, 256, 256, 128]);
  const results = call(clients[0], 1_200);
  await node.untilHeld(1_024);
  await syncSettings(clients[0]);
  expect(node.held).toHaveLength(1_024);
  node.respond();
  await node.untilHeld(1_200 - 1_024);
  node.respond();
  expect(new Set(await results)).toEqual(new Set([0]));
});

test('a limit rises when other connections have closed', async () => {
  const node = await startServer();
  const others = await node.connect(70);
  const [last] = await node.connect(1);
  expect(limitOf(last)).toBe(16);
  for (const other of others) other.close();
  await eventually('the node has seen them close', () => node.sessions.size === 1);
  void call(last, 1);
  await eventually('the limit has risen', () => limitOf(last) === 1_024);
});

test.each(['Kv', 'Peer'])(
  'connections with a %s channel do not lower the limit of others',
  async (service) => {
    const node = await startServer();
    for (const other of await node.connect(70))
      void call(other, 1, `/quorate.v1.${service}/Channel`);
    await node.untilHeld(70);
    expect(limitOf((await node.connect(1))[0])).toBe(1_024);
  },
);

test('calls that a client sends before it knows its first limit are not refused', async () => {
  const node = await startServer();
  await node.connect(70);
  const results = call(open(node.port), 100);
  await Promise.race([node.untilHeld(100), results]);
  node.respond();
  expect(new Set(await results)).toEqual(new Set([0]));
});

test.each(['/quorate.v1.Kv/Changes', '/grpc.health.v1.Health/Watch'])(
  'long-lived calls of %s leave room for other calls',
  async (path) => {
    const node = await startServer();
    const client = (await node.connect(70)).at(-1) as ClientHttp2Session;
    expect(limitOf(client)).toBe(16);
    // Each long-lived call raises the limit, so the 8 puts get through too.
    void call(client, 512, path);
    void call(client, 8);
    await node.untilHeld(520);
    await syncSettings(client);
    expect(limitOf(client)).toBe(1_024);
  },
);

test('a client that acknowledges late keeps its connection while its limit rises', async () => {
  const node = await startServer();
  await node.connect(70);
  // The client assumes a limit of 1,000, and sends that many calls before it reads the real one.
  const client = connect(`http://127.0.0.1:${node.port}`, { peerMaxConcurrentStreams: 1_000 });
  onTestFinished(() => client.destroy());
  const results = call(client, 1_000);
  await Promise.race([node.untilHeld(1_000), results]);
  node.respond();
  expect(new Set(await results)).toEqual(new Set([0]));
});

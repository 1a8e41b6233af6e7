// A node with TLS must keep serving valid clients while other connections misbehave. `limits`
// overrides its connection limits. `openTcp` and `openTls` open raw sockets, and `verdictOn`
// returns the first text that the node sends on one.
import { once } from 'node:events';
import { connect as connectHttp2, constants, type ClientHttp2Session } from 'node:http2';
import { Duplex } from 'node:stream';
import { describe, expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { askAs } from '../../support/unary-calls.js';
import { openTcp, openTls, verdictOn } from './raw-sockets.js';

async function connectAs(cluster: InProcessCluster, name: string) {
  const identity = await cluster.ca.identity('writer', name);
  return connect({
    endpoints: cluster.endpoints,
    identity,
    timeoutMs: 30_000,
    connectTimeoutMs: 30_000,
  });
}

async function openHttp2(cluster: InProcessCluster): Promise<ClientHttp2Session> {
  const { endpoint } = cluster.node();
  const pem = await cluster.ca.identity('writer', 'raw');
  const session = connectHttp2(`https://${endpoint}`, {
    createConnection: () => openTls(endpoint, pem),
  });
  await once(session, 'remoteSettings');
  return session.on('error', () => {});
}

describe('a node serves honest clients while it', () => {
  test('closes all but 64 of 300 sockets that are silent or stall in the handshake', async () => {
    await using cluster = await InProcessCluster.start(1, {
      tls: true,
      limits: { authenticateWithinMs: 600_000 },
    });
    const sockets = Array.from({ length: 300 }, () => openTcp(cluster.node().endpoint).resume());
    // The first three bytes of a TLS handshake. The limit per address is 64 connections.
    for (const socket of sockets.slice(-10)) socket.write(Buffer.of(0x16, 3, 1));
    await eventually('64 are left', () => sockets.filter(({ closed }) => !closed).length === 64);
    await using kv = await connectAs(cluster, 'shop');
    await kv.put('key', 'value');
    expect(await kv.get('key')).toBe('value');
    // The refusals must not flood the log.
    expect(cluster.log.filter((line) => line.includes('"refused"')).length).toBeLessThan(10);
  });

  test('refuses connections beyond those for one name and for all clients, but admits nodes', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true, limits: { clients: 4 } });
    const { endpoint } = cluster.node();
    const another = async (name: string, role = 'writer') =>
      askAs(await cluster.ca.identity(role, name), endpoint, (client) => client.describe());
    await using kv = await connectAs(cluster, 'shop');
    await using second = await connectAs(cluster, 'shop');
    // One name may have half of the four connections.
    await expect(another('shop')).rejects.toMatchObject({
      code: 'OVERLOADED',
      message: 'n1 is full: shop has 2 connections, which is the limit for one name',
    });
    await using third = await connectAs(cluster, 'till');
    await using fourth = await connectAs(cluster, 'till');
    await expect(another('late')).rejects.toThrow('clients have 4 connections');
    expect(await another('n2', 'node')).toMatchObject({ nodeId: 'n1' });
    for (const each of [kv, third, fourth]) await each.put('key', 'value');
    await second.close();
    await using late = await connectAs(cluster, 'late');
    expect(await late.get('key')).toBe('value');
  });

  test('tells a client for whose handshake it has no room to come back later', async () => {
    await using cluster = await InProcessCluster.start(1, {
      tls: true,
      limits: { unauthenticatedPerAddress: 1, authenticateWithinMs: 600_000 },
    });
    await using kv = await connectAs(cluster, 'shop');
    const { endpoint } = cluster.node();
    // The node answers this greeting, but the answer is not passed on, so the handshake stalls.
    const stalled = openTcp(endpoint);
    const socket = new Duplex({
      read() {},
      write: (bytes: Buffer, _, done) => void stalled.write(bytes, done),
    });
    openTls(endpoint, undefined, { socket });
    await once(stalled, 'data');
    await expect(
      askAs(cluster.fileOf('n1'), endpoint, (client) => client.describe()),
    ).rejects.toMatchObject({ code: 'OVERLOADED' });
    expect(await kv.get('key')).toBeUndefined();
  });

  test('closes a connection that has no stream', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true, limits: { idleMs: 300 } });
    await using kv = await connectAs(cluster, 'shop');
    const session = await openHttp2(cluster);
    await eventually('it is closed', () => session.destroyed);
    expect(await kv.get('key')).toBeUndefined();
  });

  test('ends a connection that keeps cancelling streams', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    await using kv = await connectAs(cluster, 'shop');
    const session = await openHttp2(cluster);
    const headers = {
      ':method': 'POST',
      ':path': '/quorate.v1.Kv/Get',
      'content-type': 'application/grpc',
    };
    let cancelled = 0;
    for (; !session.closed && !session.destroyed && cancelled < 5_000; cancelled += 100) {
      const streams = Array.from({ length: 100 }, () =>
        session.request(headers).on('error', () => {}),
      );
      expect(await kv.get('key')).toBeUndefined();
      for (const stream of streams) stream.close(constants.NGHTTP2_CANCEL);
    }
    // By default, the HTTP/2 server of Node.js tolerates a burst of 1,000 cancellations
    // (`streamResetBurst`). It then ends the connection, before the loop reaches its own limit.
    expect(cancelled).toBeGreaterThanOrEqual(1_000);
    expect(cancelled).toBeLessThan(5_000);
    session.destroy();
  });

  test('is sent what is neither TLS nor gRPC, and connections are reset at every step', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    const { endpoint } = cluster.node();
    const pem = await cluster.ca.identity('writer', 'raw');
    expect(await verdictOn(openTcp(endpoint).end('GET / HTTP/1.1\r\n\r\n'))).toContain('only TLS');
    // Nothing, garbage that starts like TLS, and TLS without HTTP/2. Then a reset during the
    // handshake, after it, and after the first data.
    const sockets = [
      openTcp(endpoint).end(),
      openTcp(endpoint).end(Buffer.alloc(5_000, 0x16)),
      openTls(endpoint, pem).end('no preface of HTTP/2, but as long'),
    ];
    for (const step of ['keylog', 'secureConnect', 'data']) {
      const socket = openTcp(endpoint);
      sockets.push(
        openTls(endpoint, pem, { socket }).once(step, () =>
          setImmediate(() => socket.resetAndDestroy()),
        ),
      );
    }
    await eventually('all are closed', () => sockets.every((socket) => socket.resume().closed));
    await using kv = await connectAs(cluster, 'shop');
    expect(await kv.get('key')).toBeUndefined();
    await eventually(
      // The status lists connected clients by name, and these sockets have used the name `raw`.
      'none is still counted',
      async () => !JSON.stringify((await cluster.node().status()).identity).includes('raw'),
    );
  });
});

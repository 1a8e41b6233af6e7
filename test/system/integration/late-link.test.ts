// The SDK estimates a node's clock when it connects. If it counted the time of connecting as an
// offset, it would stamp writes in the future, and they would shadow later writes of other clients.
import { once } from 'node:events';
import { connect as connectSocket, createServer, type AddressInfo, type Socket } from 'node:net';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { connectThrough } from '../../../src/client/connect-through.js';
import { connect } from '../../../src/index.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { createGrpcLinker } from '../../../src/wire/links/node-link.js';
import { ProcessCluster } from '../../support/process-cluster.js';

let cluster: ProcessCluster;
let node: string;

beforeAll(async () => {
  cluster = await ProcessCluster.start(1);
  [node = ''] = cluster.endpoints;
});

afterAll(() => cluster[Symbol.asyncDispose]());

/**
 * A proxy to `endpoint` that accepts a connection, calls `onAccepted`, and only then forwards data.
 */
async function startProxy(endpoint: string, onAccepted: () => void) {
  const [host, port] = endpoint.split(':');
  const sockets = new Set<Socket>();
  const keep = (socket: Socket): Socket => {
    sockets.add(socket);
    return socket.on('error', () => {});
  };
  const server = createServer((from) => {
    keep(from);
    onAccepted();
    const to = keep(connectSocket({ host, port: Number(port) }));
    from.pipe(to).pipe(from);
  });
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  return {
    endpoint: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    [Symbol.dispose]() {
      for (const socket of sockets) socket.destroy();
      server.close();
    },
  };
}

test('the SDK does not mistake a slow connection for a clock offset, so a later write wins', async () => {
  // This clock advances only while connecting, so that a busy machine cannot change the result.
  let monotonicMs = 0;
  using proxy = await startProxy(node, () => {
    monotonicMs += 600;
  });
  const ports = {
    clock: { wallMs: () => Date.now(), monotonicMs: () => monotonicMs },
    timers: systemTimers,
    random: systemRandom,
  };
  await using slowToConnect = await connectThrough(proxy.endpoint, {
    ...ports,
    linker: createGrpcLinker(ports),
  });
  await using direct = await connect(node);
  const first = await slowToConnect.put('k', 'first');
  // A version from the true time just after the first put.
  const afterwards = { wallMs: Date.now(), logical: 1, writerHi: 0, writerLo: 1 };
  expect(first.version.wallMs).toBeLessThanOrEqual(afterwards.wallMs);
  const second = await direct.put('k', 'second', { version: afterwards });
  expect(second.shadowedBy).toBeUndefined();
  expect(await slowToConnect.get('k')).toBe('second');
});

// The echo server and client measure bare gRPC round trips, as a baseline for benchmarks.

import { once } from 'node:events';
import { createServer, type AddressInfo } from 'node:net';
import { afterEach, expect, test, vi } from 'vitest';
import { openEchoClient, startEchoServer } from '../../../src/wire/server/echo.js';

afterEach(() => vi.unstubAllEnvs());

test('the echo client ignores a proxy in the environment', async () => {
  let asked = 0;
  const proxy = createServer((socket) => {
    asked += 1;
    socket.destroy();
  }).listen(0, '127.0.0.1');
  await once(proxy, 'listening');
  const url = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  for (const name of ['http_proxy', 'https_proxy', 'grpc_proxy']) vi.stubEnv(name, url);
  for (const name of ['no_proxy', 'no_grpc_proxy']) vi.stubEnv(name, '');
  const server = await startEchoServer();
  const client = openEchoClient(server.endpoint);
  try {
    await client.echo(Buffer.from('text'));
    expect(asked).toBe(0);
  } finally {
    client.close();
    server.close();
    proxy.close();
  }
});

// Changes and damages the files of a running HTTPS gateway: `own` is its certificate and key, and
// `ca` is its `--client-ca`. An open watch shows whether existing connections are closed.
//
// `cluster.write(name, text)` writes a file and returns its path. `healthOf` returns the status and
// text of the readiness probe.

import { execFileSync } from 'node:child_process';
import { rmSync } from 'node:fs';
import { connect } from 'node:tls';
import { afterAll, beforeAll, expect, test, vi } from 'vitest';
import { parseIdentity } from '../../../src/wire/tls/identity.js';
import { Gateway, requestHead } from '../../support/gateway.js';
import { TestCa } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';

let cluster: InProcessCluster;
let clientCa: TestCa;
let client: string;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
  clientCa = await TestCa.create();
  client = await clientCa.identity('reader', 'app');
  // Make the clients' CA one of the system's trusted CAs. A gateway that fell back to those, when
  // its `--client-ca` is unusable, would then accept the client and fail the test.
  vi.stubEnv('NODE_EXTRA_CA_CERTS', cluster.write('public', String(clientCa.own.certificate)));
});

afterAll(async () => {
  vi.unstubAllEnvs();
  await cluster[Symbol.asyncDispose]();
});

async function startGateway(): Promise<Gateway> {
  const own = cluster.write('own', await clientCa.identity('node', 'gateway'));
  const ca = cluster.write('ca', String(clientCa.own.certificate));
  const flags = ['--tls-cert', own, '--tls-key', own, '--client-ca', ca];
  return Gateway.startWithMetrics(cluster.endpoints, flags);
}

/**
 * Starts a watch. `isServed` resolves with true if the gateway responds, and with false if it
 * closes the connection.
 */
function watchAs({ port }: Gateway, pem: string) {
  const { key, cert } = parseIdentity(pem).tlsOptions();
  const ca = String(clientCa.own.certificate);
  const socket = connect({ key, cert, ca, host: '127.0.0.1', port }).on('error', () => {});
  socket.write(requestHead('GET /v1/watch?prefix=orders/'));
  const isServed = new Promise<boolean>((resolve) => {
    socket.on('data', () => resolve(true)).on('close', () => resolve(false));
  });
  return { socket, isServed };
}

async function healthOf(gateway: Gateway): Promise<string> {
  const response = await gateway.probe('/health/ready');
  return `${response.status} ${await response.text()}`;
}

test("a client CA is replaced even while the gateway's own certificate is unreadable", async () => {
  await using gateway = await startGateway();
  const open = watchAs(gateway, client);
  expect(await open.isServed).toBe(true);
  rmSync(cluster.fileOf('own'));
  await expect.poll(() => healthOf(gateway)).toMatch(/^200 degraded: .*--tls-cert/);
  expect(await gateway.metric('https_files_invalid')).toBe(1);
  expect(open.socket.closed).toBe(false);

  const nextCa = await TestCa.create();
  cluster.write('ca', String(nextCa.own.certificate));
  await expect.poll(() => open.socket.closed).toBe(true);
  expect(await watchAs(gateway, client).isServed).toBe(false);
  expect(await watchAs(gateway, await nextCa.identity('reader', 'app')).isServed).toBe(true);

  cluster.write('own', await clientCa.identity('node', 'gateway'));
  await expect.poll(() => healthOf(gateway)).toBe('200 ok\n');
  expect(await gateway.metric('https_files_invalid')).toBe(0);
});

test.each<[string, () => unknown]>([
  ['missing', () => rmSync(cluster.fileOf('ca'))],
  ['empty', () => cluster.write('ca', '')],
])('no client is trusted while the file of --client-ca is %s', async (_, damage) => {
  await using gateway = await startGateway();
  const open = watchAs(gateway, client);
  expect(await open.isServed).toBe(true);
  damage();
  await expect.poll(() => open.socket.closed).toBe(true);
  expect(await watchAs(gateway, client).isServed).toBe(false);
  expect(await healthOf(gateway)).toMatch(/^503 .*--client-ca/);
  expect(await gateway.metric('https_files_invalid')).toBe(1);
  expect((await gateway.logged('gateway.file-invalid'))['msg']).toContain('clients are refused');

  cluster.write('ca', String(clientCa.own.certificate));
  await expect.poll(() => healthOf(gateway)).toBe('200 ok\n');
  expect(await watchAs(gateway, client).isServed).toBe(true);
});

test('a gateway that has run out of file handles keeps trusting an unchanged CA', async () => {
  await using gateway = await startGateway();
  const open = watchAs(gateway, client);
  expect(await open.isServed).toBe(true);
  const limitFiles = (count: number) =>
    execFileSync('prlimit', [`--pid=${gateway.process.child.pid}`, `--nofile=${count}:`]);
  // Three descriptors leave none beyond the standard streams, so every open fails.
  limitFiles(3);
  await gateway.logged('gateway.file-invalid');
  limitFiles(1_000);
  await expect.poll(() => healthOf(gateway)).toBe('200 ok\n');
  expect(open.socket.closed).toBe(false);
});

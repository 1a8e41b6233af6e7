// Tests who may use a gateway without tokens: the rights of its identity (`shop`, which may write
// only `orders/`), the checks of Host and Origin, and client certificates.
//
// `gatewayCa` issues the certificates for HTTPS, and is not the cluster's CA. `kvctlTranscript`
// returns `EXIT_CODE: OUTPUT`. `days(from, until)` is a validity period, in days from now.

import { once } from 'node:events';
import { get } from 'node:https';
import type { AddressInfo } from 'node:net';
import { connect, createServer } from 'node:tls';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { ClientCertificates } from '../../../cli/gateway/client-certificates.js';
import { Connections } from '../../../cli/gateway/connections.js';
import { GatewayLog } from '../../../cli/gateway/gateway-log.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { parseIdentity } from '../../../src/wire/tls/identity.js';
import { Gateway, requestHead } from '../../support/gateway.js';
import { DAY_MS, days, TestCa } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlTranscript } from '../../support/kvctl.js';
import { setAccess } from '../../support/set-access.js';

let cluster: InProcessCluster;
let gateway: Gateway;
let gatewayCa: TestCa;

/** Splits flags into words, and replaces `@NAME` with the path of that file. */
const flagsOf = (text: string) =>
  `--identity @shop ${text}`
    .trim()
    .split(' ')
    .map((word) => (word.startsWith('@') ? cluster.fileOf(word.slice(1)) : word));

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, flags: { replication: 1 } });
  await setAccess(cluster, { roles: { orders: { write: ['orders/'] } } });
  gatewayCa = await TestCa.create();
  cluster.write('shop', await cluster.ca.identity('orders', 'shop'));
  cluster.write('server', await gatewayCa.identity('node', 'gateway'));
  cluster.write('empty', '');
  gateway = await Gateway.start(cluster.endpoints, flagsOf('--insecure'));
});
afterAll(async () => {
  await gateway.stop();
  await cluster[Symbol.asyncDispose]();
});

test.each([
  ['PUT /v1/keys/PREFIXa', ''],
  ['GET /v1/keys?prefix=PREFIX', ''],
  ['GET /v1/watch?prefix=PREFIX', ''],
  ['POST /v1/counters/PREFIXn', ''],
  ['POST /v1/locks/a?namespace=PREFIX', ''],
  ['POST /v1/queues/a?namespace=PREFIX', '1'],
  ['POST /v1/streams/a?namespace=PREFIX', '[1]'],
  ['POST /v1/jobs/a?namespace=PREFIX&wait=60s', ''],
  ['POST /v1/job-batches/a?namespace=PREFIX', '{"jobs":[{"data":1}]}'],
  ['GET /v1/queues/a?namespace=PREFIX', ''],
  ['GET /v1/jobs/a?namespace=PREFIX', ''],
  ['DELETE /v1/job/a?namespace=PREFIX&id=a', ''],
  ['GET /v1/snapshot?key=PREFIXa', ''],
  ['POST /v1/transactions', '[{"op":"del","key":"PREFIXa"}]'],
])("%s has the rights of the gateway's identity, and no more", async (line, body) => {
  const under = (prefix: string) =>
    [line.replace('PREFIX', prefix), { body: body.replace('PREFIX', prefix) }] as const;
  expect((await gateway.open(...under('orders/'))).destroy().statusCode).toBe(200);
  const { status, text } = await gateway.call(...under('users/'));
  expect(text).toContain('"code":"FORBIDDEN"');
  // On a slow machine, a watch starts its response with a heartbeat before the node refuses it.
  expect(status).toBe(/^retry: \d+\n(:\n)+event: problem/.test(text) ? 200 : 403);
});

test.each([
  { host: 'other.example' },
  { host: 'localhost.other.example' },
  { origin: 'http://other.example' },
  { origin: 'http://127.0.0.1:1' },
  { origin: 'null' },
  { 'sec-fetch-site': 'cross-site' },
])('a request with %j is rejected', async (headers) => {
  expect(await gateway.call('POST /v1/counters/orders/x', { headers })).toMatchObject({
    status: 403,
    json: { code: 'OTHER_SITE' },
  });
  expect(
    // A request from the gateway's own origin is served, and shows that the counter was not
    // created.
    (await gateway.call('GET /v1/keys/orders/x', { headers: { origin: gateway.url } })).status,
  ).toBe(404);
});

test.each([
  ['', 'every user of this machine could act as shop, with the role orders.*--insecure'],
  ['--insecure --host 127.0.0.2', 'Add --tls-cert, --tls-key and --client-ca'],
  ['--insecure --tls-cert @server --tls-key @server --client-ca @server', 'has no effect'],
  ['--host 127.0.0.2', 'Add --tls-cert, --tls-key and --client-ca'],
  ['--host 127.0.0.2 --tls-cert @server --tls-key @server', 'must be given together'],
  ['--tls-cert @server --tls-key @server --client-ca @empty', 'it has no certificates'],
  ['--tls-cert @server --tls-key @server --client-ca @shop', "is the cluster's CA"],
  ['--tls-cert @server --tls-key @shop --client-ca @server', 'cannot be used together'],
])('the gateway refuses to start with %s', async (flags, message) => {
  const { endpoints } = cluster;
  expect(await kvctlTranscript(['gateway', ...flagsOf(flags)], { endpoints })).toMatch(
    new RegExp(`^2: .*${message}`, 's'),
  );
});

test('with TLS, only a valid certificate from the client CA gets a response', async () => {
  await using secure = await Gateway.start(
    cluster.endpoints,
    flagsOf('--tls-cert @server --tls-key @server --client-ca @server'),
  );
  const valid = await gatewayCa.identity('reader', 'app');
  const { ca } = parseIdentity(valid).tlsOptions();
  const requestAs = (pem?: string) =>
    new Promise((resolve) => {
      const options = {
        ...(pem && parseIdentity(pem).tlsOptions()),
        ca,
        checkServerIdentity: () => undefined,
        agent: false,
      };
      get(`${secure.url}/health/ready`, options, (response) =>
        resolve(response.resume().statusCode),
      ).on('error', () => resolve('rejected'));
    });
  expect(await requestAs(valid)).toBe(200);
  expect(await requestAs()).toBe('rejected');
  expect(await requestAs(await cluster.ca.identity('admin', 'app'))).toBe('rejected');
  expect(await requestAs(await gatewayCa.identity('reader', 'app', days(-2, -1)))).toBe('rejected');
  await expect
    .poll(() => secure.log)
    .toContainEqual(
      expect.objectContaining({ event: 'gateway.refused', code: 'CERT_HAS_EXPIRED' }),
    );
});

/** Opens a connection with this client certificate, and waits for a response on it. */
async function connectAs(port: number, pem: string) {
  const options = { ...parseIdentity(pem).tlsOptions(), checkServerIdentity: () => undefined };
  const socket = connect({ ...options, host: '127.0.0.1', port }).on('error', () => {});
  socket.write(requestHead('GET /v1/watch?prefix=orders/'));
  await once(socket, 'data');
  return socket.resume();
}

test('the HTTPS files are reloaded, and a connection ends when its CA is removed', async () => {
  cluster.write('renewed', await gatewayCa.identity('node', 'old'));
  cluster.write('ca', await gatewayCa.identity('node', 'any'));
  await using secure = await Gateway.start(
    cluster.endpoints,
    flagsOf('--tls-cert @renewed --tls-key @renewed --client-ca @ca'),
  );
  const pem = await gatewayCa.identity('reader', 'app');
  const survivor = await connectAs(secure.port, pem);
  const servedName = async () => {
    const socket = await connectAs(secure.port, pem);
    const name = socket.getPeerCertificate().subject.CN;
    socket.destroy();
    return name;
  };
  cluster.write('renewed', 'half-written');
  await secure.logged('gateway.file-invalid');
  expect(await servedName()).toBe('old');
  cluster.write('renewed', await gatewayCa.identity('node', 'new'));
  await expect.poll(servedName).toBe('new');
  expect(survivor.closed).toBe(false);
  // A connection that has not finished its TLS handshake must be closed too.
  const handshake = (await secure.send('')).resume();
  const closed = [survivor, handshake].map((socket) => once(socket, 'close'));
  cluster.write('ca', await (await TestCa.create()).identity('node', 'any'));
  await Promise.all(closed);
});

test('a connection is closed when its certificate expires, but not when only its copy of a renewed CA does', async () => {
  // The client's copy of the CA expires after 10 days, and its own certificate after 30.
  const oldCa = await TestCa.ofCompany(undefined, days(-1, 10));
  const renewedCa = await TestCa.ofCompany(undefined, days(-1, 1_000), /* renewed */ oldCa);
  const own = parseIdentity(await renewedCa.identity('node', 'gateway'));
  const connections = new Connections(new GatewayLog(silentLog, systemTimers));
  const certificates = new ClientCertificates(connections);
  certificates.setCas(own.roots);
  const server = createServer({ ...own.tlsOptions(), requestCert: true }, (socket) => {
    certificates.add(socket);
    connections.add(socket);
    socket.resume().write('hello');
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const { port } = server.address() as AddressInfo;
  const client = await connectAs(port, await oldCa.identity('reader', 'app', days(-1, 30)));
  server.close();
  certificates.closeInvalid(Date.now() + 29 * DAY_MS);
  expect(connections.size).toBe(1);
  certificates.closeInvalid(Date.now() + 31 * DAY_MS);
  await once(client, 'close');
});

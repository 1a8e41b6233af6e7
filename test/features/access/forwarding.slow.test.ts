// A node can forward a call to another member, together with the identity of its caller. The
// cluster uses TLS, and only n1 also accepts clients without it. `askAs(identity, endpoint, ask)`
// calls a node, and the endpoint `ADDRESS/n2` means n2 through the node at ADDRESS. `codeOf`
// returns `ok` or the error code.

import { afterAll, beforeAll, expect, test } from 'vitest';
import { systemClock } from '../../../src/io/ports/clock.js';
import { systemTimers } from '../../../src/io/ports/timers.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { call, UnaryCaller } from '../../../src/wire/client/unary-calls.js';
import type { v1 } from '../../../src/wire/messages/messages.js';
import { CLUSTER_SERVICE } from '../../../src/wire/messages/services.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { askAs } from '../../support/unary-calls.js';
import { openTunnel } from '../observability/tunnel.js';
import { codeOf, setAccess } from '../../support/set-access.js';

const text = (key: string) => Buffer.from(key);
const ADMIN = { from: 'a:1', role: 'admin', name: 'boss', serial: '1', notBeforeMs: 0 };

let cluster: InProcessCluster;
let n1: string;

beforeAll(async () => {
  cluster = await InProcessCluster.start(3, { tls: true });
  n1 = cluster.node().endpoint;
  await cluster.node().start({ insecure: true });
  await cluster.ready();
  await setAccess(cluster, { roles: { orders: { write: ['orders/'] } } });
});

afterAll(() => cluster[Symbol.asyncDispose]());

const auditOf = (id: string) =>
  cluster.log.map((line) => JSON.parse(line) as { node: string }).filter(({ node }) => node === id);

/** Asks n1 to forward a call that only admins may make. An empty `pem` means no TLS. */
async function forward(pem: string, fields: v1.IForwardRequest): Promise<string> {
  const tls = pem ? { identity: new IdentitySource(pem) } : undefined;
  const ports = { clock: systemClock, timers: systemTimers, random: systemRandom };
  const caller = new UnaryCaller({ endpoint: n1, tls, ...ports }, 20_000);
  const request = { method: CLUSTER_SERVICE.events.path, ...fields };
  const code = await codeOf(call(caller, CLUSTER_SERVICE.forward, request));
  caller.close();
  return code;
}

test('a forwarded call has the rights of its caller, not those of the forwarding node', async () => {
  const shop = await cluster.ca.identity('orders', 'shop');
  await askAs(shop, `${n1}/n2`, async (n2) => {
    expect(await n2.status()).toMatchObject({ nodeId: 'n2' });
    expect(await codeOf(n2.put(text('orders/1'), text('v')))).toBe('ok');
    expect(await codeOf(n2.get(text('stock/1')))).toBe('FORBIDDEN');
    expect(await codeOf(n2.explainLocal(text('stock/1')))).toBe('FORBIDDEN');
    expect(await codeOf(n2.events())).toBe('FORBIDDEN');
    expect(await codeOf(n2.checkDisk(() => {}))).toBe('FORBIDDEN');
  });
  const from = expect.stringMatching(/^127\.0\.0\.1:\d+ through n1$/) as unknown;
  expect(auditOf('n2')).toContainEqual(
    expect.objectContaining({ audit: 'denied', who: 'orders/shop', call: 'Cluster.Events', from }),
  );
});

test('through a tunnel, the audit log of each node names the operator', async () => {
  // Through the tunnel, kvctl reaches only one node, which must forward the repair.
  using tunnel = await openTunnel(cluster.endpoints);
  const file = cluster.write('ada', await cluster.ca.identity('admin', 'ada'));
  expect(await tunnel.kvctl(`--identity ${file} repair --node n3`)).toMatchObject({ code: 0 });
  expect(auditOf('n3')).toContainEqual(
    expect.objectContaining({ audit: 'admin', who: 'admin/ada', call: 'Cluster.Repair' }),
  );
});

test('a node forwards a bounded number of requests at once, and any number in turn', async () => {
  await askAs(cluster.fileOf('n3'), `${n1}/n2`, async (n2) => {
    const get = () => codeOf(n2.get(text('k')));
    const burst = await Promise.all(Array.from({ length: 500 }, get));
    expect(new Set(burst)).toEqual(new Set(['ok', 'OVERLOADED']));
    for (let i = 0; i < 100; i++) expect(await get()).toBe('ok');
  });
});

test('only a node may name another caller', async () => {
  for (const role of ['orders', 'admin']) {
    const pem = await cluster.ca.identity(role, 'app');
    for (const node of ['n1', 'n2'])
      expect(await forward(pem, { node, caller: ADMIN })).toBe('FORBIDDEN');
  }
  // With a node's identity, the named caller counts, and its role is checked.
  const node = cluster.fileOf('n2');
  expect(await forward(node, { node: 'n1', caller: ADMIN })).toBe('ok');
  expect(await forward(node, { node: 'n1', caller: { ...ADMIN, role: 'reader' } })).toBe(
    'FORBIDDEN',
  );
  // A call that names a caller has been forwarded already, and is not forwarded again.
  expect(await forward(node, { node: 'n3', caller: ADMIN })).toBe('UNAVAILABLE');
});

test('a node that takes calls without TLS opens no way to one that does not', async () => {
  expect(await forward('', { node: 'n1' })).toBe('ok');
  expect(await forward('', { node: 'n2' })).toBe('UNAVAILABLE');
  expect(await forward('', { node: 'n2', caller: ADMIN })).toBe('UNAVAILABLE');
});

test('calls go only to members, and channels and forwards are not forwarded', async () => {
  const pem = await cluster.ca.identity('admin', 'app');
  for (const node of ['n9', '', cluster.node('n2').endpoint])
    expect(await forward(pem, { node })).toBe('UNAVAILABLE');
  for (const method of ['/quorate.v1.Peer/Channel', CLUSTER_SERVICE.forward.path, 'constructor'])
    expect(await forward(pem, { node: 'n2', method })).toBe('INVALID_ARGUMENT');
});

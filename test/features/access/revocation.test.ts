import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import type { UnaryClient } from '../../../src/wire/client/unary-client.js';
import { eventually } from '../../support/eventually.js';
import { days } from '../../support/identities.js';
import { text } from '../../support/fake-node.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { codeOf, collect, setAccess } from '../../support/set-access.js';
import { askAs } from '../../support/unary-calls.js';

// The tests run in order on one cluster, and each builds on the previous one. Revoking a name
// rejects its certificates that became valid before the given time: `stolen` is older than an hour,
// and `renewed` is valid from now on. `codeOf` returns `ok` or the error code.
const roles = { orders: { write: ['orders/'] } };
const anHourAgo = new Date(Date.now() - 3_600_000);
let cluster: InProcessCluster;
let stolen: string;
let renewed: string;

beforeAll(async () => {
  cluster = await InProcessCluster.start(3, { tls: true });
  stolen = await cluster.ca.identity('writer', 'shop');
  renewed = await cluster.ca.identity('orders', 'shop', days(0, 100));
});
afterAll(() => cluster[Symbol.asyncDispose]());

const onN1 = <T>(identity: string, ask: (client: UnaryClient) => Promise<T>) =>
  askAs(identity, cluster.node().endpoint, ask);
const readOnN1 = (identity: string, key = 'orders/1') =>
  codeOf(onN1(identity, (client) => client.get(text(key), { consistency: 'ONE' })));
const isConnected = async (from: string, to: string) =>
  (await cluster.node(from).status()).peers.some(
    ({ nodeId, state }) => nodeId === to && state === 'connected',
  );

test('reading the access record counts as no request', async () => {
  expect(await cluster.node().status()).toMatchObject({ reads: 0, access: { version: '' } });
});

test('a revoked name loses its open channels and watches, and a new certificate works', async () => {
  const patience = { timeoutMs: 30_000, connectTimeoutMs: 30_000 };
  await using kv = await connect({ endpoints: cluster.endpoints, identity: stolen, ...patience });
  await kv.put('orders/1', '1', { consistency: 'ALL' });
  const impatient = kv.with({ timeoutMs: 100 });
  const watched = codeOf(collect(impatient.watch()));
  await setAccess(cluster, { roles, revoked: { shop: anHourAgo } });
  for (const endpoint of cluster.endpoints) {
    await expect(askAs(stolen, endpoint, (client) => client.describe())).rejects.toThrow(
      'shop was revoked',
    );
  }
  expect(await watched).toBe('UNAUTHENTICATED');
  await eventually('a get says why it fails', async () => {
    const code = await codeOf(impatient.get('orders/1'));
    expect(code).not.toBe('ok');
    return code === 'UNAUTHENTICATED';
  });
  expect(await readOnN1(renewed)).toBe('ok');
});

test('a revoked node is cut off in both directions, and comes back with a new certificate', async () => {
  await setAccess(
    cluster,
    { roles, revoked: { shop: anHourAgo, n3: anHourAgo } },
    /* wait for */ ['n1', 'n2'],
  );
  for (const id of ['n1', 'n2']) {
    await eventually(
      `${id} and n3 are apart`,
      async () => !(await isConnected(id, 'n3')) && !(await isConnected('n3', id)),
    );
  }
  cluster.write('n3', await cluster.ca.identity('node', 'n3', days(0, 100)));
  await cluster.node('n3').start();
  await cluster.ready();
  expect(
    await codeOf(onN1(renewed, (client) => client.get(text('orders/1'), { consistency: 'ALL' }))),
  ).toBe('ok');
});

test('without a quorum the last rules hold, also after a restart', async () => {
  await Promise.all(['n2', 'n3'].map((id) => cluster.node(id).stop()));
  expect(await readOnN1(renewed)).toBe('ok');
  // `cluster.node()` is n1, and starting a running node restarts it.
  await cluster.node().start();
  expect([await readOnN1(stolen), await readOnN1(renewed, 'stock/1')]).toEqual([
    'UNAUTHENTICATED',
    'FORBIDDEN',
  ]);
});

test('a node that has lost its folder serves no key until it knows the revocations', async () => {
  await cluster.node().stop();
  rmSync(join(cluster.folder, 'n1'), { recursive: true });
  await cluster.node().start();
  await expect(onN1(stolen, (client) => client.get(text('orders/1')))).rejects.toThrow(
    'its data folder is empty',
  );
  await Promise.all(['n2', 'n3'].map((id) => cluster.node(id).start()));
  await eventually('n1 refuses the name', async () => {
    const code = await readOnN1(stolen);
    expect(code).not.toBe('ok');
    return code === 'UNAUTHENTICATED';
  });
});

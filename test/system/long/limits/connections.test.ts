// Checks the documented limits on connections and roles. `expectRefusal` expects an error that
// names the given limit.
//
// `times(n, f)` calls `f` n times, and `countResults` counts the calls by result. `codeOf` gives
// `ok` or a call's error code. `describeAs` makes one call on a new connection with the given
// identity.

import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test } from 'vitest';
import { ACCESS_KEY } from '../../../../src/core/access/access-record.js';
import { connect } from '../../../../src/index.js';
import { openUnaryClient } from '../../../../src/wire/client/unary-client.js';
import { IdentitySource } from '../../../../src/wire/tls/identity-source.js';
import { forEachConcurrently } from '../../../../src/maintenance/loop.js';
import { eventually } from '../../../support/eventually.js';
import { TestCa } from '../../../support/identities.js';
import { freePorts } from '../../../support/ports.js';
import { NodeProcess } from '../../../support/process-cluster.js';
import { untilReady } from '../../../support/readiness.js';
import { accessBytes, codeOf } from '../../../support/set-access.js';
import { openTcp } from '../../../features/tls/raw-sockets.js';
import { tempFolder } from '../../../support/temp-folder.js';
import { askAs } from '../../../support/unary-calls.js';
import { countResults, expectRefusal, TIMEOUTS, times, waitUntilIdle } from './fixture.js';

const folder = tempFolder();
const nodeIdentity = join(folder, 'n1.pem');
let ca: TestCa;
let node: NodeProcess;

const describeAs = (identity: string) =>
  askAs(identity, node.endpoint, (client) => client.describe());

beforeAll(async () => {
  ca = await TestCa.create();
  writeFileSync(nodeIdentity, await ca.identity('node', 'n1'), { mode: 0o600 });
  const endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
  const member = ['--cluster', 'test', '--node', 'n1', '--members', `n1=${endpoint}`];
  node = new NodeProcess('n1', endpoint, [
    ...member,
    '--data',
    join(folder, 'n1'),
    '--identity',
    nodeIdentity,
  ]);
  node.clientIdentity = nodeIdentity;
  node.launch();
  await untilReady([node]);
  const identity = await ca.identity('writer', 'first');
  await eventually('n1 serves', async () => (await codeOf(describeAs(identity))) === 'ok');
});
afterEach(() => waitUntilIdle([node.endpoint], nodeIdentity));
afterAll(async () => {
  await node.stop('SIGKILL');
});

// Beyond 64 at once, the node turns some away, and those retry after a random delay of up to 8 s.
test.each([
  [64, TIMEOUTS],
  [200, { ...TIMEOUTS, connectTimeoutMs: 30_000 }],
])('%i applications can connect from one address at once', async (count, timeouts) => {
  const identity = await ca.identity('writer', 'crowd');
  const applications = times(count, async (n) => {
    await using kv = await connect({ endpoints: node.endpoint, identity, ...timeouts });
    await kv.put(`crowd/${n}`, 'v');
  });
  expect(await countResults(applications)).toEqual({ ok: count });
});

test('a node keeps 64 connections without an identity from one address, until their handshakes time out', async () => {
  const sockets = times(100, () => openTcp(node.endpoint).resume());
  const closed = sockets.map((socket) => once(socket, 'close'));
  await eventually('64 are left', () => sockets.filter((one) => !one.closed).length === 64);
  expect(await describeAs(await ca.identity('writer', 'shop'))).toMatchObject({ nodeId: 'n1' });
  await Promise.all(closed);
});

const open2048Connections = async (pem: string) => {
  const options = { identity: new IdentitySource(pem), timeoutMs: 60_000 };
  const clients = times(2_048, () => openUnaryClient(node.endpoint, options));
  onTestFinished(() => clients.forEach((client) => client.close()));
  // Unary clients do not retry, so they stay below the limit of handshakes from one address.
  await forEachConcurrently(
    clients,
    /* at a time */ 32,
    async (client) => void (await client.describe()),
  );
  return clients;
};

test('a node serves 4,096 connections, 2,048 for one name, and refuses the next one', async () => {
  const [shop, third] = [await ca.identity('writer', 'shop'), await ca.identity('writer', 'late')];
  const clients = await open2048Connections(shop);
  await expectRefusal(() => describeAs(shop), 2_048, 'OVERLOADED');
  clients.push(...(await open2048Connections(await ca.identity('writer', 'till'))));
  await expectRefusal(() => describeAs(third), 4_096, 'OVERLOADED');
  expect(await describeAs(nodeIdentity)).toMatchObject({ nodeId: 'n1' });

  // Only some clients write at a time, because this one process must also keep answering the node's
  // keepalive pings for all of them.
  await forEachConcurrently([...clients.entries()], /* at a time */ 256, async ([n, client]) => {
    await client.put(Buffer.from(`key/${n}`), Buffer.from('v'));
  });
  await expectRefusal(() => describeAs(third), 4_096, 'OVERLOADED');
  for (const client of clients) client.close();
  await eventually('there is room again', async () => (await codeOf(describeAs(third))) === 'ok');
});

const prefixOf = (role: number, n: number, bytes: number) => `${role}/${n}/`.padEnd(bytes, '.');

/**
 * Writes the access record. Each default is at its limit, except `bytes`, the length of a prefix:
 * 256 are allowed, but the record would then exceed the 1 MiB of a value.
 */
function storeAccess({ roles = 256, prefixes = 16, bytes = 128, revoked = 4_096 }) {
  const record = accessBytes({
    roles: Object.fromEntries(
      times(roles, (role) => [
        `role-${role}`,
        { write: times(prefixes, (n) => prefixOf(role, n, bytes)) },
      ]),
    ),
    revoked: Object.fromEntries(
      times(revoked, (n) => [`${n}`.padEnd(64, 'x'), new Date().toISOString()]),
    ),
  });
  return askAs(nodeIdentity, node.endpoint, async (client) => {
    const { found, value } = await client.get(ACCESS_KEY);
    return client.put(ACCESS_KEY, record, {
      consistency: 'LINEARIZABLE',
      expect: found ? { kind: 'value', value } : { kind: 'absent' },
    });
  });
}

test('a cluster can store 256 roles of 16 prefixes and 4,096 revoked names, if they fit into one value', async () => {
  await storeAccess({ roles: 128, bytes: 256 });
  await storeAccess({});
  await expectRefusal(() => storeAccess({ roles: 257 }), 256);
  await expectRefusal(() => storeAccess({ prefixes: 17 }), 16);
  await expectRefusal(() => storeAccess({ roles: 1, bytes: 257 }), 256);
  await expectRefusal(() => storeAccess({ revoked: 4_097 }), 4_096);
  await expectRefusal(() => storeAccess({ bytes: 256 }), 1_048_576);

  const identity = await ca.identity('role-255', 'last');
  const put = (role: number) =>
    codeOf(
      askAs(identity, node.endpoint, (client) =>
        client.put(Buffer.from(prefixOf(role, 15, 128)), Buffer.from('v')),
      ),
    );
  await eventually('the last role may write', async () => (await put(255)) === 'ok');
  expect(await put(254)).toBe('FORBIDDEN');
});

import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { ACCESS_KEY } from '../../../src/core/access/access-record.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { eventually } from '../../support/eventually.js';
import { text as bytes } from '../../support/fake-node.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { ROOT } from '../../support/paths.js';
import { codeOf, setAccess } from '../../support/set-access.js';
import { askAs } from '../../support/unary-calls.js';
import { adviceIn, shell } from './operator.js';

// Some messages advise a command that changes or replaces roles. Each test provokes such a message,
// runs the command from its text, and checks that no role or right is lost without a warning.
//
// `adviceIn(text, pattern)` returns the pattern's first group, or its whole match. Uppercase words
// in the advice are placeholders. The small `max-drift-ms` shortens the wait for a backup's
// snapshot.

const ORDERS = { read: ['config/'], write: ['orders/', 'lock/'] };
const OWN = { read: [], write: ['own/'] };
let cluster: InProcessCluster;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, flags: { 'max-drift-ms': 200 } });
  for (const role of ['writer', 'admin', 'orders'])
    cluster.write(role, await cluster.ca.identity(role, role));
});
afterAll(() => cluster[Symbol.asyncDispose]());

const runAs = (name: string, line: string) =>
  shell(cluster, `export QUORATE_IDENTITY=${name}.pem; ${line}`);

async function readRoles(): Promise<unknown> {
  const { text } = await runAs('admin', 'kvctl role -o json 2>/dev/null');
  return (JSON.parse(text) as { roles: unknown }).roles;
}

test.each([{}, { own: OWN }])(
  'the advised command adds the roles that a writer could not restore, and keeps the existing roles %j',
  async (roles) => {
    await setAccess(cluster, { roles: { orders: ORDERS } });
    await runAs('admin', 'rm -rf BACKUP; kvctl put orders/1 a && kvctl backup BACKUP');
    await cluster.node().stop();
    rmSync(join(cluster.folder, 'n1'), { recursive: true });
    await cluster.node().start({ 'max-drift-ms': 200 });
    await cluster.ready();
    await setAccess(cluster, { roles });

    const { text } = await runAs('writer', 'kvctl restore BACKUP');
    // The message has one command for a cluster without custom roles, and another for one that has
    // some.
    const instead = /has custom roles.*`(kvctl restore .*?)` instead/.exec(text)?.[1];
    const line = ('own' in roles && instead) || adviceIn(text, /an admin runs: (.*)/);
    expect(await runAs('admin', line.replaceAll('ADMIN', 'admin.pem'))).toMatchObject({ code: 0 });
    expect(await readRoles()).toEqual({ ...roles, orders: ORDERS });
  },
);

test('a role whose rate limit is raised as doctor says keeps all its prefixes', async () => {
  await setAccess(cluster, { roles: { orders: { ...ORDERS, perSecond: 1 }, own: OWN } });
  const put = () =>
    askAs(cluster.fileOf('orders'), cluster.node().endpoint, (client) =>
      client.put(bytes('orders/1'), bytes('a')),
    );
  await eventually('a put is refused', async () => (await codeOf(put())) === 'OVERLOADED');
  const { text } = await runAs('admin', 'kvctl doctor');
  const raise = adviceIn(text, /Raise it with (kvctl role .*? CALLS)/);
  await runAs('admin', raise.replace('CALLS', '100'));
  expect(await readRoles()).toEqual({ orders: { ...ORDERS, perSecond: 100 }, own: OWN });
});

test('the command that cert add advises adds rights to a role, and removes none', async () => {
  await setAccess(cluster, { roles: { orders: ORDERS } });
  await shell(cluster, 'kvctl cert init prod --members n1=127.0.0.1:1');
  for (const role of ['orders', 'own']) {
    const { text } = await shell(cluster, `kvctl cert add ${role} --role ${role} --in prod`);
    await runAs('admin', `${adviceIn(text, /`(kvctl role .*?)`/)} ${role} --write own/`);
  }
  const orders = { ...ORDERS, write: [...ORDERS.write, 'own/'] };
  expect(await readRoles()).toEqual({ orders, own: OWN });
});

test.each<[string, () => Promise<string>]>([
  [
    'a backup without roles',
    async () => {
      const backup = join(ROOT, 'test/features/backup/format-1');
      return (await runAs('admin', `kvctl restore ${backup} --missing`)).text;
    },
  ],
  [
    'an invalid access record',
    async () => {
      // No node accepts such a record, so it is written to the disk.
      await cluster.node().stop();
      const version = { wallMs: Date.now(), logical: 0, writerHi: 1, writerLo: 1 };
      const record = encodeRecord(ACCESS_KEY, { version, tombstone: false, value: bytes('{') });
      const store = await createLevelStoreOpener(join(cluster.folder, 'n1')).open();
      await store.batch().put(recordKey(ACCESS_KEY), record).commit({ sync: true });
      await store.close();
      await cluster.node().start({ 'max-drift-ms': 200 });
      await cluster.ready();
      await eventually('it is logged', () => cluster.log.join().includes('access.invalid'));
      expect(cluster.log.find((line) => line.includes('access.invalid'))).toContain('replaces all');
      return (await runAs('admin', 'kvctl role')).text;
    },
  ],
])('after %s, role load is said to replace all roles, and does so', async (_, print) => {
  await setAccess(cluster, { roles: { own: OWN } });
  const text = await print();
  expect(text).toContain('replaces all');
  writeFileSync(
    join(cluster.folder, 'FILE'),
    JSON.stringify({ format: 1, roles: { orders: ORDERS } }),
  );
  expect(await runAs('admin', adviceIn(text, /kvctl role load FILE/))).toMatchObject({ code: 0 });
  expect(await readRoles()).toEqual({ orders: ORDERS });
});

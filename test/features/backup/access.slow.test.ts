import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { metricsText } from '../../../cli/serve/metrics.js';
import { text } from '../../support/fake-node.js';
import { ROOT } from '../../support/paths.js';
import { askAs, SecureNodes } from '../../support/secure-nodes.js';
import { codeOf, setAccess } from '../../support/set-access.js';
import { resultOf, startKvctl } from './kvctl.js';

// The tests tell one story: a cluster is backed up, lost and restored.
const FORMAT_1 = join(ROOT, 'test/features/backup/format-1');
const FLAGS = { 'max-drift-ms': 200 };
const roles = { orders: { read: [], write: ['orders/'] } };
const anHourAgo = new Date(Date.now() - 3_600_000).toISOString();
let nodes: SecureNodes;
let folder: string;
let first: Record<string, unknown>;

beforeAll(async () => {
  nodes = await SecureNodes.start(1, FLAGS);
  folder = join(nodes.folder, 'backups');
  for (const role of ['reader', 'writer', 'admin', 'orders'])
    nodes.write(role, await nodes.ca.identity(role, role));
  nodes.write('former', await nodes.ca.identity('admin', 'former'));
  await setAccess(nodes, { roles });
  await putAs('orders');
});
afterAll(() => nodes[Symbol.asyncDispose]());

const flagsOf = (name: string) => [
  '--endpoints',
  nodes.endpoints.join(),
  '--identity',
  nodes.fileOf(name),
  '--timeout',
  '20s',
  '-o',
  'json',
];
const kvctl = (name: string, ...args: string[]) => startKvctl([...args, ...flagsOf(name)]);
const putAs = (name: string) =>
  codeOf(
    askAs(nodes.fileOf(name), nodes.node().endpoint, (client) =>
      client.put(text('orders/1'), text('a')),
    ),
  );

async function restoreAs(name: string, ...args: string[]): Promise<Record<string, unknown>> {
  const run = kvctl(name, 'restore', ...args);
  return { ...(await resultOf(run)), notes: run.said.err };
}

async function readMetric(): Promise<number> {
  const metrics = metricsText(await nodes.node().status());
  return Number(/^quorate_last_backup_timestamp_seconds\S* (.*)$/m.exec(metrics)?.[1]);
}

async function loseCluster(): Promise<void> {
  await nodes.node().stop();
  rmSync(join(nodes.folder, 'n1'), { recursive: true });
  await nodes.restart('n1', FLAGS);
  await nodes.serving();
}

test('the metric counts only backups of all keys, and survives a restart', async () => {
  expect(
    await resultOf(kvctl('reader', 'backup', `${folder}-part`, '--prefix', 'o')),
  ).toMatchObject({ hasAccess: false });
  expect(await readMetric()).toBe(0);
  first = await resultOf(kvctl('reader', 'backup', folder));
  expect(first).toMatchObject({ keys: 1, hasAccess: true });
  await nodes.restart('n1', FLAGS);
  await nodes.serving();
  expect(await readMetric()).toBe(Date.parse(String(first['at'])) / 1_000);
});

test('a restore into the original cluster does not bring back a deleted role', async () => {
  await setAccess(nodes, { roles, revoked: { former: anHourAgo } });
  await resultOf(kvctl('reader', 'backup', folder));
  await setAccess(nodes, {});
  expect(await restoreAs('admin', folder, '--replace')).toMatchObject({ access: 'skipped' });
  expect(await putAs('orders')).toBe('UNAVAILABLE');
});

test('a writer restores the keys, and is warned that the roles are missing', async () => {
  await loseCluster();
  const result = await restoreAs('writer', folder);
  expect(result).toMatchObject({ written: 1, access: 'not-permitted' });
  expect(result['notes']).toContain('1 role and 1 revocation are not restored');
  expect(await resultOf(kvctl('writer', 'restore', folder, '--print-roles'))).toEqual({
    format: 1,
    roles,
    revoked: { former: anHourAgo },
  });
});

test.each(['--dry-run', '--no-roles', '--prefix=orders/', '--key=orders/1', '--to=copy/'])(
  'a restore with %s leaves access control alone',
  async (flag) => {
    expect((await kvctl('admin', 'restore', folder, flag).ended).code).toBe(0);
    expect([await putAs('orders'), await putAs('former')]).toEqual(['UNAVAILABLE', 'ok']);
  },
);

test('an admin restores the roles, and also the revocations after the chosen snapshot', async () => {
  await loseCluster();
  const result = await restoreAs('admin', folder, '--at', String(first['at']));
  expect(result).toMatchObject({ written: 1, access: 'restored' });
  expect(result['notes']).toContain('restored 1 role and 1 revocation');
  expect([await putAs('orders'), await putAs('former')]).toEqual(['ok', 'UNAUTHENTICATED']);
});

test('a restore keeps an existing role, does not lock itself out, and reports both', async () => {
  await setAccess(nodes, { roles: { orders: { write: ['other/'] } } });
  const result = await restoreAs('former', folder);
  expect(result).toMatchObject({ access: 'partial' });
  expect(result['notes']).toMatch(/role orders keeps.*revocation of former is not restored/s);
  expect([await putAs('orders'), await putAs('former')]).toEqual(['FORBIDDEN', 'ok']);
});

const restoreWith = (data: string) =>
  startKvctl(
    ['restore', '-', ...flagsOf('admin')],
    `cat '${String(first['file'])}' | TMPDIR='${folder}/absent' QUORATE_DATA='${data}' "$@"`,
  );

test('a restore from a pipe uses the data volume if the temporary folder is not writable', async () => {
  await loseCluster();
  const { code, err } = await restoreWith('').ended;
  expect(`${code} ${err}`).toMatch(/^1 .*Set TMPDIR/s);
  expect(await resultOf(restoreWith(join(nodes.folder, 'n1')))).toMatchObject({ written: 1 });
  expect(await putAs('orders')).toBe('ok');
});

test('a backup of an earlier release is restored with a warning', async () => {
  const result = await restoreAs('admin', FORMAT_1, '--missing');
  expect(result).toMatchObject({ keys: 5, access: 'not-in-backup' });
  expect(result['notes']).toContain('warning: this backup has no roles and revocations');
});

test('a restore does not revoke the certificate that a node uses', async () => {
  const aMinuteAgo = Date.now() - 60_000;
  nodes.write('n1', await nodes.ca.identity('node', 'n1', { notBeforeMs: aMinuteAgo }));
  await loseCluster();
  await setAccess(nodes, { revoked: { n1: anHourAgo } });
  await resultOf(kvctl('reader', 'backup', `${folder}-node`));
  await loseCluster();
  expect(await restoreAs('admin', `${folder}-node`)).toMatchObject({ access: 'restored' });
  nodes.write('n1', await nodes.ca.identity('node', 'n1'));
  await loseCluster();
  expect(await restoreAs('admin', `${folder}-node`)).toMatchObject({ access: 'partial' });
  expect(await putAs('n1')).toBe('ok');
});

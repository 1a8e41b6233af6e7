// `resultOf` returns a command's JSON output. Its `access` says what became of the roles and
// revocations, and `hasAccess` says whether a backup contains them.

import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { formatNodeMetrics } from '../../../cli/commands/serve/metrics.js';
import { text } from '../../support/fake-node.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { resultOf, startKvctl } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { codeOf, setAccess } from '../../support/set-access.js';
import { askAs } from '../../support/unary-calls.js';

// Tests how backups save, and restores bring back, roles and revocations. The tests depend on each
// other and run in order: a cluster is backed up, lost and restored.
//
// Putting a key shows an identity's rights: `ok`, FORBIDDEN, UNAUTHENTICATED if it is revoked, or
// UNAVAILABLE if the node does not know its role.
const FORMAT_1 = join(ROOT, 'test/features/backup/format-1');
// A small drift shortens the wait for each snapshot.
const FLAGS = { 'max-drift-ms': 200 };
const roles = { orders: { read: [], write: ['orders/'] } };
const anHourAgo = new Date(Date.now() - 3_600_000).toISOString();
let cluster: InProcessCluster;
let folder: string;
/** The result of the first backup of all keys, which has the role but no revocation. */
let first: Record<string, unknown>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, flags: FLAGS });
  folder = join(cluster.folder, 'backups');
  for (const role of ['reader', 'writer', 'admin', 'orders'])
    cluster.write(role, await cluster.ca.identity(role, role));
  // An admin whose certificate the tests revoke.
  cluster.write('former', await cluster.ca.identity('admin', 'former'));
  await setAccess(cluster, { roles });
  await putAs('orders');
});
afterAll(() => cluster[Symbol.asyncDispose]());

const flagsOf = (name: string) => [
  '--endpoints',
  cluster.endpoints.join(),
  '--identity',
  cluster.fileOf(name),
  '--timeout',
  '20s',
  '-o',
  'json',
];
const startAs = (name: string, ...args: string[]) => startKvctl([...args, ...flagsOf(name)]);
const putAs = (name: string) =>
  codeOf(
    askAs(cluster.fileOf(name), cluster.node().endpoint, (client) =>
      client.put(text('orders/1'), text('a')),
    ),
  );

async function restoreAs(name: string, ...args: string[]): Promise<Record<string, unknown>> {
  const run = startAs(name, 'restore', ...args);
  return { ...(await resultOf(run)), notes: run.output.stderr };
}

async function readMetric(name = 'last_backup'): Promise<number> {
  const metrics = formatNodeMetrics(await cluster.node().status());
  return Number(new RegExp(`^quorate_${name}_timestamp_seconds\\S* (.*)$`, 'm').exec(metrics)?.[1]);
}

async function loseCluster(): Promise<void> {
  await cluster.node().stop();
  rmSync(join(cluster.folder, 'n1'), { recursive: true });
  await cluster.node().start(FLAGS);
  await cluster.ready();
}

test('the last-backup metric counts only backups of all keys, and survives a restart', async () => {
  expect(
    await resultOf(startAs('reader', 'backup', `${folder}-part`, '--prefix', 'o')),
  ).toMatchObject({ hasAccess: false });
  expect(await readMetric()).toBe(0);
  first = await resultOf(startAs('reader', 'backup', folder));
  expect(first).toMatchObject({ keys: 1, hasAccess: true });
  await cluster.node().start(FLAGS);
  await cluster.ready();
  expect(await readMetric()).toBe(Date.parse(String(first['at'])) / 1_000);
  expect(await readMetric('last_backup_without_roles')).toBe(0);
});

test('a restore into the original cluster does not bring back a deleted role', async () => {
  await setAccess(cluster, { roles, revoked: { former: anHourAgo } });
  await resultOf(startAs('reader', 'backup', folder));
  await setAccess(cluster, {});
  expect(await restoreAs('admin', folder, '--replace')).toMatchObject({ access: 'skipped' });
  expect(await putAs('orders')).toBe('UNAVAILABLE');
});

test('a writer restores the keys, and is warned that the roles are missing', async () => {
  await loseCluster();
  const result = await restoreAs('writer', folder);
  expect(result).toMatchObject({ written: 1, access: 'not-permitted' });
  expect(result['notes']).toContain('1 role and 1 revocation were not restored');
  expect(await resultOf(startAs('writer', 'restore', folder, '--print-roles'))).toEqual({
    format: 1,
    roles,
    revoked: { former: anHourAgo },
  });
});

test.each(['--dry-run', '--no-roles', '--prefix=orders/', '--key=orders/1', '--to=copy/'])(
  'a restore with %s leaves access control alone',
  async (flag) => {
    expect((await startAs('admin', 'restore', folder, flag).ended).code).toBe(0);
    expect([await putAs('orders'), await putAs('former')]).toEqual(['UNAVAILABLE', 'ok']);
  },
);

test('an admin restores the roles, and also the revocations that were made after the chosen snapshot', async () => {
  await loseCluster();
  const result = await restoreAs('admin', folder, '--at', String(first['at']));
  expect(result).toMatchObject({ written: 1, access: 'restored' });
  expect(result['notes']).toContain('restored 1 role and 1 revocation');
  expect([await putAs('orders'), await putAs('former')]).toEqual(['ok', 'UNAUTHENTICATED']);
});

test('a restore keeps an existing role, does not lock itself out, and reports both', async () => {
  await setAccess(cluster, { roles: { orders: { write: ['other/'] } } });
  const result = await restoreAs('former', folder);
  expect(result).toMatchObject({ access: 'partial' });
  expect(result['notes']).toMatch(/role orders keeps.*revocation of former is not applied/s);
  expect([await putAs('orders'), await putAs('former')]).toEqual(['FORBIDDEN', 'ok']);
});

/**
 * Pipes the first backup into a restore whose TMPDIR does not exist, and whose data volume is
 * `data`.
 */
const restoreWith = (data: string) =>
  startKvctl(['restore', '-', ...flagsOf('admin')], {
    script: `cat '${String(first['file'])}' | TMPDIR='${folder}/absent' QUORATE_DATA='${data}' "$@"`,
  });

test('a restore from a pipe uses the data volume if the temporary folder is not writable', async () => {
  await loseCluster();
  const { code, stderr } = await restoreWith('').ended;
  expect(`${code} ${stderr}`).toMatch(/^1 .*Set TMPDIR/s);
  expect(await resultOf(restoreWith(join(cluster.folder, 'n1')))).toMatchObject({ written: 1 });
  expect(await putAs('orders')).toBe('ok');
});

test('a backup of an earlier release is restored with a warning', async () => {
  const result = await restoreAs('admin', FORMAT_1, '--missing');
  expect(result).toMatchObject({ keys: 5, access: 'not-in-backup' });
  expect(result['notes']).toContain('warning: this backup has no roles and revocations');
});

test('a restore does not revoke the certificate that a node uses', async () => {
  // With a certificate that is newer than the revocation of n1, the revocation is restored.
  const aMinuteAgo = Date.now() - 60_000;
  cluster.write('n1', await cluster.ca.identity('node', 'n1', { notBeforeMs: aMinuteAgo }));
  await loseCluster();
  await setAccess(cluster, { revoked: { n1: anHourAgo } });
  await resultOf(startAs('reader', 'backup', `${folder}-node`));
  await loseCluster();
  expect(await restoreAs('admin', `${folder}-node`)).toMatchObject({ access: 'restored' });
  // By default a certificate is older than the revocation, which must then be skipped.
  cluster.write('n1', await cluster.ca.identity('node', 'n1'));
  await loseCluster();
  expect(await restoreAs('admin', `${folder}-node`)).toMatchObject({ access: 'partial' });
  expect(await putAs('n1')).toBe('ok');
});

test('a backup that cannot save the roles shows in a metric, also after a restart', async () => {
  await cluster.node().start({ ...FLAGS, insecure: true });
  await cluster.ready();
  const withoutIdentity = [
    '--endpoints',
    cluster.endpoints.join(),
    '--timeout',
    '20s',
    '-o',
    'json',
  ];
  const saved = await resultOf(startKvctl(['backup', `${folder}-plain`, ...withoutIdentity]));
  expect(saved).toMatchObject({ hasAccess: false });
  await cluster.node().start(FLAGS);
  await cluster.ready();
  const seconds = Date.parse(String(saved['at'])) / 1_000;
  expect([await readMetric(), await readMetric('last_backup_without_roles')]).toEqual([
    seconds,
    seconds,
  ]);
});

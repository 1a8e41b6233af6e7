// A revocation names a certificate's holder, but not its CA. These tests restore one backup, which
// revokes `app` and `n3`, into clusters with various CAs. The revocations must apply exactly where
// the revoked certificates would be accepted, and must not lock out a member.
//
// A restore reports each revocation as `added`, `skipped` (it would lock out a member) or `foreign`
// (it is for another CA). Its `access` is `partial` if it skipped any. The backed-up cluster uses
// the CA `production`, an intermediate below `root`. `connectAs` returns `ok` or the error code.

import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeAll, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { TestCa } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { codeOf, setAccess } from '../../support/set-access.js';
import { tempFolder } from '../../support/temp-folder.js';
import { askAs } from '../../support/unary-calls.js';

/** Release 0.6.0 saved this from a cluster named `test` that had revoked `app` and `n3`. */
const BACKUP_OF_0_6 = join(ROOT, 'test/features/backup/revoked-0.6.0.jsonl.gz');
const BEFORE_REVOCATIONS = { notBeforeMs: Date.UTC(2024, 0) };
const roles = { orders: { read: [], write: ['orders/'] } };
const anHourAgo = new Date(Date.now() - 3_600_000).toISOString();
const backups = join(tempFolder(), 'backups');
let root: TestCa;
let production: TestCa;

/** Starts a cluster whose certificates are all older than the revocations. */
async function startCluster(size: number, ca: TestCa, { name = 'test', alsoTrusts = ca } = {}) {
  const cluster = await InProcessCluster.create(size, { tls: true });
  const holders = [
    ...cluster.nodes.map(({ id }) => ['node', id] as const),
    ...([
      ['admin', 'admin'],
      ['writer', 'app'],
    ] as const),
  ];
  for (const [role, holder] of holders) {
    const uris = [`quorate://${name}/${role}/${holder}`];
    const options = { uris, alsoTrusts, ...BEFORE_REVOCATIONS };
    cluster.write(holder, await ca.identity(role, holder, options));
  }
  for (const node of cluster.nodes) await node.start({ cluster: name, 'max-drift-ms': 200 });
  await cluster.ready();
  return cluster;
}

const optionsOf = (cluster: InProcessCluster, name = 'admin') => ({
  endpoints: cluster.endpoints,
  env: { QUORATE_IDENTITY: cluster.fileOf(name) },
});

async function restore(cluster: InProcessCluster, backup: string, ...flags: string[]) {
  const args = ['restore', backup, '-o', 'json', '--timeout', '20s', ...flags];
  const { code, stdout, stderr } = await kvctl(args, optionsOf(cluster));
  expect(code, stderr).toBe(0);
  return { ...(JSON.parse(stdout) as object), notes: stderr };
}

const connectAs = (cluster: InProcessCluster, name: string) =>
  codeOf(askAs(cluster.fileOf(name), cluster.node().endpoint, (client) => client.status()));

beforeAll(async () => {
  root = await TestCa.ofCompany();
  production = await TestCa.ofCompany(root);
  await using cluster = await startCluster(1, production);
  await setAccess(cluster, { roles, revoked: { app: anHourAgo, n3: anHourAgo } });
  await kvctlOk('put k v --timeout 20s', optionsOf(cluster));
  await kvctlOk(['backup', backups, '--timeout', '20s'], optionsOf(cluster));
});

test('a cluster of the same name with its own CA gets the roles, but no revocation', async () => {
  await using cluster = await startCluster(1, await TestCa.create());
  const result = await restore(cluster, backups);
  expect(await connectAs(cluster, 'app')).toBe('ok');
  expect(result).toMatchObject({
    access: 'restored',
    revocations: { added: [], skipped: [], foreign: ['app', 'n3'] },
    notes: expect.stringMatching(/restored 1 role and 0 revocations/),
  });
  expect(result.notes).toMatch(/not applying the revocations of app, n3: .* another CA/);
});

test('the advice that a writer gets restores the roles, and no revocation of another CA', async () => {
  await using cluster = await startCluster(1, await TestCa.create());
  const { stderr } = await kvctl(['restore', backups], optionsOf(cluster, 'app'));
  const [advice = ''] = /kvctl restore BACKUP .*/.exec(stderr) ?? [];
  // In the script, "$@" is the kvctl under test.
  const script = advice
    .replaceAll('kvctl', '"$@"')
    .replace('BACKUP', backups)
    .replaceAll('ADMIN', cluster.fileOf('admin'));
  await kvctlOk([], { endpoints: cluster.endpoints, script });
  expect(JSON.parse(await kvctlOk('role -o json', optionsOf(cluster)))).toEqual({
    format: 1,
    roles,
    revoked: {},
  });
});

test.each<[string, () => Promise<[ca: TestCa, alsoTrusts?: TestCa]>]>([
  ['the same CA', async () => [production]],
  [
    'a renewed root',
    async () => [await TestCa.ofCompany(undefined, undefined, /* renewed */ root)],
  ],
  ['another intermediate of the same root', async () => [await TestCa.ofCompany(root)]],
  ['a new CA that is replacing the old one', async () => [await TestCa.create(), root]],
])('a cluster with %s refuses the revoked certificate', async (_, createCa) => {
  const [ca, alsoTrusts = ca] = await createCa();
  await using cluster = await startCluster(1, ca, { alsoTrusts });
  const options = { ...BEFORE_REVOCATIONS, alsoTrusts: ca };
  cluster.write('stolen', await production.identity('writer', 'app', options));
  expect(await connectAs(cluster, 'stolen')).toBe('ok');
  expect(await restore(cluster, backups)).toMatchObject({
    access: 'restored',
    revocations: { added: ['app', 'n3'] },
  });
  expect(await connectAs(cluster, 'stolen')).toBe('UNAUTHENTICATED');
});

test('neither a restore nor role load --spare-members locks out a member that is down', async () => {
  await using cluster = await startCluster(3, production);
  await cluster.node('n3').stop();
  const result = await restore(cluster, backups);
  expect(result).toMatchObject({
    access: 'partial',
    revocations: { added: ['app'], skipped: ['n3'] },
    notes: expect.stringContaining('kvctl revoke n3'),
  });
  const { stdout: input, stderr: warning } = await kvctl(['restore', backups, '--print-roles']);
  expect(input).toContain('"n3"');
  expect(warning).toContain("pass that cluster's --identity");
  const plain = await kvctl('role load - --dry-run', { ...optionsOf(cluster), input });
  expect(plain.stdout).toContain('revoked n3');
  expect(plain.stderr).toContain('the file revokes n3, which is a member');
  expect(await kvctlOk('revoke n3 --dry-run', optionsOf(cluster))).toContain('revoked n3');
  for (const line of ['role load -', 'role load - --replace-revocations']) {
    const { stderr } = await kvctl(`${line} --spare-members`, { ...optionsOf(cluster), input });
    expect(stderr).toContain('the revocation of n3 is not applied');
  }
  await cluster.node('n3').start();
  await cluster.ready();
  expect([await connectAs(cluster, 'n3'), await connectAs(cluster, 'app')]).toEqual([
    'ok',
    'UNAUTHENTICATED',
  ]);

  // Follow the advice.
  const stolen = readFileSync(cluster.fileOf('n3'), 'utf8');
  writeFileSync(cluster.fileOf('stolen'), stolen);
  await kvctlOk('revoke n3', optionsOf(cluster));
  await eventually('doctor says what to do', async () =>
    (await kvctl('doctor', optionsOf(cluster))).stdout.includes('kvctl readmit NAME'),
  );
  await kvctlOk('readmit n3', optionsOf(cluster));
  cluster.write('n3', await production.identity('node', 'n3', { notBeforeMs: Date.now() }));
  await cluster.node('n3').start();
  await cluster.ready();
  expect(await connectAs(cluster, 'stolen')).toBe('UNAUTHENTICATED');
});

test('repeating the restore revokes the old certificate of a member that has returned with a new one', async () => {
  await using cluster = await startCluster(3, production);
  cluster.write('stolen', readFileSync(cluster.fileOf('n3'), 'utf8'));
  await cluster.node('n3').stop();
  cluster.write('n3', await production.identity('node', 'n3', { notBeforeMs: Date.now() }));
  expect((await restore(cluster, backups)).notes).toContain('start it and repeat this command');
  await cluster.node('n3').start();
  await cluster.ready();
  expect(await restore(cluster, backups)).toMatchObject({ revocations: { added: ['n3'] } });
  expect(await connectAs(cluster, 'stolen')).toBe('UNAUTHENTICATED');
  expect(await connectAs(cluster, 'n3')).toBe('ok');
});

test('a backup of 0.6.0 keeps its revocations in a cluster of the same name, and says why', async () => {
  await using cluster = await startCluster(1, production);
  expect(await restore(cluster, BACKUP_OF_0_6)).toMatchObject({
    access: 'restored',
    revocations: { added: ['app', 'n3'] },
    notes: expect.stringContaining('does not identify its CA'),
  });
  expect(await connectAs(cluster, 'app')).toBe('UNAUTHENTICATED');
});

test('a backup of 0.6.0 revokes nothing in a cluster of another name', async () => {
  await using cluster = await startCluster(1, production, { name: 'staging' });
  const result = await restore(cluster, BACKUP_OF_0_6);
  expect(await connectAs(cluster, 'app')).toBe('ok');
  expect(result).toMatchObject({ revocations: { foreign: ['app', 'n3'] } });
});

import { rmSync } from 'node:fs';
import { expect, test } from 'vitest';
import { checkLockouts } from '../../../cli/admin/access/lockouts.js';
import { fetchClusterStatus } from '../../../cli/admin/node-reports.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { codeOf, setAccess } from '../../support/set-access.js';
import { askAs } from '../../support/unary-calls.js';

test('revoke warns of an unknown name, but not of a removed member, even after the others have restarted', async () => {
  await using cluster = await InProcessCluster.start(3, { tls: true });
  const run = (words: string) =>
    kvctl(`--identity ${cluster.fileOf('n1')} --timeout 20s ${words}`, {
      endpoints: [cluster.node('n1').endpoint],
    });
  // `cluster abort` changes nothing, but fails until the new cluster accepts membership changes.
  await eventually('members can change', async () => (await run('cluster abort')).code === 0);
  expect((await run('cluster remove n3')).code).toBe(0);
  await cluster.node('n3').stop();
  // Deletes the identity file of n3.
  rmSync(cluster.fileOf('n3'));
  for (const id of ['n1', 'n2']) {
    await cluster.node(id).stop();
    await cluster.node(id).start();
  }
  await eventually('the cluster serves', async () => (await run('put a 1')).code === 0);

  expect(await run('revoke n3')).toMatchObject({
    code: 0,
    stderr: expect.not.stringContaining('warning'),
  });
  // A typo for n3.
  expect((await run('revoke n33')).stderr).toContain('check the name');
});

test('members can be revoked only while the others are a quorum, and return after a readmission', async () => {
  await using cluster = await InProcessCluster.start(3, { tls: true });
  const admin = cluster.write('boss', await cluster.ca.identity('admin', 'boss'));
  const run = (words: string) =>
    kvctl(`--identity ${admin} --timeout 20s ${words}`, { endpoints: cluster.endpoints });
  expect((await run('revoke n3')).code).toBe(0);
  expect(await run('revoke n2')).toMatchObject({
    code: 1,
    stderr: expect.stringContaining('would have no quorum'),
  });
  expect((await run('readmit n3')).code).toBe(0);
  cluster.write('n3', await cluster.ca.identity('node', 'n3', { notBeforeMs: Date.now() }));
  await cluster.node('n3').start();
  await cluster.ready();
  expect((await run('put a 1 --consistency ALL')).code).toBe(0);
});

test('a backdated certificate of a readmitted name also works through another node', async () => {
  await using cluster = await InProcessCluster.start(2, { tls: true });
  const { endpoints } = cluster;
  for (const command of ['revoke', 'readmit'])
    await kvctlOk(`--identity ${cluster.fileOf('n1')} --timeout 20s ${command} shop`, {
      endpoints,
    });
  const statusAs = async (dates: object) =>
    codeOf(
      askAs(await cluster.ca.identity('reader', 'shop', dates), `${endpoints[0]}/n2`, (node) =>
        node.status(),
      ),
    );
  expect(await statusAs({})).toBe('UNAUTHENTICATED');
  expect(await statusAs({ renewedAtMs: Date.now() })).toBe('ok');
});

test('a member cannot be revoked while the quorum needs it because another one is down', async () => {
  await using cluster = await InProcessCluster.start(3, { tls: true });
  const run = (words: string) =>
    kvctl(`--identity ${cluster.fileOf('n1')} --timeout 20s ${words}`, {
      endpoints: [cluster.node('n1').endpoint],
    });
  await cluster.node('n2').stop();
  expect(await run('revoke n3 --dry-run')).toMatchObject({
    code: 1,
    stderr: expect.stringContaining('without n2 and n3, the cluster would have no quorum'),
  });
  expect((await run('revoke n2')).code).toBe(0);
});

test.each(['waiting', 'refilling', 'read-only'] as const)(
  'a member cannot be revoked while another one is %s',
  async (state) => {
    await using cluster = await InProcessCluster.start(3, { inMemory: true });
    const { nodes } = await fetchClusterStatus(cluster.settings);
    const replicas = nodes.map((node) =>
      node.id === 'n2' ? { ...node, report: node.report && { ...node.report, state } } : node,
    );
    const revoke = (name: string) => () =>
      checkLockouts(new Map(), new Map([[name, { state: 'revoked', atMs: 1 }]]), replicas, {});
    expect(revoke('n3')).toThrow('without n2 and n3, the cluster would have no quorum');
    expect(revoke('n2')).not.toThrow();
  },
);

test('a member cannot be revoked while a readmitted one still has its old certificate', async () => {
  await using cluster = await InProcessCluster.start(3, { tls: true });
  const run = (words: string) =>
    kvctl(`--identity ${cluster.fileOf('n1')} --timeout 20s ${words}`, {
      endpoints: [cluster.node('n1').endpoint],
    });
  for (const command of ['revoke', 'readmit']) expect((await run(`${command} n2`)).code).toBe(0);
  expect(await run('revoke n3 --dry-run')).toMatchObject({
    code: 1,
    stderr: expect.stringContaining('without n2 and n3, the cluster would have no quorum'),
  });
});

test('role -o raw has the time of a revocation in its second column', async () => {
  await using cluster = await InProcessCluster.start(1, { tls: true });
  await setAccess(cluster, { revoked: { shop: '2020-01-01T00:00:00Z' } });
  const { stdout } = await kvctl(`--identity ${cluster.fileOf('n1')} role -o raw`, {
    endpoints: cluster.endpoints,
  });
  expect(stdout).toMatch(/^shop\t2020-01-01T00:00:00\S*\tdated\t/m);
});

test('role and doctor name the dated revocations, until they are permanent', async () => {
  await using cluster = await InProcessCluster.start(1, { tls: true });
  const run = (words: string) =>
    kvctl(`--identity ${cluster.fileOf('n1')} --timeout 20s ${words}`, {
      endpoints: cluster.endpoints,
    });
  const readNotes = async () => [(await run('role')).stderr, (await run('doctor')).stderr];
  await setAccess(cluster, { revoked: { shop: '2020-01-01T00:00:00Z' } });
  for (const notes of await readNotes()) expect(notes).toMatch(/: shop\. .*kvctl revoke NAME/);
  await run('revoke shop');
  for (const notes of await readNotes()) expect(notes).not.toContain('shop');
});

// What `kvctl doctor` finds on real nodes with TLS that run in this process.
// `cluster.ca.identity(role, name)` issues an identity, and `cluster.write` stores one in a file
// and returns its path.
import { cpSync, existsSync, readdirSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { diagnose } from '../../../cli/commands/diagnose/doctor.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { eventually } from '../../support/eventually.js';
import { TestCa } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl } from '../../support/kvctl.js';
import { askAs, settingsFor } from '../../support/unary-calls.js';

const KEY = Buffer.from('key');

/** Runs doctor, and returns each finding as its code and its node, such as `folder-gone n1`. */
async function troubles(cluster: InProcessCluster): Promise<string[]> {
  const identity = new IdentitySource(await cluster.ca.identity('admin', 'doctor'));
  const { findings } = await diagnose({ ...settingsFor(cluster.endpoints.slice(0, 1)), identity });
  return findings.map(({ trouble, node }) => `${trouble} ${node}`);
}

async function put(cluster: InProcessCluster, role = 'writer'): Promise<unknown> {
  const identity = await cluster.ca.identity(role, 'app');
  return askAs(identity, cluster.endpoints[0] as string, (client) => client.put(KEY, KEY));
}

test.each(['deleted', 'moved', 'replaced', 'cleared of its .log file'])(
  'a node whose folder was %s acknowledges no write, and doctor says why',
  async (how) => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    const [data, away] = [join(cluster.folder, 'n1'), join(cluster.folder, 'away')];
    await put(cluster);
    if (how === 'deleted') rmSync(data, { recursive: true });
    else if (how === 'moved' || how === 'replaced') renameSync(data, away);
    else for (const name of readdirSync(data)) if (name.endsWith('.log')) rmSync(join(data, name));
    if (how === 'replaced') cpSync(away, data, { recursive: true });

    await expect(put(cluster)).rejects.toThrow();
    expect(await troubles(cluster)).toContain('folder-gone n1');
    expect(cluster.log.join()).toContain('disk.gone');
    // The node must not create a missing folder again.
    expect(existsSync(data)).toBe(how !== 'deleted' && how !== 'moved');

    if (how !== 'moved') return;
    // The node recovers once its folder is back.
    renameSync(away, data);
    await cluster.ready();
    await put(cluster);
  },
);

test('doctor names dangerous flags, limits that differ, and a certificate of another CA', async () => {
  await using cluster = await InProcessCluster.start(3, { tls: true });
  await cluster.node('n2').start({
    'unsafe-faults': true,
    'max-value-bytes': 9999,
  });
  cluster.write('foreign', await (await TestCa.create()).identity('node', 'n3'));
  await cluster.node('n3').start({ identity: cluster.fileOf('foreign') });

  const found = await troubles(cluster);
  for (const trouble of ['unsafe-faults n2', 'settings-differ n2', 'identity-refused n3'])
    expect(found).toContain(trouble);
  expect(found).not.toContain('wrong-address n3');

  // Doctor advises this command.
  const admin = cluster.write('admin', await cluster.ca.identity('admin', 'admin'));
  const { stderr } = await kvctl(`--identity ${admin} cert check`, {
    endpoints: cluster.endpoints.slice(0, 1),
  });
  expect(stderr).toMatch(/n3 cannot be reached: .* is not trusted/);
});

test('doctor names a role whose rate limit refuses calls', async () => {
  await using cluster = await InProcessCluster.start(1, { tls: true });
  const admin = cluster.write('admin', await cluster.ca.identity('admin', 'admin'));
  const set = await kvctl(`--identity ${admin} role set slow --write k --per-second 1`, {
    endpoints: cluster.endpoints,
  });
  expect(set).toMatchObject({ code: 0 });
  await eventually('a put is refused', () =>
    put(cluster, /* role */ 'slow').then(
      () => false,
      () => true,
    ),
  );
  expect(await troubles(cluster)).toContain('rate-limited n1');

  // Following the advice raises the limit, and keeps the prefixes.
  const options = { endpoints: cluster.endpoints, env: { QUORATE_IDENTITY: admin } };
  const [, advice = ''] =
    /kvctl (role .*) CALLS/.exec((await kvctl('doctor -o json', options)).stdout) ?? [];
  expect((await kvctl(`${advice} 100`, options)).stdout).toContain(
    '{"read":[],"write":["k"],"perSecond":100}',
  );
});

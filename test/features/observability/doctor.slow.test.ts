import { chmodSync, statSync, cpSync, existsSync, readdirSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test, vi } from 'vitest';
import { diagnose } from '../../../cli/observe/doctor.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { eventually } from '../../support/processes.js';
import { TestCa } from '../../support/identities.js';
import { askAs, SecureNodes } from '../../support/secure-nodes.js';
import { kvctl, settingsFor } from '../../support/observed-cluster.js';

const KEY = Buffer.from('key');

async function troubles(nodes: SecureNodes): Promise<string[]> {
  const identity = new IdentitySource(await nodes.ca.identity('admin', 'doctor'));
  const { findings } = await diagnose({ ...settingsFor(nodes.endpoints.slice(0, 1)), identity });
  return findings.map(({ trouble, node }) => `${trouble} ${node}`);
}

async function put(nodes: SecureNodes, role = 'writer'): Promise<unknown> {
  const identity = await nodes.ca.identity(role, 'app');
  return askAs(identity, nodes.endpoints[0] as string, (client) => client.put(KEY, KEY));
}

test.each(['deleted', 'moved', 'replaced', 'cleared of its .log file'])(
  'a node whose folder was %s acknowledges no write, and doctor says why',
  async (how) => {
    await using nodes = await SecureNodes.start(1);
    const [data, away] = [join(nodes.folder, 'n1'), join(nodes.folder, 'away')];
    await put(nodes);
    if (how === 'deleted') rmSync(data, { recursive: true });
    else if (how === 'moved' || how === 'replaced') renameSync(data, away);
    else for (const name of readdirSync(data)) if (name.endsWith('.log')) rmSync(join(data, name));
    if (how === 'replaced') cpSync(away, data, { recursive: true });

    await expect(put(nodes)).rejects.toThrow();
    expect(await troubles(nodes)).toContain('folder-gone n1');
    expect(nodes.log.join()).toContain('disk.gone');
    expect(existsSync(data)).toBe(how !== 'deleted' && how !== 'moved');

    if (how !== 'moved') return;
    renameSync(away, data);
    await eventually(
      'it serves again',
      async () => (await nodes.node().status()).state === 'serving',
    );
    await put(nodes);
  },
);

test('doctor names dangerous flags, limits that differ, and a certificate of another CA', async () => {
  await using nodes = await SecureNodes.start(3);
  await nodes.restart('n2', {
    'trust-folder': true,
    'unsafe-faults': true,
    'max-value-bytes': 9999,
  });
  nodes.write('foreign', await (await TestCa.create()).identity('node', 'n3'));
  await nodes.restart('n3', { identity: nodes.fileOf('foreign') });

  const found = await troubles(nodes);
  for (const trouble of [
    'trusts-folder n2',
    'unsafe-faults n2',
    'settings-differ n2',
    'identity-refused n3',
  ])
    expect(found).toContain(trouble);
  expect(found).not.toContain('wrong-address n3');

  // Doctor advises this command.
  const admin = nodes.write('admin', await nodes.ca.identity('admin', 'admin'));
  const { stderr } = await kvctl(nodes.endpoints.slice(0, 1), `--identity ${admin} cert check`);
  expect(stderr).toMatch(/n3 cannot be reached: .* is not trusted/);
});

test('doctor names a role whose rate limit refuses calls', async () => {
  await using nodes = await SecureNodes.start(1);
  const admin = nodes.write('admin', await nodes.ca.identity('admin', 'admin'));
  const set = await kvctl(
    nodes.endpoints,
    `--identity ${admin} role set slow --write k --per-second 1`,
  );
  expect(set).toMatchObject({ code: 0 });
  await eventually('a put is refused', () =>
    put(nodes, 'slow').then(
      () => false,
      () => true,
    ),
  );
  expect(await troubles(nodes)).toContain('rate-limited n1');
});

test('a key that this process can read only through its group is not exposed', async () => {
  await using nodes = await SecureNodes.start(1);
  const file = nodes.write('mounted', await nodes.ca.identity('admin', 'mounted'));
  const exposedAt = (mode: number) => {
    chmodSync(file, mode);
    return new IdentitySource(file).exposedFile();
  };
  expect(exposedAt(0o440)).toBe(file);
  // As in a pod, where the secret belongs to root and to the pod's fsGroup.
  using user = vi.spyOn(process as { geteuid(): number }, 'geteuid');
  user.mockReturnValue(statSync(file).uid + 1);
  expect(exposedAt(0o440)).toBeUndefined();
  expect(exposedAt(0o444)).toBe(file);
});

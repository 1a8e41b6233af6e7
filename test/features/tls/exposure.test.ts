// When a node refuses to run without TLS, how it warns otherwise, and which identities it refuses to start with.
// `cluster.node().start` restarts the node with other flags. `askAs('', ...)` calls without TLS,
// and `days(from, until)` is a validity period in days from now.
import { chmodSync, chownSync, existsSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test, vi } from 'vitest';
import { listIdentityWarnings } from '../../../cli/admin/identity-notes.js';
import { serveMetrics } from '../../../cli/commands/serve/metrics.js';
import { startNode } from '../../../src/node/embedded.js';
import { checkExposure } from '../../../src/node/exposure.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { days, TestCa } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';
import { askAs } from '../../support/unary-calls.js';

const folder = tempFolder();
const optionsFor = (host: string) => ({
  cluster: 'test',
  node: 'n1',
  data: folder,
  listen: { host, port: 1 },
});

describe('a node', () => {
  test.each(['127.0.0.1', '127.0.1.1', '[::1]', 'localhost'])(
    'needs no identity on %s',
    async (host) => {
      await expect(checkExposure(optionsFor(host))).resolves.toBeUndefined();
    },
  );

  test.each(['0.0.0.0', '[::]', '192.0.2.1'])(
    'needs an identity or --insecure on %s',
    async (host) => {
      await expect(checkExposure(optionsFor(host))).rejects.toMatchObject({
        code: 'INVALID_ARGUMENT',
        message: expect.stringContaining(`${host}:1, which is open to the network`),
        advice: expect.stringContaining('--insecure'),
      });
      await expect(checkExposure({ ...optionsFor(host), insecure: true })).resolves.toBeUndefined();
    },
  );

  test('that is embedded is refused too, before it creates its folder', async () => {
    const data = join(folder, 'embedded');
    await expect(startNode({ node: 'n1', members: 'n1=192.0.2.1:1', data })).rejects.toThrow(
      'open to the network',
    );
    expect(existsSync(data)).toBe(false);
  });

  test('starts with a key that other users can read only with --insecure, and then warns', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    chmodSync(cluster.fileOf('n1'), 0o644);
    await expect(cluster.node().start()).rejects.toMatchObject({
      message: `identity: other users can read the private key in ${cluster.fileOf('n1')}`,
      advice: expect.stringContaining(`chmod 600 ${cluster.fileOf('n1')}`),
    });
    await cluster.node().start({ insecure: true });
    expect(cluster.log.join()).toContain('other users can read the private key');
    chmodSync(cluster.fileOf('n1'), 0o600);
    await cluster.node().start();
  });

  test('keeps its key while other users can read the replacement', async () => {
    const ca = await TestCa.create();
    const file = join(folder, 'reloaded.pem');
    writeFileSync(file, await ca.identity('node', 'n1'), { mode: 0o600 });
    const identity = new IdentitySource(file);
    const first = identity.identity;
    await checkExposure({ ...optionsFor('[::]'), cluster: first.holder.cluster, identity });
    writeFileSync(file, await ca.identity('node', 'n1'));
    chmodSync(file, 0o644);
    expect(identity.refresh()).toBe(first);
    expect(identity.problem).toContain(`chmod 600 ${file}`);
    chmodSync(file, 0o600);
    expect(identity.refresh()).not.toBe(first);
    expect(identity.problem).toBeUndefined();
  });

  test('that once had an identity starts without one only with --insecure, each time', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    await expect(cluster.node().start({ identity: '' })).rejects.toThrow(
      'was started with one before',
    );
    await cluster.node().start({ identity: '', insecure: true });
    const { identity } = await askAs('', cluster.node().endpoint, (client) => client.status());
    expect(identity).toMatchObject({ tls: false, insecure: true });
    await expect(cluster.node().start({ identity: '' })).rejects.toThrow(
      'was started with one before',
    );
  });

  test('does not start with an identity that is not its own, or has expired', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true });
    const start = async (identity: Promise<string>) =>
      cluster.node().start({ identity: await identity });
    await expect(start(cluster.ca.identity('node', 'n2'))).rejects.toThrow('belongs to node n2');
    await expect(start(cluster.ca.identity('admin', 'n1'))).rejects.toThrow('has the role admin');
    await expect(start(cluster.ca.identity('node', 'n1', days(-2, -1)))).rejects.toThrow(
      'expired at',
    );
    await expect(cluster.node().start({ cluster: 'other' })).rejects.toThrow('n1 of cluster other');
  });

  test('with --insecure says so in log, status and metrics, and counts clients without TLS', async () => {
    await using cluster = await InProcessCluster.start(1, { tls: true, flags: { insecure: true } });
    const report = await askAs('', cluster.node().endpoint, (client) => client.status());
    expect(listIdentityWarnings([{ id: 'n1', report }], /* nowMs */ 0).join()).toContain(
      'without TLS: 1 from 127.0.0.1',
    );
    expect(cluster.log.join()).toContain('started with --insecure');
    const metrics = await serveMetrics(/* any port */ 0, () => Promise.resolve(report));
    const text = await (await fetch(`http://127.0.0.1:${metrics.port}/metrics`)).text();
    metrics.close();
    expect(text).toMatch(/^quorate_insecure\S* 1$/m);
  });
});

// The process is user 1000, in the group 1000. Only root can give files to others.
test.skipIf(process.geteuid?.() !== 0).each([
  ['its own', 1000, 1000, 0o600, false],
  ['its own, which the group can read', 1000, 1000, 0o640, true],
  ['a Kubernetes Secret with an fsGroup', 0, 1000, 0o440, false],
  ['a Kubernetes Secret with the default mode', 0, 1000, 0o644, true],
  ['a credential of systemd, with an access list', 0, 0, 0o440, false],
  ["root's, shared with another group", 0, 1001, 0o640, true],
  ['a Docker secret with the default mode', 0, 0, 0o444, true],
  ["another user's, shared with its group", 1001, 1000, 0o640, false],
  ["another user's, shared with another group", 1001, 1001, 0o640, true],
])('a key file that is %s (%i:%i)', async (name, uid, gid, mode, isExposed) => {
  // As in a mounted secret, the files are symbolic links.
  const mount = join(folder, name);
  mkdirSync(join(mount, '..data'), { recursive: true });
  const blocks = (await (await TestCa.create()).identity('node', 'n1')).split(/(?=-----BEGIN)/);
  for (const [index, file] of ['tls.key', 'tls.crt', 'ca.crt'].entries()) {
    writeFileSync(join(mount, '..data', file), blocks.at(index - 3) as string);
    symlinkSync(join('..data', file), join(mount, file));
  }
  const key = join(mount, 'tls.key');
  chownSync(key, uid, gid);
  chmodSync(key, mode);
  const ids = process as { geteuid(): number; getgroups(): number[] };
  using user = vi.spyOn(ids, 'geteuid');
  using groups = vi.spyOn(ids, 'getgroups');
  user.mockReturnValue(1000);
  groups.mockReturnValue([1000]);
  expect(new IdentitySource(mount).findExposedKeyFile()).toBe(isExposed ? key : undefined);
});

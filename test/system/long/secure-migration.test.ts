// A `Load` makes requests in the background until it is disposed, and collects their failures. Its
// `goesOn` waits for a few more requests.

import { join } from 'node:path';
import { expect, test } from 'vitest';
import { CaFolder } from '../../../cli/commands/cert/ca-folder.js';
import { parseSetting } from '../../../src/node/settings.js';
import * as current from '../../../src/index.js';
import { builtLatest, kvctlOf } from '../../released/checkout.js';
import { loadModule } from '../../released/releases.js';
import { Load } from '../../features/tls/load.js';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

/** The latest release without TLS; this release with and without TLS; this release with TLS only. */
type MigrationPhase = 'released' | 'mixed' | 'secure';

test('a cluster of the latest release moves to TLS, back, and to TLS for good, and no request fails', async () => {
  const checkout = builtLatest();
  const released = await loadModule<typeof current>(checkout, 'src/index.js');
  await using cluster = await ProcessCluster.start(3, [], kvctlOf(checkout));
  const folder = join(cluster.folder, 'identities');
  await CaFolder.init(folder, 'test', parseSetting('members', cluster.members, 'members'));
  const admin = join(folder, 'admin.pem');

  async function restart(phase: MigrationPhase, load: Load): Promise<void> {
    for (const node of cluster.nodes) {
      expect(await node.stop()).toBe(0);
      node.program = phase === 'released' ? kvctlOf(checkout) : KVCTL;
      node.clientIdentity = phase === 'released' ? '' : admin;
      const secure = `--identity '${join(folder, `${node.id}.pem`)}'`;
      node.launch(
        `exec "$@" ${{ released: '--insecure', mixed: `${secure} --insecure`, secure }[phase]}`,
      );
      await cluster.ready();
      await load.goesOn();
    }
  }

  await using plain = new Load(await released.connect({ endpoints: cluster.endpoints }), 'plain');
  await restart('mixed', plain);
  // Try a client with TLS, and then go back to the latest release.
  await using trial = new Load(await current.connect({ identity: admin }), 'trial');
  await trial.goesOn();
  await trial[Symbol.asyncDispose]();
  await restart('released', plain);

  await restart('mixed', plain);
  // Move to TLS for good: replace the plain client, and then stop accepting plain connections.
  await using secured = new Load(await current.connect({ identity: admin }), 'secured');
  await plain[Symbol.asyncDispose]();
  for (const node of cluster.nodes) {
    await eventually(
      `all connections to ${node.id} have TLS`,
      async () => (await node.status().catch(() => undefined))?.identity?.plainClients.length === 0,
    );
  }
  await restart('secure', secured);

  expect([plain, trial, secured].flatMap(({ failures }) => failures)).toEqual([]);
  await expect(
    released.connect({ endpoints: cluster.endpoints, connectTimeoutMs: 500 }),
  ).rejects.toMatchObject({ code: 'UNAUTHENTICATED' });
});

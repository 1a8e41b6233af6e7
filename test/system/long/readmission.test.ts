// Revokes and readmits names before, during and after a rolling upgrade from the last release whose
// revocations were dated, with the real nodes and kvctl of that release.

import { copyFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { builtCheckout, kvctlOf } from '../../released/checkout.js';
import { RELEASED } from '../../released/releases.js';
import { KVCTL, kvctl } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { codeOf } from '../../support/set-access.js';
import { askAs } from '../../support/unary-calls.js';

const ADMITTED = ['ok', 'ok', 'ok'];
const REJECTED = ['UNAUTHENTICATED', 'UNAUTHENTICATED', 'UNAUTHENTICATED'];

test('the revocations of either release hold on the nodes of both, until a readmission', async () => {
  const released = kvctlOf(builtCheckout(RELEASED['0.11.0']));
  await using cluster = await ProcessCluster.start(3, [], released);
  const fileOf = (name: string) => join(cluster.folder, `${name}.pem`);
  const runWith = (program: string) => async (line: string) => {
    const options = { cwd: cluster.folder, program, env: { QUORATE_IDENTITY: 'prod/admin.pem' } };
    const result = await kvctl(
      `${line} --timeout 30s`,
      line.includes('init') ? { ...options, env: {} } : options,
    );
    expect(result.code, result.stderr).toBe(0);
    return result.stdout + result.stderr;
  };
  const [old, current] = [runWith(released), runWith(KVCTL)];
  const connectAs = (name: string) =>
    Promise.all(
      cluster.endpoints.map((endpoint) =>
        codeOf(askAs(fileOf(name), endpoint, (node) => node.describe())),
      ),
    );
  async function restart(program: string, ...ids: string[]): Promise<void> {
    for (const node of ids.map((id) => cluster.node(id))) {
      await node.stop();
      node.program = program;
      node.clientIdentity = fileOf('prod/admin');
      node.launch(`exec "$@" --identity '${fileOf(`prod/${node.id}`)}'`);
    }
    await cluster.ready();
  }
  async function expectNoRenewalHelps(name: string): Promise<void> {
    for (const how of ['--all', '--all --offline', name, `${name} --offline`]) {
      await current(`cert renew ${how} --in prod`);
      expect(await connectAs(`prod/${name}`), how).toEqual(REJECTED);
    }
  }

  await old(`cert init test --in prod --members ${cluster.members}`);
  for (const name of ['fired', 'back', 'early', 'shop'])
    await old(`cert add ${name} --role writer --in prod`);
  await restart(released, 'n1', 'n2', 'n3');
  for (const name of ['fired', 'back']) await old(`revoke ${name}`);
  // In that release, this readmits the name.
  await old('cert renew back --in prod');

  // Only kvctl is upgraded.
  expect(await current('revoke early')).toContain('After the upgrade, run: kvctl revoke early');
  expect(await connectAs('prod/early')).toEqual(REJECTED);
  await expectNoRenewalHelps('fired');
  expect(await connectAs('prod/back')).toEqual(ADMITTED);

  // One node is upgraded. The earlier kvctl keeps the new entries, and its certificates do not help.
  await restart(KVCTL, 'n3');
  expect(await current('revoke shop')).not.toContain('warning');
  await old('role set orders --write orders/');
  rmSync(fileOf('prod/shop'));
  await old('cert add shop --role writer --in prod');
  await old('cert renew shop --in prod');
  expect(await connectAs('prod/shop')).toEqual(REJECTED);
  copyFileSync(fileOf('prod/shop'), fileOf('stolen'));
  await current('readmit shop');
  await old('role delete orders');
  await current('cert renew shop --in prod');
  expect([await connectAs('prod/shop'), await connectAs('stolen')]).toEqual([ADMITTED, REJECTED]);

  // All nodes are upgraded.
  await restart(KVCTL, 'n1', 'n2');
  expect(await connectAs('prod/back')).toEqual(ADMITTED);
  await expectNoRenewalHelps('fired');
  await current('cert renew back --in prod');
  expect(await connectAs('prod/back')).toEqual(ADMITTED);
  expect(new IdentitySource(fileOf('prod/back')).identity.holder.renewedAtMs).toBeUndefined();
  await current('readmit fired');
  await current('cert renew fired --offline --in prod');
  expect(await connectAs('prod/fired')).toEqual(ADMITTED);
  await current('revoke early');

  // After a downgrade, the revocation still outlasts a new certificate.
  await restart(released, 'n1', 'n2', 'n3');
  await old('cert renew early --in prod');
  expect([await connectAs('prod/early'), await connectAs('prod/shop')]).toEqual([
    REJECTED,
    ADMITTED,
  ]);
}, 600_000);

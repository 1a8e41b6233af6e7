// Upgrades clusters of real earlier releases, which are built from their commits. `kvctlTranscript`
// returns kvctl's exit code, a colon, and its output.

import { spawnSync } from 'node:child_process';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { diagnose } from '../../../cli/commands/diagnose/doctor.js';
import { openTunnel } from '../../features/observability/tunnel.js';
import { builtCheckout, kvctlOf } from '../../released/checkout.js';
import { RELEASED, RELEASES } from '../../released/releases.js';
import { eventually } from '../../support/eventually.js';
import { KVCTL, kvctlTranscript } from '../../support/kvctl.js';
import { built } from '../../support/paths.js';
import { type NodeProcess, ProcessCluster } from '../../support/process-cluster.js';
import { settingsFor } from '../../support/unary-calls.js';

async function restartWith(node: NodeProcess, program: string): Promise<void> {
  await node.stop();
  node.program = program;
  node.launch();
}

describe.each(RELEASES)('a cluster of release %s', (release) => {
  const commit = RELEASED[release];

  test.runIf(RELEASES.indexOf(release) < RELEASES.indexOf('0.4.0'))(
    'cannot forward calls, and doctor says so when it reaches only one node',
    async () => {
      await using cluster = await ProcessCluster.start(3, [], kvctlOf(builtCheckout(commit)));
      // Through the tunnel, kvctl reaches only n1.
      using tunnel = await openTunnel(cluster.endpoints);
      const { stdout, stderr } = await tunnel.kvctl('doctor');
      expect(stdout).toContain('3 of 3 replicas are serving');
      expect(stdout).not.toMatch(/n[23]/);
      expect(stderr).toMatch(/n2 was not examined: .* nodes before 0.4.0 cannot forward/);
    },
  );

  test('is upgraded under load from clients of both releases, and no request fails', () => {
    const chaos = built('test/system/chaos/main.js');
    const args = [chaos, '--upgrade', commit, '--rate', '1000', '--gap', '1000'];
    const { status, stdout, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8' });
    expect(status, stdout + stderr).toBe(0);
  });
});

describe('a cluster of an earlier folder format', () => {
  test('shuts out nodes of that release once it is finalized, and serves its clients', async () => {
    const earlier = kvctlOf(builtCheckout(RELEASED['0.1.0']));
    await using cluster = await ProcessCluster.start(3, [], earlier);
    const [n1, n2, n3] = [cluster.node('n1'), cluster.node('n2'), cluster.node('n3')];
    const onN1 = (line: string, program = KVCTL) =>
      kvctlTranscript(`${line} --endpoints ${n1.endpoint}`, { program });
    expect(await onN1('put k before', earlier)).toMatch(/^0: /);
    expect(await onN1('cluster finalize')).toContain('Upgrade all nodes first');
    for (const node of [n1, n2]) {
      await restartWith(node, KVCTL);
      await cluster.ready();
    }
    expect(await onN1('cluster status')).toContain('waiting for the new release on n3');
    expect(await onN1('cluster finalize')).toContain('an earlier release still runs on n3');

    await eventually('both know the identity of the cluster', () =>
      [n1, n2].every(({ log }) => log.includes('the cluster has an identity')),
    );
    await n3.stop();
    expect(await onN1('cluster finalize --dead n3')).toMatch(/^0: The upgrade is finalized/);
    // n3 still runs 0.1.0. With an empty folder it starts, but the others refuse it.
    rmSync(join(cluster.folder, 'n3'), { recursive: true });
    n3.launch();
    await eventually('n3 is told what to do', () => n3.log.includes('upgrade n3'));
    await restartWith(n3, KVCTL);
    await cluster.ready();

    await restartWith(n3, earlier);
    expect(await n3.ended()).not.toBe(0);
    // The current release has converted the folder, so 0.1.0 cannot open it.
    expect(n3.log).toContain('the data folder has format 5');
    await restartWith(n3, KVCTL);
    await cluster.ready();
    expect(await onN1('cluster status')).not.toContain('Upgrade:');
    expect(await onN1('get k --consistency ALL', earlier)).toMatch(/^0: before/);
  });
});

test('the tools say that an upgrade from 0.8.0 is not finalized, and then why its node is rejected', async () => {
  const earlier = kvctlOf(builtCheckout(RELEASED['0.8.0']));
  await using cluster = await ProcessCluster.start(3, [], earlier);
  const n3 = cluster.node('n3');
  const onN1 = (line: string) => kvctlTranscript(`${line} --endpoints ${cluster.node().endpoint}`);
  await eventually('the new cluster has finalized itself', () =>
    cluster.nodes.some(({ log }) => log.includes('the cluster is finalized')),
  );
  for (const node of cluster.nodes) {
    await restartWith(node, KVCTL);
    await cluster.ready();
  }
  const { notes, findings } = await diagnose(settingsFor(cluster.endpoints));
  expect(notes.join()).toMatch(/not finalized.*kvctl cluster finalize/);
  expect(JSON.stringify(findings)).not.toContain('finalize');

  await n3.stop();
  expect(await onN1('cluster finalize --dead n3')).toMatch(/^0: /);
  await restartWith(n3, earlier);
  await eventually('n3 is told what to do', () => n3.log.includes('upgrade n3'));
  for (const line of ['cluster status', 'doctor']) {
    const text = await onN1(line);
    expect(text).toMatch(/^5: .*n3 is rejected by n1, n2: .*0\.8\.0.*Install release/s);
    expect(text).not.toContain('waiting to hear');
  }
  await restartWith(n3, KVCTL);
  await cluster.ready();
  expect(await onN1('doctor')).not.toMatch(/finalize|rejected/);
});

test('the kvctl of 0.3.0 and the current one both find a cluster of the two releases healthy', async () => {
  const earlier = kvctlOf(builtCheckout(RELEASED['0.3.0']));
  await using cluster = await ProcessCluster.start(3, [], earlier);
  await eventually('the new cluster has finalized itself', () =>
    cluster.nodes.some(({ log }) => log.includes('the cluster is finalized')),
  );
  await restartWith(cluster.node('n1'), KVCTL);
  await cluster.ready();
  for (const program of [earlier, KVCTL]) {
    const onCluster = (line: string) =>
      kvctlTranscript(`${line} --endpoints ${cluster.endpoints.join()}`, { program });
    const status = await onCluster('cluster status');
    expect(status).toMatch(/^0: /);
    expect(status).toMatch(/^n2 .* 0\.3\.0/m);
    const finalize = `cluster finalize --endpoints ${cluster.node('n1').endpoint}`;
    expect(await kvctlTranscript(finalize, { program })).toMatch(/^1: .* still runs on n2, n3/);
    expect(await onCluster('verify')).toMatch(/^0: /);
    expect(await onCluster('doctor --probe')).toMatch(/3 of 3 replicas (serve|are serving)/);
  }
});

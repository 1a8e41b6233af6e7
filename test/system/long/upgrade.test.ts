// Upgrades clusters of real earlier releases, which are built from their commits. `kvctlTranscript`
// returns kvctl's exit code, a colon, and its output.

import { spawnSync } from 'node:child_process';
import { expect, test } from 'vitest';
import * as today from '../../../src/index.js';
import { builtCheckout, builtLatest, kvctlOf } from '../../released/checkout.js';
import { LATEST, loadModule, RELEASED } from '../../released/releases.js';
import { eventually } from '../../support/eventually.js';
import { KVCTL, kvctlTranscript } from '../../support/kvctl.js';
import { built } from '../../support/paths.js';
import { type NodeProcess, ProcessCluster } from '../../support/process-cluster.js';

/** The last release that today's refuses. */
const TOO_OLD = RELEASED['0.9.0'];
const UPGRADE_NODES = /too old.*; install 0\.11\.0 on every node/;
const UPGRADE_CLIENT = /too old.*; upgrade its SDK or kvctl to 0\.11\.0/;

async function restartWith(node: NodeProcess, program: string): Promise<void> {
  await node.stop();
  node.program = program;
  node.launch();
}

function run(program: string, line: string, { endpoints }: ProcessCluster): Promise<string> {
  return kvctlTranscript(line, { program, endpoints });
}

/** Waits until that kvctl finds every node serving and connected. */
function untilHealthy(program: string, cluster: ProcessCluster): Promise<void> {
  return eventually('the cluster is healthy', async () =>
    /^0: (.* serving .* 2\/2 .*){3}/.test(
      (await run(program, 'cluster status', cluster)).replaceAll('\n', ' '),
    ),
  );
}

test('a cluster of the latest release is upgraded under load from clients of both releases, and no request fails', () => {
  const chaos = built('test/system/chaos/main.js');
  const args = [chaos, '--upgrade', RELEASED[LATEST], '--rate', '1000', '--gap', '1000'];
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8' });
  expect(status, stdout + stderr).toBe(0);
});

test('the kvctl of the latest release and the current one both find a cluster of the two releases healthy', async () => {
  const latest = kvctlOf(builtLatest());
  await using cluster = await ProcessCluster.start(3, [], latest);
  await restartWith(cluster.node('n1'), KVCTL);
  await cluster.ready();
  for (const program of [latest, KVCTL]) {
    const status = await run(program, 'cluster status', cluster);
    expect(status).toMatch(/^0: /);
    expect(status).toContain(LATEST);
    expect(await run(program, 'verify', cluster)).toMatch(/^0: /);
    expect(await run(program, 'doctor --probe', cluster)).toContain('3 of 3 replicas are serving');
  }
});

test('an SDK or a kvctl that is too old is refused, and shows the way to upgrade', async () => {
  const checkout = builtCheckout(TOO_OLD);
  await using cluster = await ProcessCluster.start(1);
  const { connect } = await loadModule<typeof today>(checkout, 'src/index.js');
  await expect(connect({ endpoints: cluster.endpoints })).rejects.toThrow(UPGRADE_CLIENT);
  expect(await run(kvctlOf(checkout), 'put k v', cluster)).toMatch(UPGRADE_CLIENT);
  expect(await run(kvctlOf(builtLatest()), 'get k', cluster)).toMatch(/^3: /);
});

test('nodes that are too old are refused, and following the advice upgrades them without a loss', async () => {
  const [old, latest] = [kvctlOf(builtCheckout(TOO_OLD)), kvctlOf(builtLatest())];
  await using cluster = await ProcessCluster.create(3, [], old);
  for (const node of cluster.nodes) node.launch();
  await untilHealthy(old, cluster);
  expect(await run(old, 'put before v --consistency ALL', cluster)).toMatch(/^0: /);
  await expect(today.connect({ endpoints: cluster.endpoints })).rejects.toThrow(UPGRADE_NODES);
  for (const line of ['get before', 'cluster status', 'doctor', 'cluster prepare-stop n1'])
    expect(await run(KVCTL, line, cluster), line).toMatch(UPGRADE_NODES);

  // The operator skips the latest release on n1. Both sides log why they do not connect.
  const [n1, n2] = [cluster.node('n1'), cluster.node('n2')];
  await restartWith(n1, KVCTL);
  await eventually('both say why', () => [n1, n2].every(({ log }) => UPGRADE_NODES.test(log)));
  for (const line of ['cluster status', 'doctor'])
    expect(await run(KVCTL, line, cluster), line).toMatch(UPGRADE_NODES);
  expect(await run(old, 'put during v', cluster)).toMatch(/^0: /);

  for (const program of [latest, KVCTL]) {
    for (const node of cluster.nodes) {
      await restartWith(node, program);
      await untilHealthy(latest, cluster);
    }
  }
  for (const key of ['before', 'during'])
    expect(await run(KVCTL, `get ${key} --consistency ALL`, cluster)).toMatch(/^0: v/);
});

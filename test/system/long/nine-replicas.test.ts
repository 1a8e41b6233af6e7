// Release 0.5.0 and earlier ones allow at most five replicas. `setReplication` returns kvctl's exit
// code, a colon, and its output.

import { expect, test } from 'vitest';
import type * as Sdk from '../../../src/index.js';
import { builtCheckout, kvctlOf } from '../../released/checkout.js';
import { loadModule, RELEASED, RELEASES } from '../../released/releases.js';
import { eventually } from '../../support/eventually.js';
import { KVCTL, kvctlTranscript } from '../../support/kvctl.js';
import { type NodeProcess, ProcessCluster } from '../../support/process-cluster.js';

async function restartWith(node: NodeProcess, program: string): Promise<void> {
  await node.stop();
  node.program = program;
  node.launch();
}

function setReplication({ endpoint }: NodeProcess, factor: number): Promise<string> {
  return kvctlTranscript(`cluster replication ${factor} --endpoints ${endpoint}`);
}

function untilFinalized({ nodes }: ProcessCluster): Promise<void> {
  return eventually('the cluster is finalized', () =>
    nodes.some(({ log }) => log.includes('cluster.finalized')),
  );
}

test('a node can go back to 0.5.0 until the cluster has had more than five replicas', async () => {
  const earlier = kvctlOf(builtCheckout(RELEASED['0.5.0']));
  await using cluster = await ProcessCluster.start(3, [], earlier);
  const [n1, n3] = [cluster.node('n1'), cluster.node('n3')];
  await untilFinalized(cluster);
  for (const node of cluster.nodes) {
    await restartWith(node, KVCTL);
    await cluster.ready();
  }
  // While n3 is back on 0.5.0, the cluster refuses more than five replicas.
  await restartWith(n3, earlier);
  await cluster.ready();
  expect(await setReplication(n1, 6)).toContain('an earlier release still runs on n3');
  expect(await setReplication(n1, 5)).toMatch(/^0: /);

  await restartWith(n3, KVCTL);
  await cluster.ready();
  expect(await setReplication(n1, 6)).toMatch(/^0: /);
  await restartWith(n3, earlier);
  // Now that the cluster has had six replicas, 0.5.0 refuses to open n3's folder.
  expect(await n3.ended()).not.toBe(0);
  expect(n3.log).toContain('this release does not know (nine-replicas)');
});

test('the SDK of every release works with six and with nine replicas', async () => {
  const checkouts = RELEASES.map((release) => builtCheckout(RELEASED[release]));
  await using cluster = await ProcessCluster.start(9, ['--replication', '6']);
  await untilFinalized(cluster);
  const clients: Sdk.Kv<string>[] = [];
  try {
    for (const checkout of checkouts) {
      const { connect } = await loadModule<typeof Sdk>(checkout, 'src/index.js');
      clients.push(await connect({ endpoints: cluster.endpoints.join(), zone: 'z1' }));
    }
    for (const [at, kv] of clients.entries())
      await expectRequestsToWork(kv, `six/${at}/`, ['QUORUM', 'ALL', 'LINEARIZABLE']);
    expect(await setReplication(cluster.node('n1'), 9)).toMatch(/^0: /);
    for (const [at, kv] of clients.entries())
      await expectRequestsToWork(kv, `nine/${at}/`, [
        'LOCAL_QUORUM',
        'QUORUM',
        'ALL',
        'LINEARIZABLE',
      ]);
  } finally {
    await Promise.all(clients.map((kv) => kv.close()));
  }
});

async function expectRequestsToWork(
  kv: Sdk.Kv<string>,
  prefix: string,
  levels: readonly Sdk.Consistency[],
): Promise<void> {
  for (const consistency of levels) {
    await kv.put(prefix + consistency, consistency, { consistency });
    expect(await kv.get(prefix + consistency, { consistency })).toBe(consistency);
  }
  const scanned: string[] = [];
  for await (const { value } of kv.scan({ prefix, consistency: 'ALL' })) scanned.push(value);
  expect(scanned).toEqual(levels.toSorted());
}

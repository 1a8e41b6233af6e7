// `setReplication` returns kvctl's exit code, a colon, and its output.

import { expect, test } from 'vitest';
import type * as Sdk from '../../../src/index.js';
import { builtLatest } from '../../released/checkout.js';
import { loadModule } from '../../released/releases.js';
import { eventually } from '../../support/eventually.js';
import { kvctlTranscript } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { type NodeProcess, ProcessCluster } from '../../support/process-cluster.js';

function setReplication({ endpoint }: NodeProcess, factor: number): Promise<string> {
  return kvctlTranscript(`cluster replication ${factor} --endpoints ${endpoint}`);
}

function untilFinalized({ nodes }: ProcessCluster): Promise<void> {
  return eventually('the cluster is finalized', () =>
    nodes.some(({ log }) => log.includes('cluster.finalized')),
  );
}

test('the SDKs of the latest release and of this one work with six and with nine replicas', async () => {
  const checkouts = [builtLatest(), ROOT];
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

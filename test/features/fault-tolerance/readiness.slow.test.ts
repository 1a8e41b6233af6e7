import { expect, test } from 'vitest';
import { withNode } from '../../../cli/output/node-reports.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { systemPorts } from '../../../src/io/ports/system-ports.js';
import { askSeed } from '../../../src/wire/links/seed.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster, type InProcessNode } from '../../support/in-process-cluster.js';

async function awaitedBy(node: InProcessNode) {
  return (await node.status()).conditions?.unheardPeers;
}

test('a restarted node still waits for a peer that has only queried it as a seed', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const [n1, n2] = [cluster.node('n1'), cluster.node('n2')];
  await Promise.all([n1.stop(), n2.stop()]);
  await n1.start();

  // A peer does this while its regular connection is still dialling an outdated IP address.
  const address = n1.endpoint;
  const facts = await withNode(address, cluster.settings, (client) => client.describe());
  const answer = await askSeed(
    { ...systemPorts, address, facts, selfId: 'n2', limits: DEFAULT_LIMITS },
    systemPorts.clock.monotonicMs() + 20_000,
    new AbortController().signal,
  );
  expect(answer).toMatchObject({ nodeId: 'n1' });
  expect(await awaitedBy(n1)).toContain('n2');

  await n2.start();
  await eventually('both peers connect', async () => (await awaitedBy(n1))?.length === 0);
});

test('a rebuilt node waits for a connected peer until that peer learns that it serves', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const [n1, n2, n3] = [cluster.node('n1'), cluster.node('n2'), cluster.node('n3')];
  await Promise.all([n1.stop(), n3.stop()]);
  n1.disk.wipe();
  await n1.start();
  await eventually('n2 connects', async () =>
    (await n2.status()).peers.some(({ reason }) => reason.includes('does not serve yet')),
  );
  expect(await awaitedBy(n1)).toContain('n2');

  await n3.start();
  await eventually('both peers use n1', async () => (await awaitedBy(n1))?.length === 0);
});

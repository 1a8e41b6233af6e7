// Runs the loop of `kvctl cluster prepare-stop` for several nodes of a real cluster at once.
//
// `waitForTurn` announces the intent `stopping` to claim the turn, or `waiting` while stopping is
// unsafe. It answers `yes`, or `not-now` if its wait runs out. If all nodes want to stop, that is a
// shutdown, and none has to wait.

import { expect, test } from 'vitest';
import { withNode } from '../../../cli/admin/node-reports.js';
import { waitForTurn } from '../../../cli/commands/cluster/prepare-stop.js';
import type { UnaryClient } from '../../../src/wire/client/unary-client.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster, type InProcessNode } from '../../support/in-process-cluster.js';

function prepareStop({ settings }: InProcessCluster, node: InProcessNode, waitMs: number) {
  return withNode(node.endpoint, settings, (client) =>
    waitForTurn(client, { ...settings, output: 'json' }, waitMs),
  );
}

test('two nodes that both find it safe to stop take turns', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const { settings } = cluster;
  const [n1, n2] = [cluster.node('n1'), cluster.node('n2')];
  const claimants = new Set<InProcessNode>();
  const granted: InProcessNode[] = [];
  const ask = async (node: InProcessNode, client: UnaryClient): Promise<void> => {
    // Neither announcement arrives until both callers have passed their first check.
    const announceStop: UnaryClient['announceStop'] = async (intent) => {
      if (intent === 'stopping') {
        claimants.add(node);
        await eventually('both claim the turn', () => claimants.size === 2);
      }
      return client.announceStop(intent);
    };
    await waitForTurn({ ...client, announceStop }, { ...settings, output: 'json' }, Infinity);
    granted.push(node);
  };
  const calls = [n1, n2].map((node) =>
    withNode(node.endpoint, settings, (client) => ask(node, client)),
  );
  await Promise.race(calls);
  const [first, second] = granted[0] === n1 ? [n1, n2] : [n2, n1];
  await first.stop();
  await eventually(
    'the second waits',
    async () => (await second.status()).conditions?.stopIntent === 'waiting',
  );
  expect(granted).toHaveLength(1);
  await first.start();
  await Promise.all(calls);
});

test('a shutdown is recognized although the first node is gone before the others ask', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const terminate = async (node: InProcessNode): Promise<string> => {
    const { reason } = await prepareStop(cluster, node, Infinity);
    await node.stop();
    return reason;
  };
  const [first, ...others] = cluster.nodes as [InProcessNode, ...InProcessNode[]];
  expect(await terminate(first)).toContain('all keys stay available');
  for (const reason of await Promise.all(others.map(terminate)))
    expect(reason).toContain('no other member is staying up');
});

test('a node that cannot finish its rebuild may stop, but its source may not', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const [n1, n2, n3] = [cluster.node('n1'), cluster.node('n2'), cluster.node('n3')];
  await Promise.all([n1.stop(), n3.stop()]);
  // The rebuild of n1 needs both peers, and n3 is down.
  n1.disk.wipe();
  await n1.start();
  expect((await prepareStop(cluster, n2, /* waitMs */ 0)).answer).toBe('not-now');
  expect((await prepareStop(cluster, n1, /* waitMs */ 0)).answer).toBe('yes');
});

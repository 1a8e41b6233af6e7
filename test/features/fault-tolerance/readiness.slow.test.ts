// A starting node reports itself ready only once its peers have found it serving, or after 40
// seconds. It becomes unready again if it is cut off from a majority of the replicas of most keys.

import { expect, test } from 'vitest';
import { fetchClusterStatus, withNode } from '../../../cli/admin/node-reports.js';
import { Readiness } from '../../../cli/commands/serve/readiness.js';
import { checkStop } from '../../../cli/admin/tolerance/stop-check.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { connect } from '../../../src/index.js';
import { systemPorts } from '../../../src/io/ports/system-ports.js';
import { querySeed } from '../../../src/wire/links/seed.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster, type InProcessNode } from '../../support/in-process-cluster.js';
import { NO_FAULTS } from '../../../src/wire/links/link-faults.js';

/**
 * Returns the peers that have not reached the node since its start, for which it waits to be ready.
 */
async function awaitedBy(node: InProcessNode) {
  return (await node.status()).conditions?.unheardPeers;
}

test('a restarted node still waits for a peer that has only queried it as a seed', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const [n1, n2] = [cluster.node('n1'), cluster.node('n2')];
  await Promise.all([n1.stop(), n2.stop()]);
  await n1.start();

  // A peer does this while its regular connection is still dialing an outdated IP address.
  // Here the test makes that query in the name of n2, which is still down.
  const address = n1.endpoint;
  const facts = await withNode(address, cluster.settings, (client) => client.describe());
  const answer = await querySeed(
    {
      ...systemPorts,
      address,
      facts,
      selfId: 'n2',
      limits: DEFAULT_LIMITS,
      clusterIdentity: () => '',
      faults: NO_FAULTS,
    },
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
  // n1 cannot finish its rebuild while n3 is down.
  n1.disk.wipe();
  await n1.start();
  await eventually('n2 connects', async () =>
    (await n2.status()).peers.some(({ reason }) => reason.includes('is not serving yet')),
  );
  expect(await awaitedBy(n1)).toContain('n2');

  await n3.start();
  await eventually('both peers use n1', async () => (await awaitedBy(n1))?.length === 0);
});

async function whyNotReady(node: InProcessNode): Promise<string | undefined> {
  return new Readiness().findUnreadyReason(await node.status());
}

test('half of the members stay ready while they serve all keys, but a node that is left alone does not', async () => {
  const zones = ['a', 'a', 'b', 'c'];
  await using cluster = await InProcessCluster.start(4, { inMemory: true, zones });
  const [n3, n4] = [cluster.node('n3'), cluster.node('n4')];
  await Promise.all(['n1', 'n2'].map((id) => cluster.node(id).stop()));
  for (const node of [n3, n4]) {
    await eventually('it has given up on both', async () => {
      const { members } = await node.status();
      return members.filter(({ status }) => status === 'dead').length === 2;
    });
    expect(await whyNotReady(node)).toBeUndefined();
  }
  await using kv = await connect({ endpoints: [n3.endpoint], timeoutMs: 20_000 });
  await kv.putMany(Array.from({ length: 100 }, (_, i) => [`key/${i}`, 'value']));

  await n4.stop();
  await eventually('n3 is cut off', async () =>
    ((await whyNotReady(n3)) ?? '').startsWith('cut off'),
  );
});

test('a node behind one broken link becomes ready, and the node that it needs may not stop', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const n1 = cluster.node('n1');
  cluster.node('n3').inject({ dropTo: ['n1'], dropFrom: ['n1'] });
  await n1.start();
  // n3 never reaches n1, so this takes the whole 40 seconds.
  await eventually('n1 is ready', async () => (await whyNotReady(n1)) === undefined, 90_000);
  expect(await awaitedBy(n1)).toEqual(['n3']);
  // n1 has a majority only with n2. `not-now` means that stopping is unsafe until something
  // changes.
  const wanted = { consistency: undefined, zone: undefined };
  expect(checkStop(await fetchClusterStatus(cluster.settings), ['n2'], wanted).answer).toBe(
    'not-now',
  );
}, 120_000);

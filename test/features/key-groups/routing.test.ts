// Which nodes the SDK chooses as coordinators, on a fake cluster. `cluster.route` lists the nodes
// that were called for single keys, and `kv.preferenceOf` lists a key's replicas in order.
import { expect, test } from 'vitest';
import { computeClusterId } from '../../../src/core/cluster/cluster-id.js';
import { FakeCluster } from '../../unit/client/fake-cluster.js';
import { runUntilResolved } from '../../unit/client/run-until.js';

const KEYS = Array.from({ length: 30 }, (_, i) => `{hot}/${i}`);

test('on three nodes, the gets and scans of a key group use every node, but its locks only the first replica', async () => {
  const cluster = new FakeCluster(3);
  // The SDK learns from the cluster id whether the cluster has key groups.
  const clusterId = computeClusterId(
    'test',
    cluster.members,
    /* replication */ 3,
    /* keyGroups */ true,
  );
  for (const { id } of cluster.members) cluster.node(id).clusterId = clusterId;
  const kv = await cluster.connect();
  const callAll = (call: (key: string) => Promise<unknown>) =>
    runUntilResolved(cluster, Promise.all(KEYS.map(call)));

  await callAll(async (key) => (await kv.lock(key)).release());
  expect([...new Set(cluster.route)]).toEqual(kv.preferenceOf('{hot}').slice(0, 1));
  await callAll((key) => kv.get(key));
  expect(new Set(cluster.route).size).toBe(3);
  await callAll((prefix) => kv.count(prefix));
  expect(new Set(cluster.scans.map(({ node }) => node)).size).toBe(3);
});

// Tests which nodes the SDK calls in a cluster of cells, with fake nodes in virtual time. The cells
// are n1 to n3, n4 to n6, and n7 to n9. `kv.preferenceOf(key)` lists the replicas of a key.

import { describe, expect, test } from 'vitest';
import { formCells } from '../../../src/core/cluster/cells.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { createPlacement, partitionOf } from '../../../src/core/cluster/placement.js';
import { FakeCluster } from './fake-cluster.js';
import { runUntilResolved } from './run-until.js';

const KEYS = Array.from({ length: 200 }, (_, i) => `key ${i}`);

describe.each([
  ['three cells', 9],
  ['two full cells and a cell of two nodes', 8],
])('in a cluster of %s', (_, nodes) => {
  async function connect() {
    const cluster = new FakeCluster(9);
    cluster.members = formCells(cluster.members, /* replication */ 3).slice(0, nodes);
    const kv = await cluster.connect();
    /** Makes the call for all keys in one event loop turn, and returns the nodes that got calls. */
    const listCalledNodes = async (call: (key: string) => Promise<unknown>) => {
      cluster.sent.length = 0;
      await runUntilResolved(cluster, Promise.all(KEYS.map(call)));
      for (const { key, node } of cluster.sent) expect(kv.preferenceOf(key)).toContain(node);
      return [...new Set(cluster.route)].sort();
    };
    return { cluster, kv, listCalledNodes };
  }

  test('each cell has one preferred coordinator, and one node takes over when that fails', async () => {
    const { cluster, kv, listCalledNodes } = await connect();
    const put = (key: string) => kv.put(key, 'v', { consistency: 'LINEARIZABLE' });
    expect(await listCalledNodes(put)).toEqual(['n1', 'n4', 'n7']);
    // Stop n7.
    cluster.node('n7').setUp(false);
    await cluster.time.advance(10);
    expect(await listCalledNodes(put)).toEqual(['n1', 'n4', 'n8']);
  });

  test('each lock goes to the first node of its preference list, as in earlier SDKs and kvctl', async () => {
    const { cluster, kv, listCalledNodes } = await connect();
    const { members, preference } = createPlacement(cluster.members, 3);
    expect(await listCalledNodes(async (key) => (await kv.lock(key)).release())).toHaveLength(3);
    for (const { key, node } of cluster.sent) {
      const list = preference[partitionOf(hashKey(Buffer.from(key), /* keyGroups */ false))];
      expect(kv.preferenceOf(key)).toEqual(list?.map((index) => members[index]?.id));
      expect(node).toBe(kv.preferenceOf(key)[0]);
    }
  });

  test('every member gets reads and scans', async () => {
    const { cluster, kv, listCalledNodes } = await connect();
    expect(await listCalledNodes((key) => kv.get(key))).toHaveLength(nodes);
    await listCalledNodes((prefix) => kv.count(prefix));
    expect(new Set(cluster.scans.map(({ node }) => node)).size).toBe(nodes);
  });

  test('the writes of one event loop turn go to one replica per cell, and reach every member over time', async () => {
    const { kv, listCalledNodes } = await connect();
    const batches: string[][] = [];
    while (batches.length < 6) batches.push(await listCalledNodes((key) => kv.put(key, 'v')));
    for (const called of batches) expect(called.length).toBeLessThanOrEqual(3);
    expect(new Set(batches.flat()).size).toBe(nodes);
  });
});

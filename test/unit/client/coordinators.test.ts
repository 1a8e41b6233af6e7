// All clients send the LINEARIZABLE requests for a key to the same replica, its preferred
// coordinator, so that their Paxos rounds do not compete. The nodes here are fakes in virtual time.
// `cluster.sent` lists the calls that were sent, and `cluster.route` their nodes.

import { describe, expect, test } from 'vitest';
import { computeCoordinatorOrder } from '../../../src/client/connection/discovery/coordinator-order.js';
import { createPlacement, PARTITIONS } from '../../../src/core/cluster/placement.js';
import { FakeCluster } from './fake-cluster.js';
import { runUntilResolved } from './run-until.js';

const KEYS = Array.from({ length: 60 }, (_, i) => `key ${i}`);
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

describe('the preferred coordinator', () => {
  test.each([3, 5, 9])('of a key is one replica for all clients, with %i nodes', async (nodes) => {
    const cluster = new FakeCluster(nodes, /* replicationFactor */ 3);
    const [kv, other] = [await cluster.connect(), await cluster.connect()];
    const requests = KEYS.flatMap((key) => [
      kv.put(key, 'v', LINEARIZABLE),
      other.cas(key, { expect: 'absent' }, 'w'),
      other.get(key, LINEARIZABLE),
    ]);
    await runUntilResolved(cluster, Promise.all(requests));
    expect(cluster.sent).toHaveLength(requests.length);
    for (const { key, node } of cluster.sent) expect(kv.preferenceOf(key)).toContain(node);
    expect(new Set(cluster.sent.map(({ key, node }) => key + node)).size).toBe(KEYS.length);
    // With three nodes, all keys have the same replicas, and so the same coordinator.
    expect(new Set(cluster.route).size).toBe(nodes === 3 ? 1 : nodes);
  });

  test('has one successor while it is silent, and gets its requests back', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const coordinators = async () => {
      cluster.sent.length = 0;
      await runUntilResolved(
        cluster,
        Promise.all(KEYS.map((key) => kv.put(key, 'v', LINEARIZABLE))),
      );
      return [...new Set(cluster.sent.flatMap(({ kind, node }) => (kind === 'put' ? [node] : [])))];
    };
    const [preferred = ''] = await coordinators();
    cluster.node(preferred).behavior = { kind: 'hang', stores: false };
    // These puts still go to the silent node first, and are then hedged to its successor.
    const [, successor] = await coordinators();
    expect(await coordinators()).toEqual([successor]);
    cluster.node(preferred).behavior = { kind: 'serve' };
    // Long enough for a probe to find that the node has recovered.
    await cluster.time.advance(10_000);
    expect(await coordinators()).toEqual([preferred]);
  });

  test('does not get the requests of locks, which go to the first replica', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const name of KEYS.slice(0, 12))
      await runUntilResolved(
        cluster,
        kv.lock(name).then((lock) => lock.release()),
      );
    expect(new Set(cluster.route).size).toBe(3);
    for (const { key, node } of cluster.sent) expect(node).toBe(kv.preferenceOf(key)[0]);
  });

  describe.each([1, 3, 30])('in %i zones', (zones) => {
    test.each([4, 5, 6, 7, 9, 12])('has about an even share among %i nodes', (nodes) => {
      const members = Array.from({ length: nodes }, (_, i) => ({
        id: `n${i + 1}`,
        address: '',
        zone: `z${i % zones}`,
      }));
      // The index of each partition's preferred coordinator. No node may exceed an even share by
      // 15%.
      const firsts = computeCoordinatorOrder(createPlacement(members, 3)).map(([first]) => first);
      const shares = members.map((_, at) => firsts.filter((first) => first === at).length);
      expect(Math.max(...shares)).toBeLessThan((1.15 * PARTITIONS) / nodes);
    });
  });
});

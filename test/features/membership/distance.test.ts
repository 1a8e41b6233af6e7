import { expect, test, vi } from 'vitest';
import type { Peer } from '../../../src/io/messages/peer.js';
import { IntroducedPeer } from '../../../src/replica/membership/introduced-peer.js';
import { adding, withChangingCluster, removing, type ChangingCluster } from './changing-cluster.js';

/** Moves a node away from the others. Its peers know the round trip at once, without a ping. */
function setApart(sim: ChangingCluster, id: string, roundTripMs: number): Disposable {
  const { network, nodes } = sim.world;
  const far = sim.machine(id).parts.host;
  for (const host of nodes.map(({ parts }) => parts.host).filter((each) => each !== far)) {
    network.delay(far, host, roundTripMs / 2);
    network.delay(host, far, roundTripMs / 2);
  }
  return vi.spyOn(IntroducedPeer.prototype, 'roundTripMs', 'get').mockReturnValue(roundTripMs);
}

test('a distant node copies from its sources at once, and they share the size of one page', () =>
  withChangingCluster({ spares: 1 }, async (sim) => {
    const kv = await sim.connect();
    await kv.putMany(Array.from({ length: 300 }, (_, i) => [`k${i}`, ''] as const));
    using _ = setApart(sim, 'n4', 120);
    const pages: { atMs: number; limit: number; maxBytes: number }[] = [];
    for (const id of ['n1', 'n2', 'n3']) {
      const replica: Peer = sim.node(id).replica;
      const scan = replica.scan.bind(replica);
      replica.scan = (request, deadlineMs) => {
        pages.push({ ...request, atMs: sim.wallMs });
        return scan(request, deadlineMs);
      };
    }
    const { wallMs } = sim;
    await sim.change(adding('n4', 'd'));
    const first = pages.filter(({ atMs }) => atMs < (pages[0]?.atMs ?? 0) + 60);
    expect(first).toHaveLength(3);
    expect(first.reduce((sum, { limit }) => sum + limit, 0)).toBeLessThan(10_003);
    expect(first.reduce((sum, { maxBytes }) => sum + maxBytes, 0)).toBe(3 * 2 ** 20);
    expect((sim.wallMs - wallMs) / 120).toBeLessThan(38);
  }));

test('a distant node that was declared dead is heard when it is back', () =>
  withChangingCluster({ zones: ['a', 'b', 'c', 'd'], spares: 0 }, async (sim) => {
    using _ = setApart(sim, 'n3', 300);
    await sim.switchTo(removing('n4', 'n3'));
    await sim.sleep(3_000);
    const { exchange, ports } = sim.node('n1').reconfiguration;
    const { layout } = ports.replica.memberList;
    expect(layout.mustWaitFor('n3')).toBe(false);
    expect([...(await exchange.collectReports(layout)).keys()]).toContain('n3');
  }));

// Membership changes in a simulated cluster in which one node is far from the others.

import { expect, test, vi } from 'vitest';
import { MAX_SCAN_LIMIT } from '../../../src/core/limits.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import { IntroducedPeer } from '../../../src/replica/membership/introduced-peer.js';
import { adding, withChangingCluster, removing, type ChangingCluster } from './changing-cluster.js';

/** The largest page that a node requests when it copies data (`MAX_PAGE_BYTES` in rebuild.ts). */
const MAX_PAGE_BYTES = 3 * 2 ** 20;

/**
 * Delays all messages to and from a node. Until the result is disposed of, every peer reports this
 * round-trip time, without having to measure it first.
 */
function moveFarAway(sim: ChangingCluster, id: string, roundTripMs: number): Disposable {
  const { network, nodes } = sim.world;
  const far = sim.machine(id).parts.host;
  for (const host of nodes.map(({ parts }) => parts.host).filter((each) => each !== far)) {
    network.delay(far, host, roundTripMs / 2);
    network.delay(host, far, roundTripMs / 2);
  }
  return vi.spyOn(IntroducedPeer.prototype, 'roundTripMs', 'get').mockReturnValue(roundTripMs);
}

test('a distant joining node copies from all sources in parallel, and splits one page among them', () =>
  withChangingCluster({ spares: 1 }, async (sim) => {
    const sources = ['n1', 'n2', 'n3'];
    const roundTripMs = 120;
    // A budget for the whole change, which takes about 34 round trips. It catches added ones.
    const maxRoundTrips = 38;
    const kv = await sim.connect();
    await kv.putMany(Array.from({ length: 300 }, (_, i) => [`k${i}`, ''] as const));
    using _ = moveFarAway(sim, 'n4', roundTripMs);
    const pages: { atMs: number; limit: number; maxBytes: number }[] = [];
    for (const id of sources) {
      const replica: Peer = sim.node(id).replica;
      const scan = replica.scan.bind(replica);
      replica.scan = (request, deadlineMs) => {
        pages.push({ ...request, atMs: sim.wallMs });
        return scan(request, deadlineMs);
      };
    }
    const startMs = sim.wallMs;
    await sim.change(adding('n4', /* zone */ 'd'));

    // Requests that arrive within half a round trip cannot have waited for each other's responses.
    const parallel = pages.filter(({ atMs }) => atMs < (pages[0]?.atMs ?? 0) + roundTripMs / 2);
    expect(parallel).toHaveLength(sources.length);
    // Each source's part of the record limit is rounded up, by less than one record.
    const totalLimit = parallel.reduce((sum, { limit }) => sum + limit, 0);
    expect(totalLimit).toBeLessThan(MAX_SCAN_LIMIT + sources.length);
    expect(parallel.reduce((sum, { maxBytes }) => sum + maxBytes, 0)).toBe(MAX_PAGE_BYTES);
    expect((sim.wallMs - startMs) / roundTripMs).toBeLessThan(maxRoundTrips);
  }));

test('the report of a distant node is collected although the node was declared dead', () =>
  withChangingCluster({ zones: ['a', 'b', 'c', 'd'], spares: 0 }, async (sim) => {
    // A node that was declared dead gets 200 ms plus two round trips to respond. This round trip
    // alone is longer than the 200 ms.
    using _ = moveFarAway(sim, 'n3', /* roundTripMs */ 300);
    // Holds the change after its switch, while n1 collects each member's report of its progress.
    await sim.switchTo(removing('n4', /* dead */ 'n3'));
    await sim.sleep(3_000);
    const { exchange, ports } = sim.node('n1').reconfiguration;
    const { layout } = ports.replica.memberList;
    expect(layout.mustWaitFor('n3')).toBe(false);
    expect([...(await exchange.collectReports(layout)).keys()]).toContain('n3');
  }));

import { expect, test } from 'vitest';
import { withSimCluster } from '../../sim/world/sim-cluster.js';

test('a peer stays reachable if its silent connection recovers while a second one is opened', () =>
  withSimCluster(3, {}, async (sim) => {
    const peer = sim.node('n1').connections.introduced.get('n2');
    // Both connections must respond between two checks for silence.
    for (let frozenMs = 400; frozenMs < 900; frozenMs += 50) {
      sim.machine('n2').pause();
      void peer?.ping({ from: 'n1', gossipUpdates: [] }, sim.deadlineOn('n1'));
      await sim.sleep(frozenMs);
      sim.machine('n2').resume();
      await sim.sleep(1_000);
      expect([frozenMs, peer?.reachable]).toEqual([frozenMs, true]);
    }
  }));

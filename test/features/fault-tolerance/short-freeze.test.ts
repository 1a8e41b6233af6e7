import { expect, test } from 'vitest';
import { withSimCluster } from '../../sim/world/sim-cluster.js';

test('a peer stays reachable if it recovers from a short freeze while a second connection to it is being opened', () =>
  withSimCluster(3, {}, async (sim) => {
    // The interface through which n1 calls n2.
    const peer = sim.node('n1').connections.introduced.get('n2');
    // A node opens a second connection to a peer that does not respond. The case to test is that
    // both connections then respond before the next check, so try freezes of many lengths.
    for (let frozenMs = 400; frozenMs < 900; frozenMs += 50) {
      sim.machine('n2').pause();
      // The pending call lets n1 notice the freeze.
      void peer?.ping({ from: 'n1', gossipUpdates: [] }, sim.deadlineOn('n1'));
      await sim.sleep(frozenMs);
      sim.machine('n2').resume();
      await sim.sleep(1_000);
      expect([frozenMs, peer?.reachable]).toEqual([frozenMs, true]);
    }
  }));

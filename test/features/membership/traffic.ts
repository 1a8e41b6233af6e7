import { withChangingCluster } from './changing-cluster.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';

const SECONDS = 10;

/**
 * For the growth benchmark: prints how many messages each node of a simulated cluster without
 * clients receives before, during and after the first membership change.
 */
export function measureTraffic(nodes: number): Promise<void> {
  const zones = Array.from({ length: nodes }, (_, at) => `z${at % 3}`);
  const { antiEntropyMs } = DEFAULT_TIMING;
  return withChangingCluster({ zones, spares: 0, antiEntropyMs }, async (sim) => {
    const { network } = sim.world;
    const messagesOf = async (work: () => Promise<void>): Promise<number> => {
      const { arrivals } = network;
      await work();
      return (network.arrivals - arrivals) / nodes;
    };
    const idle = async (name: string): Promise<void> => {
      await sim.sleep(SECONDS * 1_000);
      const each = (await messagesOf(() => sim.sleep(SECONDS * 1_000))) / SECONDS;
      console.log(
        `${nodes} simulated nodes, ${name}: ${each.toFixed(1)} messages a node and second`,
      );
    };
    await idle('never changed');
    const moved = await messagesOf(() =>
      sim.change({ kind: 'zone', id: 'n2', zone: 'z0', absent: [] }),
    );
    console.log(`one change: ${Math.round(moved)} messages a node`);
    await idle('after the change');
  });
}

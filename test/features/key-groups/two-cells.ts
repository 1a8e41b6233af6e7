import { viewOf } from '../../../src/client/keys/view.js';
import type { Kv } from '../../../src/index.js';
import type { Link } from '../../../src/io/messages/link.js';
import {
  addingCells,
  withChangingCluster,
  type ChangingCluster,
} from '../membership/changing-cluster.js';
import { connectTo } from '../watch/sim-watcher.js';

interface TwoCells {
  readonly sim: ChangingCluster;
  readonly kv: Kv<string>;
  /** The replicas of the group `42`. */
  readonly replicas: readonly string[];
  /** The members of the other cell. */
  readonly others: readonly string[];
  /** The nodes to which `kv` has sent a request. */
  readonly calledNodes: Set<string | undefined>;
}

export const THREE_NODES = {
  keyGroups: true,
  zones: ['default', 'default', 'default'],
  antiEntropyMs: 500,
};

/**
 * Runs `scene` on six simulated nodes with key groups. They form two cells of three, so one cell
 * stores all keys of the group `42`, and the other cell none.
 */
export function withTwoCells(scene: (cells: TwoCells) => Promise<void>): Promise<void> {
  return withChangingCluster({ ...THREE_NODES, spares: 3 }, async (sim) => {
    await sim.change(addingCells('n4 n5 n6'));
    const calledNodes: TwoCells['calledNodes'] = new Set();
    const record = (link: Link) => calledNodes.add(link.welcome?.nodeId);
    const kv = await connectTo(sim.world, 'client', (link, ...call) => {
      record(link);
      return link.fetchPage(...call);
    });
    await sim.until(() => kv.cluster().members.every(({ connected }) => connected));
    for (const { link } of viewOf(kv).connection.map.nodes) {
      const send = link.send.bind(link);
      link.send = (call) => {
        record(link);
        send(call);
      };
    }
    const replicas = kv.preferenceOf('{42}');
    const others = sim.world.nodes.map(({ id }) => id).filter((id) => !replicas.includes(id));
    await scene({ sim, kv, replicas, others, calledNodes });
  });
}

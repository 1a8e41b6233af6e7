// The only part that touches a build's simulation. It must work with the latest release and today's
// code.

import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import type { Kv } from '../../../src/index.js';
import { limitRate } from '../../sim/world/limit-rate.js';
import type { SimCluster, withSimCluster } from '../../sim/world/sim-cluster.js';
import { loadModule } from '../releases.js';
import type { SeededProgram } from './program.js';

/** The simulation's own buffer is tiny, so that watches are reset all the time. */
const CHANGE_BUFFER_BYTES = 4 * 1024 * 1024;

export interface RunConditions {
  /** Multiplies the time that nodes, disks and the network take. */
  readonly slowness: number;
  /** Selects the jitter of the network, and with it the order of events. */
  readonly jitter: number;
}

export interface ProgramCluster {
  readonly connect: () => Promise<Kv<string>>;
  readonly sleep: (ms: number) => Promise<void>;
  readonly nowMs: () => number;
  /** Applies the program's distance and capacity. Until then, the nodes are near and unlimited. */
  readonly constrain: () => void;
}

/** Runs `scene` in virtual time, on the nodes and the SDK of a built checkout. */
export async function withProgramCluster<T>(
  checkout: string,
  program: SeededProgram,
  conditions: RunConditions,
  scene: (cluster: ProgramCluster) => Promise<T>,
): Promise<T> {
  const simulation = await loadModule<{ withSimCluster: typeof withSimCluster }>(
    checkout,
    'test/sim/world/sim-cluster.js',
  );
  const { maxRequestMs } = DEFAULT_TIMING;
  return simulation.withSimCluster(program.nodes, { maxRequestMs }, (sim) => {
    for (const { id, disk } of sim.world.nodes) {
      // No law reads the evidence, and collecting it takes time.
      disk.witness = () => {};
      sim.node(id).replica.changes.bytes = CHANGE_BUFFER_BYTES;
    }
    return scene({
      connect: () => sim.connect(),
      sleep: (ms) => sim.sleep(ms),
      nowMs: () => sim.world.kernel.nowMs,
      constrain: () => constrain(sim, program, conditions),
    });
  });
}

function constrain(
  { world }: SimCluster,
  { nodes, capacity, distanceMs }: SeededProgram,
  { slowness, jitter }: RunConditions,
): void {
  const { network } = world;
  const clientHost = nodes;
  for (let draw = 0; draw < jitter; draw++) network.stream.next();
  for (const from of world.hosts())
    for (const to of world.hosts()) {
      network.slowDown(from, to, slowness);
      if (from === clientHost || to === clientHost)
        network.delay(from, to, (slowness * distanceMs) / 2);
    }
  for (const node of world.nodes) {
    node.disk.slowness = slowness;
    limitRate(node, (slowness * nodes * 1_000) / capacity);
  }
}

// The only part that touches a build's simulation. It must work with the latest release and today's code.

import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import type { Kv } from '../../../src/index.js';
import type { SimNode } from '../../sim/world/node.js';
import type { SimCluster, withSimCluster } from '../../sim/world/sim-cluster.js';
import { loadModule } from '../releases.js';
import type { SeededProgram } from './program.js';

/** A busy node starts the requests of this much time together, so that they share frames and syncs. */
const BATCH_MS = 10;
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

/** Makes the node start its clients' requests in the order of arrival, one every `costMs`. */
function limitRate({ coordinator, parts: { kernel } }: SimNode, costMs: number): void {
  if (coordinator === undefined) throw new Error('The node does not serve yet.');
  const waiting: (() => void)[] = [];
  let freeAtMs = 0;
  const startDue = (): void => {
    while (waiting.length > 0 && freeAtMs < kernel.nowMs + BATCH_MS) {
      freeAtMs = Math.max(freeAtMs, kernel.nowMs) + costMs;
      waiting.shift()?.();
    }
    if (waiting.length > 0) kernel.schedule(freeAtMs - kernel.nowMs, undefined, startDue);
  };
  const enqueue = (start: () => void): void => {
    if (waiting.push(start) === 1) startDue();
  };

  const execute = coordinator.execute.bind(coordinator);
  const cancel = coordinator.cancel.bind(coordinator);
  const page = coordinator.page.bind(coordinator);
  /** The operations that wait, and whether each was cancelled meanwhile. */
  const queued = new Map<object, boolean>();
  coordinator.execute = (operation) => {
    queued.set(operation, false);
    enqueue(() => {
      const isCancelled = queued.get(operation);
      queued.delete(operation);
      execute(operation);
      if (isCancelled) cancel(operation);
    });
  };
  coordinator.cancel = (operation) => {
    if (queued.has(operation)) queued.set(operation, true);
    else cancel(operation);
  };
  coordinator.page = (...request) =>
    new Promise((resolve) => enqueue(() => resolve(page(...request))));
}

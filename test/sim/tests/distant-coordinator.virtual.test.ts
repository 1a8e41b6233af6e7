// A `Scene` is a simulated cluster of three nodes. Here its hook for planted defects only observes
// which links carry commits.
import { expect, test } from 'vitest';
import { PING_INTERVAL_MS, ROUND_TRIP_SAMPLES } from '../../../src/client/connection/tuning.js';
import type { Link } from '../../../src/io/messages/link.js';
import { wrapLinker } from '../defects/wrap.js';
import type { SimNode } from '../world/node.js';
import type { World } from '../world/world.js';
import { Scene } from './pauses.js';

/** How long the SDK takes to replace all its samples of a node's round-trip time. */
const SAMPLING_MS = ROUND_TRIP_SAMPLES * PING_INTERVAL_MS;

/**
 * Has four callers commit transactions on nodes that are 80 ms apart, while `disturb` runs. Returns
 * how many different nodes the SDK sent commits to.
 */
function countCoordinators(
  disturb: (world: World, coordinator: SimNode) => Promise<void>,
): Promise<number> {
  const links = new Set<Link>();
  const scene = new Scene(/* seed */ 1, {
    name: 'records where commits go',
    linker: (linker) =>
      wrapLinker(linker, (call, link) => {
        if (call.kind === 'commit') links.add(link);
        link.send(call);
      }),
  });
  const { world } = scene;
  return scene.play(async (kv) => {
    const { receipt } = await kv.put('key', 'v', { consistency: 'LINEARIZABLE', receipt: true });
    const coordinator = world.nodes.find(({ id }) => id === receipt?.coordinator) as SimNode;
    for (const from of world.nodes)
      for (const to of world.nodes) world.network.delay(from.host, to.host, 80);
    const done = new AbortController();
    const callers = ['a', 'b', 'c', 'd'].map(async (prefix, index) => {
      // Stagger the callers.
      await world.kernel.sleep(40 * index);
      for (let n = 0; !done.signal.aborted; n++)
        await kv.transaction().put(`${prefix}${n}`, 'v').commit();
    });
    await world.kernel.sleep(1_000);
    await disturb(world, coordinator);
    done.abort();
    await Promise.all(callers);
    return links.size;
  });
}

test('the SDK moves its commits to another coordinator if the first becomes distant but still works', async () => {
  const count = await countCoordinators(async (world, coordinator) => {
    // The hosts after those of the nodes are the clients'.
    for (const host of world.hosts().slice(world.nodes.length))
      // Add 30 ms to the coordinator's responses.
      world.network.delay(coordinator.host, host, 30);
    await world.kernel.sleep(SAMPLING_MS);
  });
  expect(count).toBe(2);
});

// The faults that the tests of the guarantees inject into a simulated cluster.

import { onTestFinished, vi } from 'vitest';
import type { StoreSpace } from '../../../src/io/ports/store.js';
import { ReopeningStore } from '../../../src/replica/store/reopening-store.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { KEYS } from './requests.js';

export const NODES = ['n1', 'n2', 'n3'];

/** Cuts a node off from its peers. Clients still reach it. */
export function cutOff(sim: SimCluster, id: string): void {
  const { host } = sim.machine(id);
  for (const other of sim.world.nodes) {
    sim.world.network.cut(host, other.host);
    sim.world.network.cut(other.host, host);
  }
}

export const OUTAGES: Record<string, (sim: SimCluster, id: string) => void> = {
  down: (sim, id) => sim.machine(id).crash(true),
  paused: (sim, id) => sim.machine(id).pause(),
  unreachable: cutOff,
};

export function damageRecords(sim: SimCluster, id: string): void {
  for (const key of KEYS) sim.damage(id, key);
}

export function heal({ world }: SimCluster): void {
  world.heal(world.network.stream);
}

/**
 * Fills the disks of the nodes in `ids`, which are separated by spaces. Deletes still work, and
 * with `hasReserve`, so do repairs. Returns a function that frees the disks.
 */
export function fillDisks(sim: SimCluster, ids: string, hasReserve: boolean): () => void {
  const spy = vi.spyOn(ReopeningStore.prototype, 'space', 'get');
  onTestFinished(() => spy.mockRestore());
  // A store does not know its node. Reading a replica's `space` calls the getter of its store, so
  // the spy records which stores belong to these nodes.
  for (const id of ids.split(' ')) void sim.node(id).replica.space;
  const stores = new Set<unknown>(spy.mock.contexts);
  const space: StoreSpace = {
    isFull: true,
    reservedBytes: 0,
    admit: (_, kind) => kind === 'delete' || (kind === 'repair' && hasReserve),
  };
  spy.mockImplementation(function (this: unknown) {
    return stores.has(this) ? space : undefined;
  });
  return () => stores.clear();
}

// Clusters with three nodes, and three replicas of each key, in each of several regions.
import type { Member } from '../../../src/core/cluster/placement.js';
import type { Shape } from './shape.js';
import type { World } from './world.js';

export const REGION_ROUND_TRIP_MS = 80;
const LOCAL_CLIENTS_PER_REGION = 2;

/** Few seeds have several regions, because they are slower to simulate. */
export function defaultRegions(seed: number): number {
  if (seed % 13 !== 0) return 1;
  return seed % 5 < 2 ? 3 : 2;
}

export function regionalShape(regions: number): Partial<Shape> {
  const nodes = 3 * regions;
  const members = Array.from({ length: nodes }, (_, i) => ({
    id: `n${i + 1}`,
    address: `127.0.0.1:${7101 + i}`,
    zone: `z${(i % regions) + 1}`,
  }));
  // Earlier releases cannot run with more than five replicas.
  return { nodes, members, replication: nodes, hasRegions: true, upgrades: false };
}

/** The region in which a machine stands. Clients and spare machines are spread like the members. */
export function regionOf({ members }: Shape, host: number): string {
  return (members[host % members.length] as Member).zone;
}

export function hostsIn(world: World, region: string): number[] {
  return world.hosts().filter((host) => regionOf(world.shape, host) === region);
}

/** Whether the client on this machine uses only the local levels. The others draw any workload. */
export function staysInRegion({ hasRegions, members }: Shape, host: number): boolean {
  const regions = new Set(members.map(({ zone }) => zone)).size;
  return hasRegions === true && host - members.length < regions * LOCAL_CLIENTS_PER_REGION;
}

/** Delays all messages between regions. */
export function separateRegions(world: World): void {
  for (const from of world.hosts())
    for (const to of world.hosts())
      if (regionOf(world.shape, from) !== regionOf(world.shape, to))
        world.network.delay(from, to, REGION_ROUND_TRIP_MS / 2);
}

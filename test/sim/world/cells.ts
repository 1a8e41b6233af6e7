// Clusters with cells and key groups, which grow, shrink and are rescued.
import { formCells } from '../../../src/core/cluster/cells.js';
import { idsOf, MEMBER_LIST_FEATURE } from '../../../src/core/members/member-list.js';
import { createStream } from './seed.js';
import type { Shape } from './shape.js';
import type { World } from './world.js';

const CELL_SIZE = 3;
/** Long enough for the survivors to see their connections end. */
const NOTICED_MS = 2_000;
const RESCUED_WITHIN_MS = 60_000;

/** Three consecutive seeds of every nine, because other choices depend on `seed % 3`. */
export function hasCellsByDefault(seed: number): boolean {
  return Math.floor(seed / 3) % 3 === 1;
}

/** One or two cells. In two runs of three, members change, with machines for one more cell. */
export function cellShape(seed: number): Partial<Shape> {
  const stream = createStream(seed, 'cells');
  const [nodes, spares] = stream.pick([
    [3, CELL_SIZE],
    [6, CELL_SIZE],
    [6, 0],
  ] as const);
  const zones = stream.pick([1, CELL_SIZE]);
  const members = Array.from({ length: nodes }, (_, i) => ({
    id: `n${i + 1}`,
    address: `127.0.0.1:${7101 + i}`,
    zone: `z${(i % zones) + 1}`,
  }));
  // Of every four keys, three are a group, and one is in none.
  const keys = Array.from({ length: stream.pick([5, 12, 30]) }, (_, i) =>
    i % 4 === 3 ? `key/${i}` : `key/{${i >> 2}}/${i % 4}`,
  );
  return {
    nodes,
    spares,
    members: formCells(members, CELL_SIZE),
    replication: CELL_SIZE,
    keyGroups: true,
    hasCells: true,
    endsWithRescue: stream.chance(0.5),
    keys: keys.sort(),
    roundKeys: ['lin/2', 'lin/{0}0', 'lin/{0}1', 'mix/2', 'mix/{0}0', 'mix/{1}1'],
    // Earlier releases cannot run with key groups.
    upgrades: false,
  };
}

/**
 * Destroys all replicas of a key but one, and rescues the cluster. Call it while the replicas are
 * equal: then no write may be lost, and every law still applies. Returns whether there was a
 * rescue.
 */
export async function rescue(world: World): Promise<boolean> {
  const { kernel, members, shape } = world;
  const stream = createStream(shape.seed, 'rescue');
  const replicas = members.layout.replicasOf(members.partitionOf(stream.pick(shape.keys)));
  const lost = stream.shuffled(idsOf(replicas)).slice(1);
  // An early fault can keep a new cluster from enabling membership changes.
  const mayChange = members.nodes.every(({ node }) =>
    node?.replica.features.report.final.includes(MEMBER_LIST_FEATURE),
  );
  if (lost.length === 0 || !mayChange) return false;
  for (const machine of members.nodes) if (lost.includes(machine.id)) machine.crash(true);
  await kernel.sleep(NOTICED_MS);
  const { node, clock } = stream.pick(members.nodes.filter(({ id }) => !lost.includes(id)));
  const deadlineMs = clock.monotonicMs() + RESCUED_WITHIN_MS;
  await node?.members.begin({ kind: 'rescue', lost, absent: [] }, deadlineMs);
  await members.untilOver(RESCUED_WITHIN_MS);
  return true;
}

import { createPlacement, partitionOf } from '../../src/core/cluster/placement.js';
import { hash32 } from '../../src/core/records/hash.js';
import type { Look, Seen } from './look.js';

/** The replicas of a key, in the order in which they are asked. */
export function replicasOf({ cluster, nodes }: Look, key: Uint8Array): Seen[] {
  const { members, preference } = createPlacement(cluster.members, cluster.replicationFactor);
  const slots = preference[partitionOf(hash32(key))] ?? [];
  return slots.flatMap((at) => nodes.find(({ id }) => id === members[at]?.id) ?? []);
}

/** Those of the nodes that serve. If none does, all: their errors then say why. */
export function servingAmong(nodes: readonly Seen[]): readonly Seen[] {
  const serving = nodes.filter(({ report }) => report?.state === 'serving');
  return serving.length > 0 ? serving : nodes;
}

import { majority } from '../quorums/consistency.js';
import { addPartition, emptyPartitionSet, type PartitionSet } from './partition-set.js';
import { mapShared, type Placement } from './placement.js';

/** The partitions of a node that have the same other replicas. */
export interface ReplicaGroup {
  readonly partitions: PartitionSet;
  /** The ids of the other replicas. */
  readonly others: readonly string[];
  /** The other replicas that are in the node's own zone. */
  readonly zoneOthers: readonly string[];
}

/** Groups the partitions of a node by the replicas with which it shares them. */
export function replicaGroups(placement: Placement, nodeId: string): readonly ReplicaGroup[] {
  const { members, preference } = placement;
  const zone = members.find(({ id }) => id === nodeId)?.zone;
  const groups = new Map<string, ReplicaGroup>();
  const groupOf = mapShared(preference, (list) => {
    const replicas = list.map((index) => members[index] as (typeof members)[number]);
    if (!replicas.some(({ id }) => id === nodeId)) return undefined;
    const others = replicas.filter(({ id }) => id !== nodeId);
    const ids = others.map(({ id }) => id).sort();
    const name = ids.join(' ');
    let group = groups.get(name);
    if (group === undefined) {
      const zoneOthers = others.filter((other) => other.zone === zone).map(({ id }) => id);
      group = { partitions: emptyPartitionSet(), others: ids, zoneOthers };
      groups.set(name, group);
    }
    return group;
  });
  for (const [partition, group] of groupOf.entries()) {
    if (group !== undefined) addPartition(group.partitions, partition);
  }
  return [...groups.values()];
}

/*
 * A replica that loses its disk forgets writes that it has acknowledged. Suppose that a
 * coordinator counts an acknowledgement from before the loss together with answers from after it.
 * Then a quorum may include a replica that no longer has the write.
 *
 * So a node has an *incarnation*, and takes a new one when it has forgotten writes. Let N be the
 * number of replicas, and M a majority of them. The answer of a replica counts towards a quorum
 * only together with those of M - 1 others. Two rules keep quorums safe:
 *
 * - A node finds out that it has forgotten. Before it answers anything, M - 1 others record its
 *   incarnation. When it starts without data, it asks N - M + 1 others whether they remember one.
 *   There are N - 1 others, and the two sets have N members in total, so they share a replica.
 * - A rebuild brings back whatever the node acknowledged. N - M + 1 others first record the new
 *   incarnation, and then send the node what they hold. For the same reason at least one of them
 *   had its answer counted together with the node's old one. If it stored the record before it
 *   sent its data, the node has the record again. If it stored the record later, its answer names
 *   the new incarnation, and the coordinator discards the node's old answer.
 *
 * The same holds for majorities within a zone.
 */

/**
 * How many others must say whether they remember the node, before it knows whether it has
 * forgotten. All of them if there are fewer.
 */
export function witnessesNeeded({ others }: Pick<ReplicaGroup, 'others'>): number {
  return restOf(others.length);
}

/** How many others must have recorded the incarnation of the node before it answers anything. */
export function recordersNeeded({ others }: ReplicaGroup): number {
  return majority(others.length + 1) - 1;
}

/** Whether copying from `sources` brings back all that the node has acknowledged, at any level. */
export function rebuilds(
  { others, zoneOthers }: ReplicaGroup,
  sources: ReadonlySet<string>,
): boolean {
  const count = (ids: readonly string[]): number => ids.filter((id) => sources.has(id)).length;
  return count(others) >= restOf(others.length) && count(zoneOthers) >= restOf(zoneOthers.length);
}

/** N - M + 1 replicas, or all N - 1 others if there are fewer, as with two replicas. */
function restOf(others: number): number {
  const replicas = others + 1;
  return Math.min(replicas - majority(replicas) + 1, others);
}

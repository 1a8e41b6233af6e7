// Quorum rules for a node that may have lost its data: how many other replicas it must contact at
// startup, and how many it must copy from in a rebuild. The rules apply to each replica group.

import { majority } from '../quorums/consistency.js';
import { listCells } from './cells.js';
import { addPartition, emptyPartitionSet, type PartitionSet } from './partition-set.js';
import { mapShared, type Placement } from './placement.js';

/** A set of a node's partitions that all have the same other replicas. */
export interface ReplicaGroup {
  readonly partitions: PartitionSet;
  /** The ids of the other replicas. */
  readonly others: readonly string[];
  /** The other replicas that are in the node's own zone. */
  readonly zoneOthers: readonly string[];
}

/** Groups the partitions of a node by the replicas with which it shares them. */
export function buildReplicaGroups(placement: Placement, nodeId: string): readonly ReplicaGroup[] {
  const { members, preference } = placement;
  const zone = members.find(({ id }) => id === nodeId)?.zone;
  const groups = new Map<string, ReplicaGroup>();
  // `list` holds one partition's replicas, as indexes into `members`. `mapShared` is a `map` that
  // runs the callback only once for partitions that have the same list.
  const groupByPartition = mapShared(preference, (list) => {
    const replicas = list.map((index) => members[index] as (typeof members)[number]);
    if (!replicas.some(({ id }) => id === nodeId)) return undefined;
    const others = replicas.filter(({ id }) => id !== nodeId);
    const ids = others.map(({ id }) => id).sort();
    const groupKey = ids.join(' ');
    let group = groups.get(groupKey);
    if (group === undefined) {
      const zoneOthers = others.filter((other) => other.zone === zone).map(({ id }) => id);
      group = { partitions: emptyPartitionSet(), others: ids, zoneOthers };
      groups.set(groupKey, group);
    }
    return group;
  });
  for (const [partition, group] of groupByPartition.entries()) {
    if (group !== undefined) addPartition(group.partitions, partition);
  }
  return [...groups.values()];
}

/**
 * Returns a replica group without partitions for each cell that the node is not in, so that a
 * starting node also asks the members of those cells. If all data folders of a cell were empty or
 * outdated, its members would otherwise confirm each other, and serve without the cell's keys.
 */
export function buildOtherCellGroups({ members }: Placement, nodeId: string): ReplicaGroup[] {
  return listCells(members)
    .map((cell) => cell.members.map(({ id }) => id))
    .filter((ids) => !ids.includes(nodeId))
    .map((others) => ({ partitions: emptyPartitionSet(), others, zoneOthers: [] }));
}

// A replica that loses its disk forgets writes that it has acknowledged. If a coordinator counted
// an acknowledgement from before the loss together with responses from after it, a quorum could
// include a replica that no longer has the write.
//
// So a node has an *incarnation*, an id that it changes when it has lost writes. Let N be the
// number of replicas, and M a majority of them. A replica's response counts toward a quorum only
// together with those of M - 1 others. Two rules keep quorums safe:
//
// - A node detects that it has lost data. Before it serves anything, M - 1 others record its
//   incarnation. When it starts without data, it asks N - M + 1 others whether they have recorded
//   one. The two sets have N members in total, out of only N - 1 others, so they overlap. For
//   example, with N = 5 and M = 3, two of the four others record it, and three are asked.
// - A rebuild restores whatever the node acknowledged. N - M + 1 others first record the new
//   incarnation, and then send the node their data. By the same overlap, for each write whose
//   quorum included the node, one of these sources is in that quorum too. If the source stored the
//   write before it sent its data, the node has the write again. If it stored the write later, its
//   response names the new incarnation, and the coordinator discards the node's old
//   acknowledgement.
//
// The same holds for majorities within a zone.

/**
 * Returns how many other replicas must say whether they have recorded an incarnation of the node,
 * before the node knows whether it has lost data.
 */
export function witnessesNeeded({ others }: Pick<ReplicaGroup, 'others'>): number {
  return overlapCount(others.length);
}

/** Returns how many other replicas must record the node's incarnation before it serves anything. */
export function recordersNeeded({ others }: ReplicaGroup): number {
  return majority(others.length + 1) - 1;
}

/**
 * Whether copying from `sources` restores everything that the node has acknowledged, at any level.
 */
export function canRebuildFrom(
  { others, zoneOthers }: ReplicaGroup,
  sources: ReadonlySet<string>,
): boolean {
  const count = (ids: readonly string[]): number => ids.filter((id) => sources.has(id)).length;
  return (
    count(others) >= overlapCount(others.length) &&
    count(zoneOthers) >= overlapCount(zoneOthers.length)
  );
}

/** Returns N - M + 1, or all N - 1 other replicas if that is fewer, as it is with two replicas. */
function overlapCount(otherCount: number): number {
  const replicas = otherCount + 1;
  return Math.min(replicas - majority(replicas) + 1, otherCount);
}

// Chooses the nodes that a coordinator queries for a range scan. Keys are partitioned by hash, so a
// scan must read every partition, from as many replicas as its consistency level requires. For each
// partition, one node returns full records and the others only headers, for comparison.

import { invariant } from '../invariant.js';
import {
  addPartition,
  emptyPartitionSet,
  toPartitionSet,
  type PartitionSet,
} from '../cluster/partition-set.js';
import { compareKeys } from './key-range.js';
import { PARTITIONS } from '../cluster/placement.js';

/** The part of a scan that one node serves. */
export interface CoverPart {
  /** An index into the member list. */
  readonly member: number;
  readonly partitions: PartitionSet;
  /** The partitions for which the node returns full records rather than headers. */
  readonly fullRecordPartitions: PartitionSet;
}

export interface ScanCover {
  readonly kind: 'cover';
  readonly parts: readonly CoverPart[];
  /** How many partitions are scanned. */
  readonly partitionCount: number;
  /**
   * For each partition, the indexes in `parts` of the nodes that serve it. The first one returns
   * full records.
   */
  readonly assigned: readonly (readonly number[])[];
  /**
   * Whether the coordinator itself returns all full records, and every other node only headers of
   * the same partitions. The other nodes can then return one digest instead of their headers.
   */
  readonly isMirrored: boolean;
}

/** Too few replicas of this partition can be reached for the level. */
export interface UncoveredPartition {
  readonly kind: 'uncovered';
  readonly partition: number;
}

/**
 * Chooses a small set of nodes that together hold each partition as many times as the level
 * requires.
 *
 * This is greedy multi-cover (Dobson 1982): it repeatedly takes the node that holds the most
 * partitions still missing. It needs at most 6.2 times (the 256th harmonic number) the smallest
 * possible number of nodes, and exactly that number if every node holds every partition. The
 * coordinator itself is taken first if it holds anything, because reading from it needs no network.
 *
 * `reachable[p]` lists the members that can serve partition p, and `needed[p]` is how many of them
 * must. `rank` lists all members in the order that breaks ties. `self` is the coordinator's own
 * index in the member list, or -1.
 *
 * With `keyGroups`, a chosen node serves all of its scanned partitions, even those that enough
 * other nodes serve. The node has to read their keys anyway, and would otherwise have to skip whole
 * groups to fill its share of the page.
 */
export function coverPartitions(
  reachable: readonly (readonly number[])[],
  needed: readonly number[],
  rank: readonly number[],
  self: number,
  keyGroups: boolean,
): ScanCover | UncoveredPartition {
  // For each partition, how many more nodes must still be chosen.
  const missing = [...needed];
  const uncovered = missing.findIndex(
    (count, partition) => (reachable[partition] ?? []).length < count,
  );
  if (uncovered !== -1) return { kind: 'uncovered', partition: uncovered };

  const partitionsByMember = new Map<number, number[]>(rank.map((member) => [member, []]));
  for (let partition = 0; partition < PARTITIONS; partition++) {
    for (const member of reachable[partition] ?? [])
      partitionsByMember.get(member)?.push(partition);
  }
  const parts: CoverPart[] = [];
  const assigned: number[][] = Array.from({ length: PARTITIONS }, () => []);
  const addMember = (member: number): void => {
    const partitions = emptyPartitionSet();
    for (const partition of partitionsByMember.get(member) ?? []) {
      if ((keyGroups ? needed : missing)[partition] === 0) continue;
      missing[partition] = Math.max((missing[partition] as number) - 1, 0);
      assigned[partition]?.push(parts.length);
      addPartition(partitions, partition);
    }
    parts.push({ member, partitions, fullRecordPartitions: emptyPartitionSet() });
    partitionsByMember.delete(member);
  };
  const countMissingHeldBy = (member: number): number =>
    (partitionsByMember.get(member) ?? []).filter((partition) => missing[partition] !== 0).length;

  if (self !== -1 && countMissingHeldBy(self) > 0) addMember(self);
  for (;;) {
    let best = -1;
    let bestGain = 0;
    for (const member of rank) {
      const memberGain = countMissingHeldBy(member);
      if (memberGain > bestGain) {
        best = member;
        bestGain = memberGain;
      }
    }
    if (best === -1) break;
    addMember(best);
  }
  // The merge skips keys in partitions that no node serves. They would silently be missing from the
  // scan.
  invariant(
    missing.every((count) => count === 0),
    'no node was chosen to scan some of the keys',
  );
  assignFullRecords(parts, assigned, self);
  return {
    kind: 'cover',
    parts,
    partitionCount: needed.filter((count) => count > 0).length,
    assigned,
    isMirrored: parts[0]?.member === self && areMirrors(parts),
  };
}

/** Returns the cover in which these members serve one partition. The first returns full records. */
export function coverOnePartition(
  partition: number,
  members: readonly number[],
  self: number,
): ScanCover {
  const partitions = toPartitionSet([partition]);
  const parts = members.map((member, index) => ({
    member,
    partitions,
    fullRecordPartitions: index === 0 ? partitions : emptyPartitionSet(),
  }));
  const assigned: number[][] = [];
  assigned[partition] = [...parts.keys()];
  return { kind: 'cover', parts, partitionCount: 1, assigned, isMirrored: members[0] === self };
}

/** Whether all other parts have the same partitions as the first, and return no full records. */
function areMirrors([first, ...others]: readonly CoverPart[]): boolean {
  // Partition sets are bitmaps, so `compareKeys` serves as a byte-wise equality test.
  const none = emptyPartitionSet();
  return others.every(
    ({ partitions, fullRecordPartitions }) =>
      compareKeys(partitions, first?.partitions ?? none) === 0 &&
      compareKeys(fullRecordPartitions, none) === 0,
  );
}

/**
 * Chooses which node returns each partition's full records: the coordinator if it can, and
 * otherwise the least loaded. Moves that node to the front of `assigned[partition]`.
 */
function assignFullRecords(parts: readonly CoverPart[], assigned: number[][], self: number): void {
  const fullRecordCounts = parts.map(() => 0);
  for (const [partition, partIndexes] of assigned.entries()) {
    partIndexes.sort(
      (a, b) =>
        Number(parts[b]?.member === self) - Number(parts[a]?.member === self) ||
        (fullRecordCounts[a] as number) - (fullRecordCounts[b] as number) ||
        a - b,
    );
    const provider = partIndexes[0];
    if (provider === undefined) continue;
    fullRecordCounts[provider] = (fullRecordCounts[provider] as number) + 1;
    addPartition((parts[provider] as CoverPart).fullRecordPartitions, partition);
  }
}

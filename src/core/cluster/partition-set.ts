// Set operations on partitions, the 256 hash ranges into which the key space is divided.

import { PARTITIONS, type Placement } from './placement.js';

/** A set of partitions in its wire format: a bitmap of 32 bytes, each with its lowest bit first. */
export type PartitionSet = Uint8Array;

export const PARTITION_SET_BYTES = PARTITIONS / 8;

/** The number of set bits in each byte value. */
const BIT_COUNTS = Uint8Array.from(
  { length: 256 },
  (_, byte) => byte.toString(2).replaceAll('0', '').length,
);

export function emptyPartitionSet(): PartitionSet {
  return new Uint8Array(PARTITION_SET_BYTES);
}

export function allPartitions(): PartitionSet {
  return emptyPartitionSet().fill(0xff);
}

export function addPartition(set: PartitionSet, partition: number): void {
  set[partition >>> 3] = (set[partition >>> 3] as number) | (1 << (partition & 7));
}

export function hasPartition(set: PartitionSet, partition: number): boolean {
  return ((set[partition >>> 3] as number) & (1 << (partition & 7))) !== 0;
}

export function countPartitions(set: PartitionSet): number {
  let count = 0;
  for (let i = 0; i < set.length; i++) count += BIT_COUNTS[set[i] as number] as number;
  return count;
}

export function intersection(a: PartitionSet, b: PartitionSet): PartitionSet {
  return a.map((bits, i) => bits & (b[i] as number));
}

export function union(a: PartitionSet, b: PartitionSet): PartitionSet {
  return a.map((bits, i) => bits | (b[i] as number));
}

export function difference(set: PartitionSet, others: PartitionSet): PartitionSet {
  return set.map((bits, i) => bits & ~(others[i] as number));
}

export function intersects(a: PartitionSet, b: PartitionSet): boolean {
  for (let i = 0; i < a.length; i++) if ((a[i] as number) & (b[i] as number)) return true;
  return false;
}

export function isSubset(subset: PartitionSet, superset: PartitionSet): boolean {
  for (let i = 0; i < subset.length; i++)
    if ((subset[i] as number) & ~(superset[i] as number)) return false;
  return true;
}

export function toPartitionSet(partitions: readonly number[]): PartitionSet {
  const set = emptyPartitionSet();
  for (const partition of partitions) addPartition(set, partition);
  return set;
}

export function listPartitions(set: PartitionSet): number[] {
  return Array.from({ length: PARTITIONS }, (_, partition) => partition).filter((partition) =>
    hasPartition(set, partition),
  );
}

/** Returns the partitions that all of the given members replicate. */
export function sharedPartitions(
  placement: Placement,
  ...nodeIds: readonly string[]
): PartitionSet {
  const indexes = nodeIds.map((nodeId) => placement.members.findIndex(({ id }) => id === nodeId));
  const shared = emptyPartitionSet();
  for (let partition = 0; partition < PARTITIONS; partition++) {
    const replicas = placement.preference[partition] as readonly number[];
    if (indexes.every((index) => replicas.includes(index))) addPartition(shared, partition);
  }
  return shared;
}

// Estimates how much disk space each node needs for a planned membership change. The preview of the
// change uses this to warn about disks that would fill up.

import type { Placement } from '../../../src/core/cluster/placement.js';
import { EVERY_PARTITION } from '../../../src/core/members/member-list.js';
import { planMemory } from '../../../src/core/memory-plan.js';
import { computeReserve } from '../../../src/io/level/disk-space.js';
import { sum } from '../../../src/observe/histogram.js';
import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { countPartitionKeys, type ObservedMember } from '../cluster-status.js';

/** The disk use of one node before and after a membership change. */
export interface DiskForecast {
  readonly node: string;
  readonly partitionsBefore: number;
  readonly partitionsAfter: number;
  /** The estimated size of the store after the change. */
  readonly expectedBytes: number;
  /**
   * The bytes that the node must copy from others. The node frees the space of its old partitions
   * only after this copy.
   */
  readonly incomingBytes: number;
  /** The current size of the store. Undefined if the node does not report it. */
  readonly storeBytes: number | undefined;
  /**
   * The free space that incoming data can use, after subtracting what the node must keep free for
   * compactions. Undefined if the node does not report it.
   */
  readonly roomBytes: number | undefined;
}

/**
 * Estimates each node's disk use from the partitions that it gains and loses. Sizes are taken to be
 * proportional to a partition's weight, which is 1 plus its reported number of keys. Without key
 * groups, nodes report no such numbers, so all partitions weigh the same.
 */
export function forecastDisks(
  nodes: readonly ObservedMember[],
  before: Placement,
  after: Placement,
): DiskForecast[] {
  const keys = countPartitionKeys(nodes);
  const weigh = (partitions: readonly number[]): number =>
    sum(partitions.map((partition) => 1 + (keys[partition] ?? 0)));
  // Only nodes that hold all their data count toward the average partition size. A node that is
  // being rebuilt would make partitions look smaller than they are.
  const completeNodes = nodes.filter(
    ({ report }) => report && ['serving', 'quarantined', 'read-only'].includes(report.state),
  );
  const meanBytesPerWeight =
    sum(completeNodes.map(({ report }) => report?.storeBytes ?? 0)) /
    Math.max(sum(completeNodes.map(({ id }) => weigh(listPartitions(id, before)))), 1);
  return nodes.map((node) => {
    const { id, report } = node;
    const [current, planned] = [listPartitions(id, before), listPartitions(id, after)];
    const retainedWeight = weigh(planned.filter((partition) => current.includes(partition)));
    // The node's own average partition size is more accurate than the cluster's, if the node has
    // all its data. If no node has all its data, there is no cluster average to use.
    const prefersOwnAverage = completeNodes.includes(node) || completeNodes.length === 0;
    const retainedBytesPerWeight =
      report && retainedWeight > 0 && prefersOwnAverage
        ? report.storeBytes / weigh(current)
        : meanBytesPerWeight;
    const incomingBytes = Math.round((weigh(planned) - retainedWeight) * meanBytesPerWeight);
    return {
      node: id,
      partitionsBefore: current.length,
      partitionsAfter: planned.length,
      expectedBytes: Math.round(retainedWeight * retainedBytesPerWeight) + incomingBytes,
      incomingBytes,
      storeBytes: report?.storeBytes,
      roomBytes: report && computeUsableBytes(incomingBytes, report),
    };
  });
}

/**
 * Returns the partitions that a node stores. `preference` has each one's replicas, as member
 * indexes.
 */
function listPartitions(id: string, { members, preference }: Placement): number[] {
  const index = members.findIndex((member) => member.id === id);
  return EVERY_PARTITION.filter((partition) => preference[partition]?.includes(index));
}

/**
 * Returns the free bytes that incoming data can use. The reserve for compactions grows with the
 * store, so it is computed for the future size.
 */
function computeUsableBytes(
  incomingBytes: number,
  { load, storeBytes }: NodeStatusReport,
): number | undefined {
  if (!load.resources.diskSizeBytes) return undefined;
  const { diskFreeBytes, diskReservedBytes, memorySettingBytes } = load.resources;
  // This node keeps no reserve.
  if (diskReservedBytes === 0) return diskFreeBytes;
  const { writeBufferBytes } = planMemory(memorySettingBytes);
  // The reserve has two parts: space for a compaction, and a margin on top of that.
  const { compaction, headroom } = computeReserve(storeBytes + incomingBytes, writeBufferBytes);
  return Math.max(diskFreeBytes - compaction - headroom, 0);
}

// The rules of `kvctl doctor` for uneven partitions. All keys of a key group share one partition,
// so a large group can make that partition much larger than the others. The rules find such
// partitions, and name the groups.

import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import { sum } from '../../../src/observe/histogram.js';
import type { Settings } from '../../options/settings.js';
import { bytesToDisplay } from '../../output/byte-text.js';
import { requireKvError } from '../../output/failure.js';
import { formatCount, joinNames } from '../../output/format.js';
import {
  countPartitionKeys,
  listReplicaIdSets,
  type ClusterStatus,
  type ObservedMember,
} from '../cluster-status.js';
import { withNode } from '../node-reports.js';
import { formatShare } from '../tolerance/tolerance-view.js';
import type { Finding } from '../verdict.js';

/** A partition is reported if it has both this many keys, and this share of all keys. */
const MIN_KEYS = 50_000;
const MIN_SHARE = 0.1;

interface LargePartition {
  readonly partition: number;
  readonly keys: number;
  readonly share: number;
  readonly replicas: readonly ObservedMember[];
}

export function checkPartitionSizes(status: ClusterStatus): Finding[] {
  if (!isSharded(status)) return [];
  return listLargePartitions(status).map((large) => ({
    trouble: 'partition-uneven',
    node: '',
    sentence: describePartition(large, status),
    advice: `More nodes cannot share a key group. Split it, or remove the braces from its keys. If ${joinNames(large.replicas.map(({ id }) => id))} can carry it, use \`kvctl doctor --accept-layout\`.`,
  }));
}

/**
 * Describes large partitions as notes instead of findings. That applies while every node stores
 * every key, because a large partition then burdens all nodes equally.
 */
export function listPartitionNotes(status: ClusterStatus): string[] {
  if (isSharded(status)) return [];
  return listLargePartitions(status).map(
    (large) => `${describePartition(large, status)} More nodes could not share that group.`,
  );
}

/**
 * Asks a replica of each large partition for the partition's largest key group. The result is the
 * value of {@link ClusterStatus.groupNotes}.
 */
export async function fetchGroupNotes(
  settings: Settings,
  status: ClusterStatus,
): Promise<Map<number, string>> {
  const fetchNote = async ({ partition, replicas }: LargePartition): Promise<string> => {
    let reason = 'no replica is serving';
    for (const { endpoint } of replicas.filter(({ report }) => report?.state === 'serving')) {
      try {
        const { group, groupKeys, keys } = await withNode(endpoint, settings, (node) =>
          node.samplePartition(partition),
        );
        if (groupKeys === 0) return 'A sample of it has no key group.';
        return `Its largest key group is {${bytesToDisplay(group)}}, with ${formatShare(groupKeys / keys)} of a sample.`;
      } catch (error) {
        const { code, message } = requireKvError(error);
        if (code === 'FORBIDDEN') return 'Naming its key group requires the admin role.';
        reason = message;
      }
    }
    return `Its key group is unknown: ${reason}.`;
  };
  const notes = listLargePartitions(status).map(
    async (large) => [large.partition, await fetchNote(large)] as const,
  );
  return new Map(await Promise.all(notes));
}

function listLargePartitions(status: ClusterStatus): LargePartition[] {
  const counts = countPartitionKeys(status.nodes);
  const total = sum(counts);
  if (total < MIN_KEYS) return [];
  const partitions = listReplicaIdSets(status).map((ids, partition) => {
    const keys = counts[partition] ?? 0;
    const replicas = status.nodes.filter(({ id }) => ids.includes(id));
    return { partition, keys, share: keys / total, replicas };
  });
  // Report nothing unless each partition has a replica that sent its key count. Otherwise the total
  // is too low, which overstates the shares.
  const isCounted = partitions.every(({ replicas }) =>
    replicas.some(({ report }) => report?.partitionKeys),
  );
  return partitions.filter(
    ({ keys, share }) => isCounted && keys >= MIN_KEYS && share >= MIN_SHARE,
  );
}

function describePartition(
  { partition, keys, share }: LargePartition,
  { groupNotes }: ClusterStatus,
): string {
  const group = groupNotes?.get(partition) ?? '`kvctl doctor` names its largest key group.';
  return `Partition ${partition} of ${PARTITIONS} has ${formatCount(keys)} keys, ${formatShare(share)} of all. ${group}`;
}

/** Whether the cluster has more members than replicas, so that no member must store every key. */
function isSharded({ cluster }: ClusterStatus): boolean {
  return cluster.members.length > cluster.replicationFactor;
}

// Reduces the status of the cluster, or of one node, to the color and label of a status badge in
// the web console.

import type { ClusterOverview, NodeRow, Partition } from '../../api.js';
import type { Tone } from '../components.js';
import type { ShownCluster } from '../router.js';

interface Health {
  readonly tone: Tone;
  readonly label: string;
}

/** The labels of a serving node that has a failure, by the code of the finding. */
const TROUBLE_LABELS: Readonly<Record<string, string>> = {
  'clock-off': 'clock off',
  'network-slow': 'delayed',
};

export function countPartitionsInState(
  { partitions }: ClusterOverview,
  state: Partition['state'],
): number {
  return partitions.filter((partition) => partition.state === state).length;
}

export function clusterHealth(cluster: ShownCluster): Health {
  const { nodes, findings } = cluster;
  if (cluster.isOutdated) return { tone: 'idle', label: 'Out of date' };
  if (!nodes.some(({ isResponding }) => isResponding)) return { tone: 'bad', label: 'Unreachable' };
  // Findings are the problems that `kvctl doctor` reports. Those without `fails` are warnings.
  if (findings.some(({ fails }) => fails)) return { tone: 'bad', label: 'Degraded' };
  if (countPartitionsInState(cluster, 'differs') > 0) return { tone: 'warn', label: 'Healing' };
  return findings.length > 0
    ? { tone: 'warn', label: 'Warnings' }
    : { tone: 'good', label: 'Healthy' };
}

export function nodeHealth(node: NodeRow, allNodes: readonly NodeRow[]): Health {
  if (node.state === 'starting') return { tone: 'warn', label: node.state };
  if (!node.isResponding) return { tone: 'bad', label: node.state };
  if (node.state !== 'serving') return { tone: 'warn', label: node.state };
  const troubleLabel = TROUBLE_LABELS[node.trouble ?? ''];
  if (troubleLabel) return { tone: 'warn', label: troubleLabel };
  const others = allNodes.filter(
    (other) => other !== node && ['serving', 'quarantined'].includes(other.state),
  );
  // `links` has an entry for each member that the node can reach.
  const isIsolated = others.length > 0 && others.every(({ id }) => node.links[id] === undefined);
  if (isIsolated) return { tone: 'warn', label: 'cut off' };
  return node.trouble ? { tone: 'warn', label: 'degraded' } : { tone: 'good', label: 'serving' };
}

// Reduces the status of the cluster, or of one node, to the color and label of a status badge in
// the web console.

import type { ClusterOverview, NodeRow, Partition } from '../../api.js';
import type { Tone } from '../components.js';

interface Health {
  readonly tone: Tone;
  readonly label: string;
}

export function countPartitionsInState(
  { partitions }: ClusterOverview,
  state: Partition['state'],
): number {
  return partitions.filter((partition) => partition.state === state).length;
}

export function clusterHealth(cluster: ClusterOverview): Health {
  const { nodes, findings } = cluster;
  if (!nodes.some(({ isResponding }) => isResponding)) return { tone: 'bad', label: 'Unreachable' };
  // Findings are the problems that `kvctl doctor` reports. Those without `fails` are warnings.
  if (findings.some(({ fails }) => fails)) return { tone: 'bad', label: 'Degraded' };
  if (countPartitionsInState(cluster, 'differs') > 0) return { tone: 'warn', label: 'Healing' };
  return findings.length > 0
    ? { tone: 'warn', label: 'Warnings' }
    : { tone: 'good', label: 'Healthy' };
}

export function nodeHealth(node: NodeRow, allNodes: readonly NodeRow[]): Health {
  if (!node.isResponding) return { tone: 'bad', label: node.state };
  if (node.state !== 'serving') return { tone: 'warn', label: node.state };
  const others = allNodes.filter((other) => other !== node && other.state === 'serving');
  // `links` has an entry for each member that the node can reach.
  const isIsolated = others.length > 0 && others.every(({ id }) => node.links[id] === undefined);
  return isIsolated ? { tone: 'warn', label: 'cut off' } : { tone: 'good', label: 'serving' };
}

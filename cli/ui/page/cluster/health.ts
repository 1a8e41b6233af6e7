// Reduces the status of the cluster, or of one node, to the color and label of a status badge in
// the web console.

import type { ClusterOverview, NodeRow, Partition } from '../../api.js';
import type { Tone } from '../parts.js';

interface Health {
  readonly tone: Tone;
  readonly word: string;
}

export function countOf({ partitions }: ClusterOverview, state: Partition['state']): number {
  return partitions.filter((partition) => partition.state === state).length;
}

export function healthOf(cluster: ClusterOverview): Health {
  const { nodes, findings } = cluster;
  if (!nodes.some(({ answers }) => answers)) return { tone: 'bad', word: 'Unreachable' };
  if (findings.some(({ fails }) => fails)) return { tone: 'bad', word: 'Degraded' };
  if (countOf(cluster, 'differs') > 0) return { tone: 'warn', word: 'Healing' };
  return findings.length > 0
    ? { tone: 'warn', word: 'Warnings' }
    : { tone: 'good', word: 'Healthy' };
}

export function nodeHealth(node: NodeRow, all: readonly NodeRow[]): Health {
  if (!node.answers) return { tone: 'bad', word: node.state };
  if (node.state !== 'serving') return { tone: 'warn', word: node.state };
  const others = all.filter((other) => other !== node && other.state === 'serving');
  const isAlone = others.length > 0 && others.every(({ id }) => node.links[id] === undefined);
  return isAlone ? { tone: 'warn', word: 'cut off' } : { tone: 'good', word: 'serving' };
}

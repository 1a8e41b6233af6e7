import type { Consistency } from '../../../src/core/quorums/consistency.js';
import type { Evidence, ReplicaPlace } from './evidence.js';

/**
 * How many replicas a level requires, out of one zone or out of all. The checker computes this
 * itself, so that it does not depend on the node's code.
 */
export interface Share {
  /** Empty if replicas in any zone count. */
  readonly zone: string;
  readonly count: number;
  /** How many replicas there are to choose from. */
  readonly of: number;
}

function shareOf(level: Consistency, zone: string, replicas: readonly ReplicaPlace[]): Share {
  const all = replicas.length;
  const local = replicas.filter((place) => place.zone === zone).length;
  switch (level) {
    case 'ONE':
      return { zone: '', count: 1, of: all };
    case 'TWO':
      return { zone: '', count: 2, of: all };
    case 'THREE':
      return { zone: '', count: 3, of: all };
    case 'QUORUM':
    case 'LINEARIZABLE':
      return { zone: '', count: (all >> 1) + 1, of: all };
    case 'ALL':
      return { zone: '', count: all, of: all };
    case 'LOCAL_ONE':
      return { zone, count: 1, of: local };
    case 'LOCAL_QUORUM':
      return { zone, count: (local >> 1) + 1, of: local };
  }
}

/** Whether two shares always have a replica in common. The key has `all` replicas. */
export function overlap(a: Share, b: Share, all: number): boolean {
  if (a.zone !== '' && b.zone !== '' && a.zone !== b.zone) return false;
  const choice = a.zone === b.zone ? a.of : all;
  return a.count + b.count > choice;
}

/**
 * Whether a rebuild or repair restores what this share had: a majority of all replicas, or of a
 * zone that has another copy.
 */
export function survivesLoss({ zone, count, of }: Share, all: number): boolean {
  return count > all >> 1 || (zone !== '' && count > Math.max(of >> 1, 1));
}

/** How many replicas the shares of {@link shareIn} are taken from. */
export function replicasIn(evidence: Evidence, key: string): number {
  return evidence.changed ? 3 : evidence.replicasOf(key).length;
}

/**
 * When members change, counting replicas proves no overlap. So each level gets an artificial
 * share, which overlaps another only if users are promised fresh reads for that pair of levels.
 * After a node is declared dead, only the promise of QUORUM remains.
 */
export function shareIn(evidence: Evidence, key: string, level: Consistency, zone: string): Share {
  if (evidence.changed === undefined) return shareOf(level, zone, evidence.replicasOf(key));
  const { declaredDead } = evidence.changed;
  if (level === 'LOCAL_QUORUM' && !declaredDead) return { zone, count: 1, of: 1 };
  if (level === 'ALL') return { zone: '', count: declaredDead ? 2 : 3, of: 3 };
  return { zone: '', count: level === 'QUORUM' || level === 'LINEARIZABLE' ? 2 : 1, of: 3 };
}

// Defines `Finding`, a problem that `kvctl doctor` reports, and computes the verdict: the
// one-sentence summary of the cluster's health at the top of `doctor`, `top` and the web console.

import { FULL_DISK_REASON } from '../../src/io/observations.js';
import { idsOf } from '../../src/core/members/member-list.js';
import { majority } from '../../src/core/quorums/consistency.js';
import {
  listReplicaIdSets,
  listResponding,
  type ClusterStatus,
  type RespondingMember,
  type ObservedMember,
} from './cluster-status.js';
import { isInContactWith, reaches } from './peers.js';

/**
 * A disk commit counts as hung after this time, by which writes with the default timeout have
 * failed.
 */
const HUNG_COMMIT_MS = 5_000;

/** A problem, with advice. The field names are part of the JSON output. */
export interface Finding {
  /** A stable code for the kind of problem, such as `disk-full`, for scripts. */
  readonly trouble: string;
  /** Empty if the finding is about the layout of the whole cluster. */
  readonly node: string;
  /** Whether something is failing now. Otherwise the finding is a warning. */
  readonly fails?: boolean;
  /** Describes the problem to the operator. */
  readonly sentence: string;
  readonly advice: string;
  /** The node whose failure explains this finding. */
  readonly because?: string | undefined;
}

/**
 * Whether the commit in progress has been running for too long. The longest recent event loop pause
 * (`loop.worstMs`) is not blamed on the disk. A node with a hung disk still reports `serving`.
 */
export function isDiskHung({ load }: RespondingMember['report']): boolean {
  return load.disk.committingMs > HUNG_COMMIT_MS + load.loop.worstMs;
}

/**
 * Returns the ids of the members that are connected to member `id`, and were recently pinged by it.
 */
export function listNodesInContactWith(status: ClusterStatus, id: string): string[] {
  return idsOf(listResponding(status).filter((node) => isInContactWith(node, id)));
}

/**
 * Describes whether QUORUM requests work for the worst-off partition, and whether they would after
 * one more failure.
 */
export function computeVerdict(status: ClusterStatus): string {
  // A quarantined node still serves as a replica. A node that did not respond to kvctl counts if
  // other members are in contact with it.
  const serves = ({ id, report }: ObservedMember): boolean =>
    report
      ? ['serving', 'quarantined'].includes(report.state) && !isDiskHung(report)
      : listNodesInContactWith(status, id).length > 0;
  const serving = new Set(idsOf(status.nodes.filter(serves)));
  const replicaIdSets = listReplicaIdSets(status);
  // Returns how many of one partition's serving replicas the best-connected coordinator reaches.
  const countReachableReplicas = (ids: string[]): number => {
    const usable = ids.filter((id) => serving.has(id));
    let max = 0;
    for (const node of status.nodes) {
      if (node.report === undefined || max === usable.length) continue;
      max = Math.max(max, usable.filter((id) => id === node.id || reaches(node, id)).length);
    }
    return max;
  };
  const minReachable = Math.min(...replicaIdSets.map(countReachableReplicas));
  const replicas = replicaIdSets[0]?.length ?? 0;
  const countText = `${minReachable} of ${replicas} replicas ${minReachable === 1 ? 'is serving' : 'are serving'}`;
  const hasFullDisk = listResponding(status).some(
    ({ report }) => report.reason === FULL_DISK_REASON,
  );
  if (minReachable < majority(replicas) && hasFullDisk)
    return `Puts at QUORUM fail: ${minReachable} of ${replicas} replicas accept new data. Replicas with a full disk still serve reads and deletes.`;
  if (minReachable < majority(replicas)) return `Requests at QUORUM fail: ${countText}.`;
  if (listResponding(status).some(({ report }) => report.repair.corruptKeys > 0))
    return `Requests at QUORUM work, but may fail for keys with damaged records: ${countText}.`;
  const tolerance =
    minReachable > majority(replicas)
      ? 'and can tolerate a node failure'
      : 'but cannot tolerate one more node failure';
  return `Requests at QUORUM work, ${tolerance}: ${countText}.`;
}

// Defines `Finding`, a problem that `kvctl doctor` reports, and computes the verdict: the
// short summary of the cluster's health at the top of `doctor`, `top` and the web console.

import { FULL_DISK_REASON } from '../../src/io/observations.js';
import { QUORUM } from '../../src/core/cluster/fault-tolerance.js';
import { idsOf } from '../../src/core/members/member-list.js';
import { joinNames } from '../output/format.js';
import {
  buildPlacement,
  listReplicaIdSets,
  listResponding,
  type ClusterStatus,
} from './cluster-status.js';
import { isInContactWith } from './peers.js';
import {
  listRoutes,
  rankRoutes,
  reportLiveTolerance,
  type LiveTolerance,
} from './tolerance/availability.js';
import { formatShare } from './tolerance/tolerance-view.js';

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
 * Returns the ids of the members that are connected to member `id`, and were recently pinged by it.
 */
export function listNodesInContactWith(status: ClusterStatus, id: string): string[] {
  return idsOf(listResponding(status).filter((node) => isInContactWith(node, id)));
}

/**
 * Puts the QUORUM row of the fault-tolerance report into words: whether requests work, whether they
 * would after one more failure, and through which nodes they do not.
 */
export function computeVerdict(
  status: ClusterStatus,
  tolerance = reportLiveTolerance(status),
): string {
  const reports = listResponding(status).map(({ report }) => report);
  if (reports.length === 0) return 'No node responds, so the state of the cluster is unknown.';
  const { now, afterNodeLoss, exceptThrough } = tolerance.find(
    ({ level }) => level === 'QUORUM',
  ) as LiveTolerance;
  const placement = buildPlacement(status);
  const [best] = rankRoutes(placement, listRoutes(status, 'writes'), QUORUM);
  const readable = rankRoutes(placement, listRoutes(status, 'reads'), QUORUM)
    .filter(({ share }) => share === 1)
    .map(({ coordinator }) => coordinator.id);
  // The count is that of the worst-off partition.
  const replicaIdSets = listReplicaIdSets(status);
  const usable = Math.min(
    ...replicaIdSets.map((ids) => ids.filter((id) => best && !best.unusable.includes(id)).length),
  );
  const count = `${usable} of ${replicaIdSets[0]?.length ?? 0} replicas`;
  const serving = `${count} ${usable === 1 ? 'is' : 'are'} serving`;
  if (now < 1) {
    const fail = now > 0 ? `fail for ${formatShare(1 - now)} of the keys` : 'fail';
    if (reports.some(({ reason }) => reason === FULL_DISK_REASON))
      return `Puts at QUORUM ${fail}: ${count} accept new data. Replicas with a full disk still serve reads and deletes.`;
    // Some succeed: a refused timestamp is accepted once it has aged, if the timeout allows that.
    return readable.length > 0
      ? `Writes at QUORUM stall or ${fail}: the clocks of the replicas are too far apart.`
      : `Requests at QUORUM ${fail}: ${serving}.`;
  }
  const caveat = reports.some(({ repair }) => repair.corruptKeys > 0)
    ? 'but may fail for keys with damaged records'
    : afterNodeLoss === 1
      ? 'and can tolerate a node failure'
      : 'but cannot tolerate one more node failure';
  const unreadable = exceptThrough.filter((id) => !readable.includes(id));
  const unwritable = exceptThrough.filter((id) => readable.includes(id));
  return [
    `Requests at QUORUM work, ${caveat}: ${serving}.`,
    unreadable.length > 0 && `Requests through ${joinNames(unreadable)} fail.`,
    unwritable.length > 0 && `Writes through ${joinNames(unwritable)} fail.`,
  ]
    .filter(Boolean)
    .join(' ');
}

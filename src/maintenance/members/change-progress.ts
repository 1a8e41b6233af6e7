// Computes the progress of a membership change from the nodes' status reports. The result is shown
// to operators, and decides when the change may advance to its next phase.
//
// A `Layout` is a member list with its partition placement. Progress is reported in two phases:
//
// 1. Planned (`list.next` is set): the new replicas copy their data.
// 2. Switched (`list.before` is set): requests go to the new replicas.

import type { Layout } from '../../core/members/layout.js';
import { describeChange } from '../../core/members/member-change.js';
import { EVERY_PARTITION, idsOf } from '../../core/members/member-list.js';
import { isUnfilled } from '../../core/members/partition-states.js';
import { majority } from '../../core/quorums/consistency.js';
import type { ChangeProgress } from '../../io/messages/member-rpcs.js';
import type { Reports } from './list-exchange.js';

const NO_RESPONSE_REASON = 'it does not answer';
const NEEDED_FOR_MAJORITY_REASON =
  'too few replicas are left without it. Start it, or see `kvctl cluster rescue --help`';

/** Returns the nodes that the change is still waiting for, each with the reason. */
export function findPendingNodes(layout: Layout, reports: Reports): ChangeProgress['waits'] {
  if (!layout.isChanging) return [];
  // A node with nothing left to do reports an empty reason.
  const isReady = (id: string): boolean => reports.get(id)?.waitReason === '';
  const hasSwitched = layout.list.before !== undefined;
  // A node that is not serving reports no partition states.
  const isServing = (id: string): boolean => Boolean(reports.get(id)?.partitionStates.length);
  // Wait for every node that the operator has not declared dead (`mustWaitFor`). After the switch,
  // also wait for a node that was declared dead but is serving again. That spares the node a
  // rebuild.
  const awaited = new Set(
    idsOf(layout.nodes).filter((id) => layout.mustWaitFor(id) || (hasSwitched && isServing(id))),
  );
  // A majority of each moving partition's replicas must have all the data. If that is impossible
  // without the nodes that were declared dead, wait for those nodes too.
  for (const partition of EVERY_PARTITION.filter((candidate) => layout.isMoving(candidate))) {
    const replicas = idsOf(layout.replicasOf(partition));
    const usableReplicas = replicas.filter((id) => layout.mustWaitFor(id) || isReady(id));
    if (usableReplicas.length >= majority(replicas.length)) continue;
    for (const id of replicas) if (layout.has(id)) awaited.add(id);
  }
  return [...awaited]
    .filter((id) => !isReady(id))
    .map((node) => ({
      node,
      reason:
        reports.get(node)?.waitReason ??
        (layout.mustWaitFor(node) ? NO_RESPONSE_REASON : NEEDED_FOR_MAJORITY_REASON),
      // The node has not responded, and has not been declared dead.
      silent: !reports.has(node) && layout.mustWaitFor(node),
    }));
}

/**
 * Summarizes the change for operators. `copied` and the estimated `total` are numbers of records.
 */
export function buildChangeProgress(layout: Layout, reports: Reports): ChangeProgress {
  const { list } = layout;
  const allReports = [...reports.values()];
  const partitionStates = allReports.flatMap((report) => report.partitionStates);
  const copied = allReports.reduce((sum, report) => sum + report.copied, 0);
  // Estimate the total from the average size of the partitions that nodes serve (state 'held'),
  // since keys are spread evenly by hash.
  const servedPartitions = partitionStates.filter((state) => state === 'held').length;
  // A report's `held` is the number of records in the partitions that its node serves.
  const recordsPerPartition =
    allReports.reduce((sum, report) => sum + report.held, 0) / Math.max(servedPartitions, 1);
  // The partitions that nodes gain and must copy: their state is 'ahead' before the switch, and one
  // of those for which `isUnfilled` is true after it.
  const gainedPartitions = partitionStates.filter(
    (state) => state === 'ahead' || isUnfilled(state),
  ).length;
  return {
    listVersion: list.version,
    members: list.members,
    replication: list.replication,
    step: list.next ? 'copying' : list.before ? 'switched' : 'none',
    change: describeChange(list),
    copied,
    total: Math.max(copied, Math.round(recordsPerPartition * gainedPartitions)),
    waits: findPendingNodes(layout, reports),
  };
}

// Computes the progress of a membership change from the nodes' status reports. The result is shown
// to operators, and decides when the change may advance to its next member list.
//
// In a report, `obstacle` is the reason why the node is not ready ('' if it is), and `places` is
// the state of each partition on that node (empty if it is not serving).
//
// A `Layout` is a member list with its partition placement. The list has `next` while joining
// replicas copy data, and `before` once requests have switched to them. `layout.mustWaitFor(id)` is
// true unless an operator has declared that node dead.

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
  const isReady = (id: string): boolean => reports.get(id)?.obstacle === '';
  // After the switch to the new replicas, a node that was declared dead is waited for again once it
  // is back. That spares it a rebuild.
  const isBack = (id: string): boolean =>
    layout.list.before !== undefined && Boolean(reports.get(id)?.places.length);
  const awaited = new Set(idsOf(layout.nodes).filter((id) => layout.mustWaitFor(id) || isBack(id)));
  // A majority of each moving partition's replicas must have all the data, whichever nodes were
  // declared dead. If the ready and the awaited replicas are too few for that, wait for the dead
  // ones too.
  for (const partition of EVERY_PARTITION.filter((candidate) => layout.isMoving(candidate))) {
    const replicas = idsOf(layout.replicasOf(partition));
    if (
      replicas.filter((id) => layout.mustWaitFor(id) || isReady(id)).length >=
      majority(replicas.length)
    )
      continue;
    for (const id of replicas) if (layout.has(id)) awaited.add(id);
  }
  return [...awaited]
    .filter((id) => !isReady(id))
    .map((node) => ({
      node,
      reason:
        reports.get(node)?.obstacle ??
        (layout.mustWaitFor(node) ? NO_RESPONSE_REASON : NEEDED_FOR_MAJORITY_REASON),
      silent: !reports.has(node) && layout.mustWaitFor(node),
    }));
}

/**
 * Summarizes the change for operators. `copied` and the estimated `total` are numbers of records.
 */
export function buildChangeProgress(layout: Layout, reports: Reports): ChangeProgress {
  const { list } = layout;
  const allReports = [...reports.values()];
  const partitionStates = allReports.flatMap((report) => report.places);
  const copied = allReports.reduce((sum, report) => sum + report.copied, 0);
  // Keys are spread by hash, so all partitions have about the same size. The average is taken from
  // the partitions in state 'held' (served), whose records `report.held` counts. The divisor is at
  // least 1, in case there are none.
  const servedPartitions = partitionStates.filter((state) => state === 'held').length;
  const recordsPerPartition =
    allReports.reduce((sum, report) => sum + report.held, 0) / Math.max(servedPartitions, 1);
  // The partitions that are still being copied, either before the switch ('ahead') or after it.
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
    withoutSeeds: layout.voters.filter((id) => reports.get(id)?.needsSeeds),
  };
}

// Decides whether a set of nodes can stop without making any key unavailable, for `kvctl cluster
// ok-to-stop` and `prepare-stop`. A "share" is the fraction of keys, from 0 to 1, that stay
// available at a consistency level.

import {
  countsTowardLevel,
  filterByZone,
  QUORUM,
  reportTolerance,
  computeAvailableFraction,
  listZones,
  type LevelInZone,
} from '../../../src/core/cluster/fault-tolerance.js';
import { hasWholeCells, listCells } from '../../../src/core/cluster/cells.js';
import type { Placement } from '../../../src/core/cluster/placement.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { isLocal } from '../../../src/core/quorums/consistency.js';
import { usageError } from '../../output/failure.js';
import {
  buildPlacement,
  listResponding,
  type ClusterStatus,
  type ObservedMember,
} from '../cluster-status.js';
import { joinNames } from '../../output/format.js';
import type { Settings } from '../../options/settings.js';
import { formatShare } from './tolerance-view.js';
import { findUnavailable, type UnavailableNode } from './unavailable-nodes.js';

export interface StopCheck {
  /**
   * Whether it is safe to stop. `never` means not even if all other nodes were healthy, so waiting
   * cannot help.
   */
  readonly answer: 'yes' | 'not-now' | 'never';
  readonly reason: string;
  /** For `not-now`: the other nodes that cannot be counted on. */
  readonly unavailable: readonly UnavailableNode[];
}

/** The consistency level and zone that must stay available, if the user named them. */
export type RequiredLevel = Pick<Settings, 'consistency' | 'zone'>;

/**
 * A caller's extra rule for treating a serving node as unavailable. Returns the reason, worded to
 * follow the node's id ("is about to stop"), or undefined if the node can be counted on.
 */
export type NodeExclusion = (node: ObservedMember) => string | undefined;

/** Decides whether all keys stay available if the nodes in `stoppingIds` stop now. */
export function checkStop(
  status: ClusterStatus,
  stoppingIds: readonly string[],
  required: RequiredLevel,
  exclude?: NodeExclusion,
): StopCheck {
  // A membership change can switch to other replicas at any moment, and then needs both the old and
  // the new ones.
  const change = findMemberChange(status);
  if (change !== undefined) return unsafeBecause(`a membership change is in progress: ${change}`);
  if (!status.nodes.some(({ id }) => stoppingIds.includes(id)))
    return safeBecause('only members hold keys');

  const placement = buildPlacement(status);
  const levels = chooseLevels(placement, stoppingIds, required);
  // First assume that all other nodes are healthy. If keys are lost even then, waiting cannot help.
  for (const levelInZone of levels) {
    if (computeAvailableFraction(placement, stoppingIds, levelInZone) === 1) continue;
    const reason = `${describeLoss(placement, stoppingIds, levelInZone)}, even with all other nodes up`;
    return { answer: 'never', reason, unavailable: [] };
  }
  // Then also discount the other nodes that are down, impaired or cut off now.
  for (const levelInZone of levels) {
    const others = status.nodes.filter(
      (node) => !stoppingIds.includes(node.id) && countsTowardLevel(levelInZone, node),
    );
    const shareWithout = (more: readonly string[]): number =>
      computeAvailableFraction(placement, [...stoppingIds, ...more], levelInZone);
    const unavailable = findUnreliable(status, others, shareWithout, exclude);
    if (shareWithout(idsOf(unavailable)) === 1) continue;
    const downIds = [...stoppingIds, ...idsOf(unavailable)];
    const causes = joinNames(unavailable.map(({ id, reason }) => `${id} ${reason}`));
    const reason = `${describeLoss(placement, downIds, levelInZone)}, because ${causes}`;
    return { answer: 'not-now', reason, unavailable };
  }
  return safeBecause(`all keys stay available at ${joinNames(levels.map(describeLevel))}`);
}

export function safeBecause(reason: string): StopCheck {
  return { answer: 'yes', reason, unavailable: [] };
}

export function unsafeBecause(reason: string): StopCheck {
  return { answer: 'not-now', reason, unavailable: [] };
}

/**
 * Describes the membership change in progress, if any. Nodes with an outdated member list are
 * ignored.
 */
export function findMemberChange(status: ClusterStatus): string | undefined {
  for (const node of listResponding(status)) {
    const versionsAhead = memberListLeadOf(node, status);
    if (versionsAhead >= 0 && node.report.memberChange?.change)
      return node.report.memberChange.change;
    if (versionsAhead > 0) return `${node.id} has a newer member list`;
  }
  return undefined;
}

/**
 * Returns by how many versions the node's member list is ahead of the one in the cluster status.
 * Negative if it is behind.
 */
export function memberListLeadOf({ report }: ObservedMember, { cluster }: ClusterStatus): number {
  return report?.memberChange ? report.memberChange.listVersion - cluster.placementVersion : 0;
}

/**
 * Returns the nodes that cannot be counted on. This is stricter than `cluster status`, because
 * wrongly allowing a stop causes an outage. A node must be able to serve all of its keys, and a
 * link between two nodes counts only with a recent ping.
 *
 * `shareWithout` returns the share of keys that stay available without the given nodes. If the
 * network is split, the side with the smaller share is counted as unavailable.
 */
function findUnreliable(
  status: ClusterStatus,
  nodes: readonly ObservedMember[],
  shareWithout: (ids: readonly string[]) => number,
  exclude?: NodeExclusion,
): UnavailableNode[] {
  const impaired = nodes.flatMap((node) => {
    const { id, report } = node;
    if (report?.state !== 'serving') return [];
    const reason = exclude?.(node);
    if (reason !== undefined) return { id, reason };
    if (report.repair.corruptKeys > 0) return { id, reason: 'has damaged records' };
    return memberListLeadOf(node, status) < 0 ? { id, reason: 'has an outdated member list' } : [];
  });
  // Among the remaining nodes, find those that are down, not serving or cut off.
  const others = nodes.filter(({ id }) => !idsOf(impaired).includes(id));
  const shareAmongOthers = (ids: readonly string[]) => shareWithout([...idsOf(impaired), ...ids]);
  return [...impaired, ...findUnavailable(others, shareAmongOthers)];
}

/**
 * Returns the consistency levels that must stay available. If the user named none, QUORUM must. So
 * must LOCAL_QUORUM in a zone, if the zone normally survives the loss of a node and some, but not
 * all, of its nodes are stopping.
 */
function chooseLevels(
  placement: Placement,
  ids: readonly string[],
  required: RequiredLevel,
): LevelInZone[] {
  const { consistency: level } = required;
  const zones = listZones(placement.members);
  if (required.zone !== undefined && !zones.includes(required.zone))
    throw usageError(
      `--zone: there is no zone "${required.zone}"`,
      `The cluster has ${zones.join(', ')}.`,
    );
  if (level !== undefined) {
    // A level that is not local applies to no particular zone.
    if (!isLocal(level)) return [{ level, zone: '' }];
    return (required.zone === undefined ? zones : [required.zone]).map((zone) => ({ level, zone }));
  }
  const isPartlyStopped = (zone: string): boolean => {
    const members = filterByZone(zone, placement.members);
    const stopped = members.filter(({ id }) => ids.includes(id));
    return stopped.length > 0 && stopped.length < members.length;
  };
  // `afterNodeLoss` is the share of keys that survive the worst loss of one node, so 1 means all.
  const localQuorumLevels = reportTolerance(placement).filter(
    (row) => row.level === 'LOCAL_QUORUM' && row.afterNodeLoss === 1 && isPartlyStopped(row.zone),
  );
  return [QUORUM, ...(zones.length > 1 ? localQuorumLevels : [])];
}

function describeLevel({ level, zone }: LevelInZone): string {
  return isLocal(level) ? `${level} in zone ${zone}` : level;
}

function describeLoss(
  placement: Placement,
  downIds: readonly string[],
  levelInZone: LevelInZone,
): string {
  const shareWithout = (ids: readonly string[]): number =>
    computeAvailableFraction(placement, ids, levelInZone);
  // If each partition is within one cell, name the cells whose own down members make keys fail.
  const cells = (hasWholeCells(placement) ? listCells(placement.members) : [])
    .filter(
      ({ members }) =>
        shareWithout(idsOf(members).filter((id) => downIds.includes(id))) < shareWithout([]),
    )
    .map(({ name }) => name);
  const where = cells.length > 0 ? ` (in ${joinNames(cells)})` : '';
  return `${describeLevel(levelInZone)} would fail for ${formatShare(1 - shareWithout(downIds))} of the keys${where}`;
}

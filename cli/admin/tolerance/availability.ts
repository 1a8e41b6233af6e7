// Determines which requests work now, and through which nodes. The verdict, the fault-tolerance
// report and the web console's choice of a coordinator all come from here, so that they agree.
//
// A *route* is a node that can coordinate requests, together with the members that it cannot use as
// replicas. A *share* is the fraction of keys, from 0 to 1, that a route serves at some level.

import {
  computeAvailableFraction,
  countsTowardLevel,
  reportTolerance,
  type LevelInZone,
  type Tolerance,
} from '../../../src/core/cluster/fault-tolerance.js';
import type { Placement } from '../../../src/core/cluster/placement.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { computeSdkLeadMs, refusesTimestamps } from '../clocks.js';
import {
  buildPlacement,
  listResponding,
  type ClusterStatus,
  type ObservedMember,
  type RespondingMember,
} from '../cluster-status.js';
import { isInContactWith, reaches } from '../peers.js';

/**
 * A disk commit counts as hung after this time, by which writes with the default timeout have
 * failed.
 */
const HUNG_COMMIT_MS = 5_000;

interface Route {
  readonly coordinator: RespondingMember;
  /** The ids of the members that do not count toward the level of the coordinator's requests. */
  readonly unusable: readonly string[];
}

export interface LiveTolerance extends Tolerance {
  /** The ids of the nodes through which fewer keys than `now` can be written. */
  readonly exceptThrough: readonly string[];
}

/**
 * Whether the commit in progress has been running for too long. The longest recent event loop pause
 * (`loop.worstMs`) is not blamed on the disk. A node with a hung disk still reports `serving`.
 */
export function isDiskHung({ load }: NodeStatusReport): boolean {
  return load.disk.committingMs > HUNG_COMMIT_MS + load.loop.worstMs;
}

/** Whether the node works as a replica. A quarantined one does. */
export function servesAsReplica(report: NodeStatusReport): boolean {
  return ['serving', 'quarantined'].includes(report.state) && !isDiskHung(report);
}

/**
 * Returns a route for each node that serves, starting with those that can use the most replicas.
 * Each kind of request needs more than the one before: `unary-writes` carry the coordinator's
 * timestamps, and `writes` must also work with those of an SDK.
 */
export function listRoutes(
  status: ClusterStatus,
  requests: 'reads' | 'unary-writes' | 'writes',
): Route[] {
  const { cluster, nodes } = status;
  const sdkLeadsMs = new Map(nodes.map((node) => [node.id, computeSdkLeadMs(node, nodes)]));
  const acceptsSdk = (coordinator: RespondingMember, replica: ObservedMember): boolean =>
    (sdkLeadsMs.get(coordinator.id) ?? 0) <= cluster.maxDriftMs &&
    !refusesTimestamps(replica, coordinator, cluster, sdkLeadsMs.get(replica.id));
  const canUse = (coordinator: RespondingMember, replica: ObservedMember): boolean =>
    isLinked(coordinator, replica) &&
    (requests === 'reads' ||
      (coordinator.report.state !== 'quarantined' &&
        !refusesTimestamps(replica, coordinator, cluster) &&
        (requests === 'unary-writes' || acceptsSdk(coordinator, replica))));
  return listResponding(status)
    .filter(({ report }) => servesAsReplica(report))
    .map((coordinator) => ({
      coordinator,
      unusable: idsOf(nodes.filter((replica) => !canUse(coordinator, replica))),
    }))
    .sort((a, b) => a.unusable.length - b.unusable.length);
}

/** Whether the replica serves, and the coordinator's calls reach it. */
export function isLinked(coordinator: RespondingMember, replica: ObservedMember): boolean {
  if (replica.id === coordinator.id) return true;
  // A member that did not respond to kvctl counts if the coordinator has just heard from it.
  if (replica.report === undefined) return isInContactWith(coordinator, replica.id);
  return (
    servesAsReplica(replica.report) &&
    reaches(coordinator, replica.id) &&
    reaches(replica, coordinator.id)
  );
}

/** Adds to each route its share at this level, and sorts the routes by it, the highest first. */
export function rankRoutes(placement: Placement, routes: readonly Route[], level: LevelInZone) {
  // In a large cluster, most routes are alike.
  const shares = new Map<string, number>();
  return routes
    .map((route) => {
      const name = route.unusable.join();
      const share = shares.get(name) ?? computeAvailableFraction(placement, route.unusable, level);
      shares.set(name, share);
      return { ...route, share };
    })
    .sort((a, b) => b.share - a.share);
}

/**
 * Reports the share of keys that can be read and written through the best route, now and after one
 * more failure.
 */
export function reportLiveTolerance(status: ClusterStatus): LiveTolerance[] {
  const placement = buildPlacement(status);
  const routes = listRoutes(status, 'writes');
  const rows = reportTolerance(placement, (level) => {
    const ranked = rankRoutes(placement, routes, level);
    return (lost) => {
      const tried = new Set<string>();
      let best = 0;
      for (const { coordinator, unusable, share } of ranked) {
        if (share <= best) break;
        if (lost.includes(coordinator.id) || tried.has(unusable.join())) continue;
        tried.add(unusable.join());
        best = Math.max(best, computeAvailableFraction(placement, [...unusable, ...lost], level));
      }
      return best;
    };
  });
  return rows.map((row) => {
    // Requests at a LOCAL level are not meant to go through other zones.
    const ownRoutes = routes.filter(({ coordinator }) => countsTowardLevel(row, coordinator));
    const worse = rankRoutes(placement, ownRoutes, row).filter(({ share }) => share < row.now);
    return { ...row, exceptThrough: worse.map(({ coordinator }) => coordinator.id).sort() };
  });
}

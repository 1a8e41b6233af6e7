// Determines which nodes cannot serve requests now, because they are down, not serving or cut off
// by the network. The fault-tolerance report and the stop checks compute from this what share of
// the keys is available.

import {
  countsTowardLevel,
  reportTolerance,
  computeAvailableFraction,
  type Tolerance,
} from '../../../src/core/cluster/fault-tolerance.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import {
  buildPlacement,
  type ClusterStatus,
  type RespondingMember,
  type ObservedMember,
} from '../cluster-status.js';
import { reaches } from '../peers.js';
import { isDiskHung } from '../verdict.js';
import { joinNames } from '../../output/format.js';

export interface UnavailableNode {
  readonly id: string;
  /** Completes a sentence that begins with the id. */
  readonly reason: string;
}

/** The fault-tolerance report of the cluster in its present state. */
export function reportLiveTolerance(status: ClusterStatus): Tolerance[] {
  const placement = buildPlacement(status);
  // The callback lists the unavailable nodes for one consistency level and zone. It runs per level,
  // because a zone that is cut off from the others still serves its LOCAL levels.
  return reportTolerance(placement, (levelInZone) => {
    const eligibleNodes = status.nodes.filter((node) => countsTowardLevel(levelInZone, node));
    return idsOf(
      findUnavailable(eligibleNodes, reaches, (ids) =>
        computeAvailableFraction(placement, ids, levelInZone),
      ),
    );
  });
}

/** For each serving node, the serving nodes with which it has no two-way connection. */
type BrokenLinks = ReadonlyMap<string, ReadonlySet<string>>;

/**
 * Returns the nodes to exclude so that all others are serving and reach each other in both
 * directions. If the network is split, only the side that serves the most keys is kept. A load
 * balancer would send clients to that side too.
 */
export function findUnavailable(
  nodes: readonly ObservedMember[],
  hasLink: (from: RespondingMember, to: string) => boolean,
  availableShareWithout: (ids: readonly string[]) => number,
): UnavailableNode[] {
  const down: UnavailableNode[] = [];
  const serving: RespondingMember[] = [];
  for (const node of nodes) {
    const { id, report } = node;
    if (report === undefined) down.push({ id, reason: 'does not answer' });
    else if (report.state !== 'serving') down.push({ id, reason: `is ${report.state}` });
    else if (isDiskHung(report)) down.push({ id, reason: 'has a disk that hangs' });
    else serving.push({ ...node, report });
  }
  const isCut = (a: RespondingMember, b: RespondingMember) =>
    a !== b && !(hasLink(a, b.id) && hasLink(b, a.id));
  const brokenLinks: BrokenLinks = new Map(
    serving.map((node) => [node.id, new Set(idsOf(serving.filter((other) => isCut(node, other))))]),
  );
  // Each candidate for exclusion starts as the set of nodes that some node cannot reach. If n1 is
  // cut off from n2 and n3, the candidates are {n2, n3} and {n1}. Nodes on the same side of a cut
  // yield the same set, and the map removes those duplicates.
  const unreachableBySide = new Map(
    [...brokenLinks.values()].map((peers) => [[...peers].join(), peers]),
  );
  // The best candidate keeps the most keys available. In a tie, it excludes the fewest nodes.
  const [best] = [...unreachableBySide.values()]
    .map((peers) => excludeUntilConnected(brokenLinks, peers))
    .map((ids) => ({ ids, share: availableShareWithout([...idsOf(down), ...ids]) }))
    .sort((a, b) => b.share - a.share || a.ids.length - b.ids.length);
  const excluded = best?.ids ?? [];
  const describe = (id: string): UnavailableNode => ({
    id,
    reason: `has no two-way connection with ${joinNames([...(brokenLinks.get(id) ?? [])])}`,
  });
  return [...down, ...excluded.map(describe)];
}

/**
 * Returns `initial` plus further nodes to exclude, until no broken link is left. It greedily takes
 * the node with the most broken links. With overlapping cuts, that may exclude more nodes than
 * necessary, but never too few.
 */
function excludeUntilConnected(brokenLinks: BrokenLinks, initial: ReadonlySet<string>): string[] {
  const excluded = new Set(initial);
  for (;;) {
    const worst = [...brokenLinks]
      .filter(([id]) => !excluded.has(id))
      .map(([id, peers]) => ({
        id,
        count: [...peers].filter((peer) => !excluded.has(peer)).length,
      }))
      .sort((a, b) => a.count - b.count)
      .pop();
    if (worst === undefined || worst.count === 0) return [...excluded];
    excluded.add(worst.id);
  }
}

// Determines which nodes a stop check cannot count on, because they are down, not serving or cut
// off by the network. This is stricter than availability.ts: requests must work through every node
// that is left, not just through the best one.

import { idsOf } from '../../../src/core/members/member-list.js';
import type { RespondingMember, ObservedMember } from '../cluster-status.js';
import { isInContactWith } from '../peers.js';
import { isDiskHung } from './availability.js';
import { joinNames } from '../../output/format.js';

export interface UnavailableNode {
  readonly id: string;
  /** Completes a sentence that begins with the id. */
  readonly reason: string;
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

function isCut(a: RespondingMember, b: RespondingMember): boolean {
  return a !== b && !(isInContactWith(a, b.id) && isInContactWith(b, a.id));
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

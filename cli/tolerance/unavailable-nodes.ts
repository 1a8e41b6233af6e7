import {
  countsFor,
  reportTolerance,
  type Tolerance,
} from '../../src/core/cluster/fault-tolerance.js';
import { idsOf } from '../../src/core/members/member-list.js';
import { placementOf, type Look, type Running, type SeenMember } from '../observe/look.js';
import { reaches } from '../observe/peers.js';
import { diskHangs } from '../observe/verdict.js';
import { formatNames } from '../output/durations.js';

export interface UnavailableNode {
  readonly id: string;
  /** Completes a sentence that begins with the id. */
  readonly reason: string;
}

/** The fault-tolerance report of the cluster in its present state. */
export function reportLiveTolerance(look: Look): Tolerance[] {
  return reportTolerance(placementOf(look), (request) => {
    const counted = look.nodes.filter((node) => countsFor(request, node));
    return idsOf(findUnavailable(counted, reaches));
  });
}

/**
 * The nodes to leave out so that all others serve, and reach each other in both directions.
 *
 * The node with the most broken links is left out first. With several overlapping cuts, that may
 * leave out more nodes than necessary, but never too few.
 */
export function findUnavailable(
  nodes: readonly SeenMember[],
  hasLink: (from: Running, to: string) => boolean,
): UnavailableNode[] {
  const unavailable: UnavailableNode[] = [];
  const serving: Running[] = [];
  for (const node of nodes) {
    const { id, report } = node;
    if (report === undefined) unavailable.push({ id, reason: 'does not answer' });
    else if (report.state !== 'serving') unavailable.push({ id, reason: `is ${report.state}` });
    else if (diskHangs(report)) unavailable.push({ id, reason: 'has a disk that hangs' });
    else serving.push({ ...node, report });
  }
  const isCut = (a: Running, b: Running) => a !== b && !(hasLink(a, b.id) && hasLink(b, a.id));
  const cuts = serving.map((node) => ({
    id: node.id,
    peers: new Set(idsOf(serving.filter((other) => isCut(node, other)))),
  }));
  for (;;) {
    const worst = cuts.sort((a, b) => a.peers.size - b.peers.size).pop();
    if (worst === undefined || worst.peers.size === 0) return unavailable;
    const reason = `has no two-way connection with ${formatNames([...worst.peers])}`;
    unavailable.push({ id: worst.id, reason });
    for (const { peers } of cuts) peers.delete(worst.id);
  }
}

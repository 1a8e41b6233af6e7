import { formatItems } from '../../output/format.js';
import { replicaSets, running, type Look, type SeenMember } from '../look.js';
import { reaches } from '../peers.js';
import type { Finding } from '../verdict.js';

/**
 * The rule of `kvctl doctor` that reports failed nodes which block garbage collection. Tombstones
 * are dropped only when all replicas of their partition agree.
 *
 * `causes` holds the findings of the other rules. A node is examined only if one of them reports
 * its failure as a root cause.
 */
export function* tombstoneFindings(look: Look, causes: readonly Finding[]): Iterable<Finding> {
  const sets = replicaSets(look);
  for (const absent of look.nodes) {
    const { id } = absent;
    if (!causes.some(({ node, fails, because }) => node === id && fails && !because)) continue;
    const sharing = new Set(sets.filter((ids) => ids.includes(id)).flat());
    // Among the nodes that share a partition with the failed node and cannot work with it, pick the
    // one with the most tombstones.
    const [fullest] = running(look)
      .filter(
        (node) => node.id !== id && sharing.has(node.id) && !(absent.report && reaches(node, id)),
      )
      .sort(
        (a, b) => countTombstones(b) - countTombstones(a) || Number(isFull(b)) - Number(isFull(a)),
      );
    if (fullest === undefined) continue;
    const tombstones = countTombstones(fullest);
    if (tombstones === 0 && !isFull(fullest)) continue;
    const count =
      tombstones > 0 ? ` ${fullest.id} has ${formatItems(tombstones, 'tombstone')}.` : '';
    yield {
      trouble: 'gc-blocked',
      node: id,
      because: id,
      sentence: `${id} holds up garbage collection: deleted and expired keys leave tombstones until it is back.${count}`,
      advice: `Bring ${id} back, or replace it if it is gone for good (cluster/docs/recovery.md).`,
    };
  }
}

function countTombstones({ report }: SeenMember): number {
  return report?.contents?.tombstones ?? 0;
}

function isFull({ report }: SeenMember): boolean {
  return report?.state === 'read-only';
}

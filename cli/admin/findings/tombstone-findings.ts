import { formatItems } from '../../output/format.js';
import { replicaSets, running, type Look, type SeenMember } from '../look.js';
import { reaches } from '../peers.js';
import type { Finding } from '../verdict.js';

/**
 * Names the nodes that hold up garbage collection: tombstones are dropped only when all replicas
 * of their partition agree. `causes` are the other findings, which say why a node is absent.
 */
export function* tombstoneFindings(look: Look, causes: readonly Finding[]): Iterable<Finding> {
  const sets = replicaSets(look);
  for (const absent of look.nodes) {
    const { id } = absent;
    if (!causes.some(({ node, fails, because }) => node === id && fails && !because)) continue;
    const sharing = new Set(sets.filter((ids) => ids.includes(id)).flat());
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

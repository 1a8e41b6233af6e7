import { formatItems } from '../../output/format.js';
import {
  listReplicaIdSets,
  listResponding,
  type ClusterStatus,
  type ObservedMember,
} from '../cluster-status.js';
import { reaches } from '../peers.js';
import type { Finding } from '../verdict.js';

/**
 * The rule of `kvctl doctor` that reports failed nodes which block garbage collection. Tombstones
 * are dropped only when all replicas of their partition agree.
 *
 * `causes` holds the findings of the other rules. A node is examined only if one of them reports a
 * failure of that node (`fails`) which no other node explains (no `because`).
 */
export function* checkTombstoneGc(
  status: ClusterStatus,
  causes: readonly Finding[],
): Iterable<Finding> {
  const replicaIdSets = listReplicaIdSets(status);
  for (const member of status.nodes) {
    const { id } = member;
    if (!causes.some(({ node, fails, because }) => node === id && fails && !because)) continue;
    const coReplicaIds = new Set(replicaIdSets.filter((ids) => ids.includes(id)).flat());
    // Consider the nodes that share a partition with the failed node. If the failed node still
    // responds, consider only those with no connection to it. Pick the one with the most
    // tombstones, and in a tie one that is read-only.
    const [mostAffected] = listResponding(status)
      .filter(
        (node) =>
          node.id !== id && coReplicaIds.has(node.id) && !(member.report && reaches(node, id)),
      )
      .sort(
        (a, b) =>
          countTombstones(b) - countTombstones(a) || Number(isReadOnly(b)) - Number(isReadOnly(a)),
      );
    if (mostAffected === undefined) continue;
    const tombstones = countTombstones(mostAffected);
    // A read-only node may have a full disk, so it is worth a finding even without tombstones.
    if (tombstones === 0 && !isReadOnly(mostAffected)) continue;
    const countText =
      tombstones > 0 ? ` ${mostAffected.id} has ${formatItems(tombstones, 'tombstone')}.` : '';
    yield {
      trouble: 'gc-blocked',
      node: id,
      because: id,
      sentence: `${id} is blocking garbage collection: deleted and expired keys leave tombstones until it is back.${countText}`,
      advice: `Bring ${id} back, or replace it if it is gone for good (cluster/docs/recovery.md).`,
    };
  }
}

function countTombstones({ report }: ObservedMember): number {
  return report?.contents?.tombstones ?? 0;
}

function isReadOnly({ report }: ObservedMember): boolean {
  return report?.state === 'read-only';
}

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
 * A node counts as failed if another rule has found a failure of it that no other node explains.
 */
export function* checkTombstoneGc(
  status: ClusterStatus,
  otherFindings: readonly Finding[],
): Iterable<Finding> {
  const replicaIdSets = listReplicaIdSets(status);
  for (const member of status.nodes) {
    const { id } = member;
    // `fails` tells a failure from a warning, and `because` names the node that caused it.
    const isRootCause = otherFindings.some(
      ({ node, fails, because }) => node === id && fails && !because,
    );
    if (!isRootCause) continue;
    const coReplicaIds = new Set(replicaIdSets.filter((ids) => ids.includes(id)).flat());
    // A node is blocked if it shares a partition with the failed node, and cannot work with it.
    // Either the failed node sent no status (`report`), or the two are not connected.
    const isBlocked = (node: ObservedMember): boolean => {
      if (node.id === id || !coReplicaIds.has(node.id)) return false;
      return member.report === undefined || !reaches(node, id);
    };
    // Pick the blocked node with the most tombstones. In a tie, prefer a read-only node.
    const [mostAffected] = listResponding(status)
      .filter(isBlocked)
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
      // This lists the finding below the node's own failure.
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

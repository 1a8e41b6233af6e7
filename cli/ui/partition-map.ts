import { toHex } from '../../src/core/bytes.js';
import { TREE_DIGEST_BYTES } from '../../src/core/hash-tree.js';
import { hash32 } from '../../src/core/records/hash.js';
import { listReplicaIdSets, listResponding, type ClusterStatus } from '../admin/cluster-status.js';
import type { Partition } from './api.js';
import { listReachablePeers } from '../admin/peers.js';

/**
 * Computes the web console's partition map. It compares the replicas of each partition by the root
 * digests of their hash trees.
 *
 * Nodes respond at slightly different times, so a write in flight looks like a difference. A
 * partition therefore `differs` only if it was also unequal in the previous poll, and the digest of
 * one of its replicas has not changed since. Otherwise it is `changing`. A partition is `unknown`
 * if the reported digests agree, but a replica has reported none.
 *
 * Each partition's `groups` are the ids of its replicas, grouped by equal digest.
 */
export function comparePartitions(
  status: ClusterStatus,
  previous?: ClusterStatus & { readonly partitions: readonly Partition[] },
): Partition[] {
  const currentDigest = createDigestLookup(status);
  const previousDigest = previous && createDigestLookup(previous);
  const nodes = new Map(listResponding(status).map((node) => [node.id, node]));
  return listReplicaIdSets(status).map((ids, partition): Partition => {
    // The fingerprint hashes each replica's state, connections and data. The page reloads the keys
    // that it shows when the fingerprint changes.
    const replicaStates = ids.map((id) => {
      const node = nodes.get(id);
      return (
        node && [
          node.report.state,
          listReachablePeers(node).size,
          currentDigest(id, partition) ?? node.report.digest,
        ]
      );
    });
    const fingerprint = hash32(Buffer.from(replicaStates.join()));
    // Groups the replicas by digest. Those that reported none end up under `undefined`.
    const byDigest = new Map<string | undefined, string[]>();
    for (const id of ids.toSorted()) {
      const digest = currentDigest(id, partition);
      byDigest.set(digest, [...(byDigest.get(digest) ?? []), id]);
    }
    const notCompared = byDigest.get(undefined) ?? [];
    byDigest.delete(undefined);
    const groups = [...byDigest.values()];
    if (groups.length < 2)
      return {
        state: notCompared.length > 0 ? 'unknown' : 'equal',
        groups,
        notCompared,
        fingerprint,
      };
    const isPersistent =
      (previous?.partitions[partition]?.groups.length ?? 0) > 1 &&
      groups.flat().some((id) => currentDigest(id, partition) === previousDigest?.(id, partition));
    return { state: isPersistent ? 'differs' : 'changing', groups, notCompared, fingerprint };
  });
}

/** Returns a function that looks up the digest that a node reported for a partition. */
function createDigestLookup(
  status: ClusterStatus,
): (id: string, partition: number) => string | undefined {
  // A waiting node does not know what it should hold. Empty folders would all count as equal.
  const digestsByNode = new Map(
    listResponding(status)
      .filter(({ report }) => report.state !== 'waiting')
      .map(({ id, report }) => [id, report.partitionDigests]),
  );
  return (id, partition) => {
    // A node reports the digests of all partitions as one concatenated byte string.
    const offset = partition * TREE_DIGEST_BYTES;
    const digest = digestsByNode.get(id)?.subarray(offset, offset + TREE_DIGEST_BYTES);
    return digest && toHex(digest);
  };
}

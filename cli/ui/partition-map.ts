import { hexOf } from '../../src/core/bytes.js';
import { TREE_DIGEST_BYTES } from '../../src/core/hash-tree.js';
import { hash32 } from '../../src/core/records/hash.js';
import { replicaSets, running, type Look } from '../admin/look.js';
import type { Partition } from './api.js';
import { reachedBy } from '../admin/peers.js';

/**
 * Computes the web console's partition map. It compares the replicas of each partition (a hash
 * range of keys) by the root digests of their Merkle trees.
 *
 * Nodes respond at slightly different times, so a write in flight looks like a difference. A
 * partition therefore `differs` only if it was also unequal in the previous poll, and the digest of
 * one of its replicas has not changed since. Otherwise it is `changing`.
 */
export function comparePartitions(
  look: Look,
  earlier?: Look & { readonly partitions: readonly Partition[] },
): Partition[] {
  const now = digestsIn(look);
  const before = earlier && digestsIn(earlier);
  const wholes = new Set(look.nodes.map(({ report }) => report?.digest ?? ''));
  // Nodes of release 0.2.0 report only a single digest of all their data.
  const isAllEqual = wholes.size === 1 && !wholes.has('');
  const nodes = new Map(running(look).map((node) => [node.id, node]));
  return replicaSets(look).map((ids, partition): Partition => {
    const facts = ids.map((id) => {
      const node = nodes.get(id);
      return (
        node && [node.report.state, reachedBy(node).size, now(id, partition) ?? node.report.digest]
      );
    });
    const fingerprint = hash32(Buffer.from(facts.join()));
    if (isAllEqual) return { state: 'equal', groups: [ids.toSorted()], silent: [], fingerprint };
    const byDigest = new Map<string | undefined, string[]>();
    for (const id of ids.toSorted()) {
      const digest = now(id, partition);
      byDigest.set(digest, [...(byDigest.get(digest) ?? []), id]);
    }
    const silent = byDigest.get(undefined) ?? [];
    byDigest.delete(undefined);
    const groups = [...byDigest.values()];
    if (groups.length < 2)
      return { state: silent.length > 0 ? 'unknown' : 'equal', groups, silent, fingerprint };
    const lasts =
      (earlier?.partitions[partition]?.groups.length ?? 0) > 1 &&
      groups.flat().some((id) => now(id, partition) === before?.(id, partition));
    return { state: lasts ? 'differs' : 'changing', groups, silent, fingerprint };
  });
}

/** Returns a function that looks up the digest that a node reported for a partition. */
function digestsIn(look: Look): (id: string, partition: number) => string | undefined {
  const all = new Map(running(look).map(({ id, report }) => [id, report.partitionDigests]));
  return (id, partition) => {
    const at = partition * TREE_DIGEST_BYTES;
    const digest = all.get(id)?.subarray(at, at + TREE_DIGEST_BYTES);
    return digest && hexOf(digest);
  };
}

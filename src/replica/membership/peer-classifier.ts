// Decides during the handshake whether another node belongs to this cluster, or to a different one
// that uses the same names. It compares the random cluster identities. While either node does not
// know its identity yet, it compares *incarnations* instead: random ids that nodes remember of each
// other's data folders.

import { compareIncarnations } from '../../core/cluster/incarnation.js';
import type { ClusterIdentity } from './cluster-identity.js';
import type { PeerMemory } from './peer-memory.js';

/** What another node has reported about itself so far. */
export interface PeerIdentity {
  readonly nodeId: string;
  readonly incarnation: Uint8Array;
  /** The incarnation of this node that the other remembers, if any. */
  readonly remembers: Uint8Array | undefined;
  /** Empty or absent if the other node has reported none. */
  readonly clusterIdentity?: string | undefined;
}

/**
 * `unsure` means that the other node belongs to a cluster, but this node does not know yet whether
 * it is the same one. Nothing that the other node reports may then be trusted or recorded.
 */
export type ClusterAffiliation = 'member' | 'unsure' | 'foreign';

export class PeerClassifier {
  constructor(
    private readonly identity: ClusterIdentity,
    private readonly memory: PeerMemory,
  ) {}

  /**
   * Classifies the other node. As a side effect, this node adopts the cluster identity if only the
   * other node knows it, and either node remembers the other's incarnation.
   */
  classify({
    nodeId,
    incarnation,
    remembers,
    clusterIdentity = '',
  }: PeerIdentity): ClusterAffiliation {
    const ownIdentity = this.identity.id;
    // If both nodes know their cluster's identity (it is not empty), that decides it.
    if (ownIdentity !== '' && clusterIdentity !== '')
      return ownIdentity === clusterIdentity ? 'member' : 'foreign';
    // Incarnations are random, so a node never remembers one from another cluster.
    const rememberedOfOther = this.memory.of(nodeId)?.incarnation;
    const haveMet =
      this.identity.incarnations.some((ownIncarnation) =>
        isSameIncarnation(ownIncarnation, remembers),
      ) || isSameIncarnation(incarnation, rememberedOfOther);
    // Each node remembers a different folder under the other's name.
    if (!haveMet && remembers !== undefined && rememberedOfOther !== undefined) return 'foreign';
    // The other node knows no identity yet (whether or not this node does), and nothing suggests
    // that it is foreign.
    if (ownIdentity !== '' || clusterIdentity === '') return 'member';
    // Only the other node knows an identity. Adopt it only if the two have met before.
    if (!haveMet) return 'unsure';
    this.identity.learn(clusterIdentity);
    return 'member';
  }
}

function isSameIncarnation(incarnation: Uint8Array, remembered: Uint8Array | undefined): boolean {
  return remembered !== undefined && compareIncarnations(incarnation, remembered) === 0;
}

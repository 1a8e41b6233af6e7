import type { Placement } from '../core/cluster/placement.js';
import type { PartitionSet } from '../core/cluster/partition-set.js';
import type { Tempo } from '../core/tempo.js';
import type { Peer } from '../io/messages/peer.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import type { LocalReplica } from '../replica/local-replica.js';

/** What background work may use of its node. Each part picks what it needs. */
interface NodeParts extends SystemPorts {
  readonly replica: LocalReplica;
  readonly placement: () => Placement;
  readonly tempo: Tempo;
  /** The peer of a member, or the node's own replica; undefined for a node that is no member. */
  readonly peerOf: (nodeId: string) => Peer | undefined;
  /** The partitions that both this node and that member have. */
  readonly sharedWith: (nodeId: string) => PartitionSet;
  /** Whether the node has client requests to serve. */
  readonly busy: () => boolean;
  /** Whether the node's clock is wrong at present. */
  readonly quarantined: () => boolean;
  /** Runs a round of the key that changes nothing, at a ballot above that version. */
  readonly settle: (key: Uint8Array, above: Uint8Array, deadlineMs: number) => Promise<unknown>;
}

export type Parts<Name extends keyof NodeParts> = Pick<NodeParts, Name>;
export type AllParts<Except extends keyof NodeParts> = Omit<NodeParts, Except>;

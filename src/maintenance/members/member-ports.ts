// The dependencies that the membership change code in this folder needs from the rest of its node.

import type { Member } from '../../core/cluster/placement.js';
import { KvError } from '../../core/errors.js';
import type { Peer } from '../../io/messages/peer.js';
import { StoreError } from '../../io/ports/store.js';
import type { IntroducedPeer } from '../../replica/membership/introduced-peer.js';
import type { OmitDeps } from '../maintenance-deps.js';
import type { TrustTokens } from '../node-ports.js';

/** Controls a restarted node's wait for the other members (bootstrap/bootstrap.ts). */
interface Startup {
  /** Whether the node has its data, and is only waiting for other members to respond. */
  readonly awaitsPeers: boolean;
  /** Starts serving without them. */
  stopWaiting(): Promise<void>;
}

/**
 * The common dependencies of background work, plus those that are specific to membership changes.
 */
export interface MemberPorts extends OmitDeps<'placement' | 'timing' | 'peerOf' | 'sharedWith'> {
  /**
   * Returns the connection to a node. Undefined for this node, and for nodes that are not in the
   * member list.
   */
  readonly peerOf: (nodeId: string) => IntroducedPeer | undefined;
  /** Returns the current address of any node, including this one, or '' if it is unknown. */
  readonly addressOf: (nodeId: string) => string;
  /**
   * Whether that node is known to be in the same cluster as this one. It is false while this node
   * may be a clone (started on a copied data folder), since that node may then belong to the
   * original cluster.
   */
  readonly isConfirmedInOwnCluster: (nodeId: string) => boolean;
  /** Connects to a node that is not a member, for the duration of `use`. Rejects with a KvError. */
  readonly withNonMember: <T>(node: Member, use: (peer: Peer) => Promise<T>) => Promise<T>;
  readonly startup: Startup;
  readonly trustTokens: TrustTokens;
  /** The address and zone in this node's identity file (its key and certificate), if it has one. */
  readonly certifiedMember?: Member | undefined;
}

/**
 * Returns the message of an expected disk or peer error, which the caller can retry. Rethrows any
 * other error, since it indicates a bug.
 */
export function messageOrRethrow(error: unknown): string {
  if (error instanceof KvError || error instanceof StoreError) return error.message;
  throw error;
}

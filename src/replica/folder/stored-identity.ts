// The data folder's entry about the cluster identity. The members choose that identity with Paxos,
// so the entry also holds this node's votes, and says whether any of them may have been lost.

import { toHex } from '../../core/bytes.js';
import { NO_VOTES, type IdentityVotes } from '../../core/cluster/votes.js';

/**
 * The maximum length of `StoredIdentity.incarnations`. The list grows only while the identity is
 * unknown, as during the upgrade from a release without identities, so this is ample.
 */
const MAX_INCARNATIONS = 32;

/** The cluster identity state, as stored in the data folder. Incarnations are in hexadecimal. */
export interface StoredIdentity {
  /** The identity of the cluster; empty while it is not known. */
  readonly identity: string;
  /** This node's Paxos state: the ballots that it has promised and accepted, and the value. */
  readonly votes: IdentityVotes;
  /**
   * The incarnation in which the node cast `votes`, or empty if startup found a data loss. If this
   * differs from the current incarnation, the node has lost data since it voted.
   */
  readonly votesOf: string;
  /**
   * Whether `votes` is complete. It is false in a new folder, for example: the node may have voted
   * before, from a folder that it has lost.
   */
  readonly votesAreAll: boolean;
  /**
   * All incarnations that the folder has had, kept only while the identity is unknown. Until then,
   * nodes of one cluster recognize each other by them.
   */
  readonly incarnations: readonly string[];
}

/**
 * What startup has found out about the data folder:
 *
 * - `new`: it was empty.
 * - `whole`: it appears intact.
 * - `forgot`: it has lost data.
 * - `trusted`: the operator has confirmed that nothing was lost.
 */
export type FolderHistory = 'new' | 'whole' | 'forgot' | 'trusted';

/**
 * Builds the entry to store at startup, from the entry and the incarnation that were found on disk.
 * `currentIncarnation` is the one in which the node starts.
 */
export function buildStartupIdentity(
  previous: StoredIdentity | undefined,
  history: FolderHistory,
  currentIncarnation: Uint8Array,
  foundIncarnation = currentIncarnation,
): StoredIdentity {
  const incarnation = toHex(currentIncarnation);
  const { identity = '', votes = NO_VOTES, incarnations = [] } = previous ?? {};
  const allIncarnations =
    identity === '' ? [...new Set([...incarnations, toHex(foundIncarnation), incarnation])] : [];
  const commonFields = { identity, votes, incarnations: allIncarnations.slice(-MAX_INCARNATIONS) };
  if (history === 'trusted') return { ...commonFields, votesOf: incarnation, votesAreAll: true };
  if (history === 'forgot') return { ...commonFields, votesOf: '', votesAreAll: false };
  // A previous entry keeps what it says about the votes. Without an entry, there are two cases:
  //
  // - 'whole': the folder comes from a release that never voted, so no vote is missing.
  // - 'new': the folder may replace a lost one, whose votes are missing.
  const { votesOf = incarnation, votesAreAll = history === 'whole' } = previous ?? {};
  return { ...commonFields, votesOf, votesAreAll };
}

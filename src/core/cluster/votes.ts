// Single-decree Paxos (Lamport, Paxos Made Simple, 2001). The members use it to agree on the
// cluster identity, a random id that is chosen when the cluster first starts, and on each new
// member list.

import { toHex } from '../bytes.js';

/**
 * One member's acceptor state. Subtypes add the accepted value. Ballots are hexadecimal strings, so
 * they compare like their bytes. The empty string is below all ballots.
 */
export interface Votes {
  /** The member accepts no ballot below this one. */
  readonly promised: string;
  /** The ballot in which the member last accepted a value. */
  readonly accepted: string;
}

export interface IdentityVotes extends Votes {
  /** The cluster identity that the member accepted, or empty if it has accepted none. */
  readonly identity: string;
}

/** A prepare request if `identity` is empty, and otherwise a request to accept that identity. */
export interface IdentityBallot {
  readonly ballot: string;
  readonly identity: string;
}

export const CLUSTER_IDENTITY_BYTES = 16;
export const IDENTITY_BALLOT_BYTES = 12;
/** A ballot is a round number of this many hexadecimal digits, followed by a random nonce. */
const ROUND_CHARACTERS = 8;
/**
 * The number of random bytes that {@link ballotAbove} needs, so that no two proposers share a
 * ballot.
 */
export const BALLOT_NONCE_BYTES = IDENTITY_BALLOT_BYTES - ROUND_CHARACTERS / 2;

export const NO_VOTES: IdentityVotes = Object.freeze({ promised: '', accepted: '', identity: '' });

/**
 * Returns the acceptor's state after a request. Without a value, the request is a prepare. An empty
 * ballot only queries the state. Returns `votes` itself if the request is a query or is rejected.
 */
export function voteOn<V extends Votes>(votes: V, ballot: string, value?: Omit<V, keyof Votes>): V {
  if (ballot === '' || ballot < votes.promised) return votes;
  return { ...votes, promised: ballot, ...(value && { accepted: ballot, ...value }) };
}

/**
 * Whether a member that responded with `votes` granted this prepare or accept: it has promised
 * exactly this ballot and, for an accept, has accepted it.
 */
export function isGranted(votes: IdentityVotes, { ballot, identity }: IdentityBallot): boolean {
  return votes.promised === ballot && (identity === '' || votes.accepted === ballot);
}

/**
 * Returns the highest promise, with the value that was accepted in the highest ballot. A proposer
 * must propose that value. A member that has lost its votes may resume voting from this state.
 */
export function mergeVotes<V extends Votes>(own: V, others: readonly V[]): V {
  return others.reduce(
    (a, b) => ({
      ...(a.accepted >= b.accepted ? a : b),
      promised: a.promised >= b.promised ? a.promised : b.promised,
    }),
    own,
  );
}

/**
 * Returns a ballot in the round after that of `promised`. An empty `promised` counts as round 0.
 */
export function ballotAbove(promised: string, nonce: Uint8Array): string {
  const round = Number.parseInt(promised.slice(0, ROUND_CHARACTERS) || '0', 16) + 1;
  return round.toString(16).padStart(ROUND_CHARACTERS, '0') + toHex(nonce);
}

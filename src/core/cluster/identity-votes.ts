import { hexOf } from '../bytes.js';

/**
 * The votes of one member on the identity of the cluster. This is Paxos with a single decision
 * (Lamport, Paxos Made Simple, 2001). Ballots and identities are hexadecimal text, so they compare
 * as their bytes do. Empty text is below all others.
 */
export interface IdentityVotes {
  /** The member accepts no lower ballot than this. */
  readonly promised: string;
  /** The ballot in which the member last accepted an identity, and that identity. */
  readonly accepted: string;
  readonly identity: string;
}

/** Asks for a promise if `identity` is empty. Otherwise asks to accept it. */
export interface IdentityBallot {
  readonly ballot: string;
  readonly identity: string;
}

export const CLUSTER_IDENTITY_BYTES = 16;
export const IDENTITY_BALLOT_BYTES = 12;
const ROUND_CHARACTERS = 8;
/**
 * How many random bytes {@link ballotAbove} needs, so that no two proposers use the same ballot.
 */
export const BALLOT_CHANCE_BYTES = IDENTITY_BALLOT_BYTES - ROUND_CHARACTERS / 2;

export const NO_VOTES: IdentityVotes = Object.freeze({ promised: '', accepted: '', identity: '' });

/** The votes after this ballot. {@link isGiven} tells whether the ballot was refused. */
export function voteOn(votes: IdentityVotes, { ballot, identity }: IdentityBallot): IdentityVotes {
  if (ballot < votes.promised) return votes;
  return identity === ''
    ? { ...votes, promised: ballot }
    : { promised: ballot, accepted: ballot, identity };
}

/**
 * Whether the member did what the ballot asked for. Votes that it copied from others do not count.
 */
export function isGiven(votes: IdentityVotes, { ballot, identity }: IdentityBallot): boolean {
  return votes.promised === ballot && (identity === '' || votes.accepted === ballot);
}

/**
 * The votes with which a member that forgot its own may vote again, given the votes of the others.
 * It must promise and accept at least as much as all of them.
 */
export function joinVotes(all: readonly IdentityVotes[]): IdentityVotes {
  return all.reduce((a, b) => {
    const { accepted, identity } = a.accepted >= b.accepted ? a : b;
    return { promised: a.promised >= b.promised ? a.promised : b.promised, accepted, identity };
  }, NO_VOTES);
}

/** Returns a ballot above `promised`. */
export function ballotAbove(promised: string, nonce: Uint8Array): string {
  const round = Number.parseInt(promised.slice(0, ROUND_CHARACTERS) || '0', 16) + 1;
  return round.toString(16).padStart(ROUND_CHARACTERS, '0') + hexOf(nonce);
}

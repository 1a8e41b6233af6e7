import { hexOf } from '../bytes.js';

/**
 * What one member has voted in a Paxos with a single decision (Lamport, Paxos Made Simple, 2001):
 * on the identity of the cluster, or on the next member list. The accepted value stands beside these
 * fields. Ballots are hexadecimal text, so they compare as their bytes do. Empty text is below all.
 */
export interface Votes {
  /** The member accepts no lower ballot than this. */
  readonly promised: string;
  /** The ballot in which the member last accepted a value. */
  readonly accepted: string;
}

export interface IdentityVotes extends Votes {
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
/** The random bytes that {@link ballotAbove} needs, so that no two proposers share a ballot. */
export const BALLOT_NONCE_BYTES = IDENTITY_BALLOT_BYTES - ROUND_CHARACTERS / 2;

export const NO_VOTES: IdentityVotes = Object.freeze({ promised: '', accepted: '', identity: '' });

/**
 * The acceptor: the votes after a ballot. Without a value, the ballot asks for a promise. An empty
 * ballot only asks how the member has voted. Returns `votes` itself if nothing changes.
 */
export function voteOn<V extends Votes>(votes: V, ballot: string, value?: Omit<V, keyof Votes>): V {
  if (ballot === '' || ballot < votes.promised) return votes;
  return { ...votes, promised: ballot, ...(value && { accepted: ballot, ...value }) };
}

/** Whether the member did what the ballot asked for. Votes copied from others do not count. */
export function isGiven(votes: IdentityVotes, { ballot, identity }: IdentityBallot): boolean {
  return votes.promised === ballot && (identity === '' || votes.accepted === ballot);
}

/**
 * The highest promise, with the value that was accepted in the highest ballot. A proposer must
 * propose that value. A member that has forgotten its votes may vote again with these.
 */
export function joinVotes<V extends Votes>(own: V, others: readonly V[]): V {
  return others.reduce(
    (a, b) => ({
      ...(a.accepted >= b.accepted ? a : b),
      promised: a.promised >= b.promised ? a.promised : b.promised,
    }),
    own,
  );
}

export function ballotAbove(promised: string, nonce: Uint8Array): string {
  const round = Number.parseInt(promised.slice(0, ROUND_CHARACTERS) || '0', 16) + 1;
  return round.toString(16).padStart(ROUND_CHARACTERS, '0') + hexOf(nonce);
}

// A model of the Paxos by which members agree on the cluster identity, even if they lose their
// disks. A round without an `identity` is in its prepare phase, and one with an identity in its
// accept phase. Members and rounds are array indexes, which steps give modulo the length.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  ballotAbove,
  isGranted,
  mergeVotes,
  NO_VOTES,
  voteOn,
  type IdentityVotes,
} from '../../../src/core/cluster/votes.js';
import { majority } from '../../../src/core/quorums/consistency.js';
import { witnessesNeeded } from '../../../src/core/cluster/replica-groups.js';
import { allowSlowTests } from './slow-tests.js';

allowSlowTests();

interface Voter {
  votes: IdentityVotes;
  incarnation: number;
  /** Whether the member may vote: it has forgotten nothing, or has copied the votes of others. */
  isReady: boolean;
  /** The latest incarnation that it has recorded of each member. */
  readonly known: number[];
}

/** A ballot in progress. Its proposer counts only answers from one incarnation of each voter. */
interface Round {
  readonly ballot: string;
  /** The answers to the present phase. */
  readonly answers: Map<number, IdentityVotes>;
  /** The incarnation in which each member first answered. */
  readonly counted: Map<number, number>;
  /** The latest incarnations that the answers have reported. */
  readonly known: number[];
  identity: string;
}

/**
 * An event, with its member and its ballot. `ask` delivers the ballot's current message to the
 * member, `forget` erases the member's disk, and `take over` lets the member copy the votes of
 * others.
 */
type Step = readonly [
  what: 'propose' | 'ask' | 'forget' | 'take over',
  member: number,
  round: number,
];

function mergeIncarnations(known: number[], told: readonly number[]): void {
  told.forEach((incarnation, i) => {
    known[i] = Math.max(known[i] ?? 0, incarnation);
  });
}

/**
 * Runs the steps by the rules of maintenance/bootstrap/identity-agreement.ts. Returns all
 * identities that were decided.
 */
function play(members: number, steps: readonly Step[]): ReadonlySet<string> {
  const decided = new Set<string>();
  const rounds: Round[] = [];
  const noIncarnations = (): number[] => Array.from({ length: members }, () => 0);
  const voters = Array.from({ length: members }, (): Voter => ({
    votes: NO_VOTES,
    incarnation: 0,
    isReady: true,
    known: noIncarnations(),
  }));
  for (const [what, at, which] of steps) {
    const voter = voters[at % members] as Voter;
    const round = rounds[which % Math.max(rounds.length, 1)];
    if (what === 'propose') {
      // The round's number is the nonce that makes its ballot unique.
      const ballot = ballotAbove(
        voter.votes.promised,
        Buffer.from([0, 0, 0, 0, 0, 0, 0, rounds.length]),
      );
      rounds.push({
        ballot,
        answers: new Map(),
        counted: new Map(),
        known: noIncarnations(),
        identity: '',
      });
    } else if (what === 'forget') {
      Object.assign(voter, {
        votes: NO_VOTES,
        incarnation: voter.incarnation + 1,
        isReady: false,
        known: noIncarnations(),
      });
    } else if (what === 'take over') {
      const others = voters.filter((other) => other !== voter && other.isReady);
      const needed = witnessesNeeded({ others: voters.slice(1).map((_, i) => String(i)) });
      if (voter.isReady || others.length < needed) continue;
      // In this step, `which` selects the members whose votes are copied.
      const asked = others.slice(which % (others.length - needed + 1)).slice(0, needed);
      for (const other of asked) {
        other.known[at % members] = voter.incarnation;
        mergeIncarnations(voter.known, other.known);
        voter.known[voters.indexOf(other)] = other.incarnation;
      }
      voter.votes = mergeVotes(
        NO_VOTES,
        asked.map(({ votes }) => votes),
      );
      voter.isReady = true;
    } else if (round !== undefined && voter.isReady) {
      const { ballot, identity, answers, counted, known } = round;
      voter.votes = voteOn(voter.votes, ballot, identity ? { identity } : undefined);
      mergeIncarnations(known, voter.known);
      mergeIncarnations(
        known,
        voters.map((one) => (one === voter ? one.incarnation : 0)),
      );
      answers.set(at % members, voter.votes);
      if (!counted.has(at % members)) counted.set(at % members, voter.incarnation);
      // If a voter has forgotten its votes since it answered, the ballot is void.
      if ([...counted].some(([i, incarnation]) => incarnation < (known[i] ?? 0))) continue;
      const given = [...answers.values()].filter((votes) => isGranted(votes, { ballot, identity }));
      if (given.length < majority(members)) continue;
      if (identity === '')
        round.identity = mergeVotes(NO_VOTES, given).identity || `drawn for ${ballot}`;
      else decided.add(identity);
      answers.clear();
    }
  }
  return decided;
}

/** Repeated entries make an event more likely. */
const steps = fc.array(
  fc.tuple(
    fc.constantFrom(
      'propose',
      'ask',
      'ask',
      'ask',
      'ask',
      'ask',
      'forget',
      'take over',
      'take over',
    ),
    fc.nat(4),
    fc.nat(4),
  ),
  { minLength: 20, maxLength: 120 },
);

test('a cluster never decides on two identities, whichever members propose, forget their votes and return', () => {
  let decisions = 0;
  fc.assert(
    fc.property(fc.integer({ min: 2, max: 5 }), steps, (members, played) => {
      const decided = play(members, played);
      decisions += decided.size;
      expect(decided.size).toBeLessThanOrEqual(1);
    }),
    { seed: 1, numRuns: 12_000 },
  );
  // The test would prove little if few runs reached a decision.
  expect(decisions).toBeGreaterThan(500);
});

test('a new ballot is above the promised one', () => {
  // A ballot is a 4-byte counter and an 8-byte nonce, in hexadecimal. '' means no promise.
  const nonce = Buffer.alloc(8, 1);
  expect(ballotAbove('', nonce)).toBe('000000010101010101010101');
  expect(ballotAbove('000000ffffffffffffffffff', nonce)).toBe('000001000101010101010101');
});

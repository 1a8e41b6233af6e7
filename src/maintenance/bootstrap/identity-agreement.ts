import { backoffMs, type Backoff } from '../../core/load/backoff.js';
import { majority } from '../../core/quorums/consistency.js';
import {
  ballotAbove,
  BALLOT_NONCE_BYTES,
  CLUSTER_IDENTITY_BYTES,
  isGiven,
  joinVotes,
  NO_VOTES,
  type IdentityBallot,
} from '../../core/cluster/votes.js';
import { witnessesNeeded } from '../../core/cluster/replica-groups.js';
import { isReplicaFailure, type Peer, type ReplicaFailure } from '../../io/messages/peer.js';
import type { RpcReply } from '../../io/messages/peer-rpcs.js';
import { hexOf } from '../../core/bytes.js';
import { untilAborted, Task } from '../loop.js';
import type { Parts } from '../node-parts.js';

const TIMEOUT_MS = 2_000;
/** Pauses are partly random, so that two proposers do not keep preempting each other. */
const PAUSE: Backoff = { baseMs: 50, maxMs: 5_000 };
/** Only asks how a member has voted. */
const NO_BALLOT: IdentityBallot = { ballot: '', identity: '' };

export interface AgreementOptions extends Parts<'replica' | 'clock' | 'timers' | 'random' | 'log'> {
  /** All members but the node itself. */
  readonly others: readonly Peer[];
}

type Votes = RpcReply<'vote-identity'>;

/**
 * Makes the members agree on one identity for their cluster. Ends when this node knows it.
 *
 * The identity is what a majority of the members accepts in one ballot (core/cluster/votes.ts). A
 * member that has lost its votes could help to choose a second identity.
 *
 * So after a data loss, a member votes only when enough others have recorded its new incarnation
 * and then told it their votes: m - q + 1 of them, if q of m members are a majority. Each majority
 * that it was part of includes one of these. If that one had already voted, its vote is taken
 * over. If it votes later, whoever counts the votes learns of the new incarnation first, and
 * starts again. core/cluster/replica-groups.ts has the same argument for the replicas of a key.
 */
export class IdentityAgreement extends Task<AgreementOptions> {
  readonly #members: readonly Peer[] = [this.options.replica, ...this.options.others];
  #highest = '';

  protected failed(err: unknown): void {
    const { log } = this.options;
    log.error(
      { event: 'cluster.unidentified', err },
      'the members cannot agree on a cluster identity',
    );
  }

  protected async run(): Promise<void> {
    const { replica, random } = this.options;
    const { clusterIdentity } = replica;
    let retry = 0;
    while (!this.signal.aborted && clusterIdentity.known === '') {
      if (!this.#hasMajority()) {
        await this.wake.wait(PAUSE.maxMs);
        continue;
      }
      if ((clusterIdentity.mayVote || (await this.#takeOver())) && (await this.#decide())) return;
      await this.wake.wait(backoffMs(PAUSE, retry++, 0.5 + random.fraction()));
    }
  }

  #hasMajority(): boolean {
    const reached = this.#members.filter(({ connected }) => connected);
    return reached.length >= majority(this.#members.length);
  }

  /** Whether the node has heard enough votes of others to vote itself. */
  async #takeOver(): Promise<boolean> {
    const { replica, others, clock } = this.options;
    const { incarnation } = replica;
    const request = { nodeId: replica.nodeId, incarnation };
    // A node that waits for its rebuild must not be recorded yet (bootstrap.ts). It only listens.
    const onlyListens = replica.servingState.state === 'refilling';
    const told = await this.#all(
      others.map(async (peer) => {
        if (onlyListens) return this.#ask(peer, NO_BALLOT);
        const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
        const recorded = await peer.ask('record-incarnation', request, deadlineMs);
        return isReplicaFailure(recorded) ? recorded : this.#ask(peer, NO_BALLOT);
      }),
    );
    const votes = told.filter((answer) => answer.kind === 'reply');
    if (this.#learnFrom(votes) || onlyListens) return false;
    // Members of an earlier release do not vote, so they have nothing to tell.
    const silent = told.filter((answer) => isReplicaFailure(answer) && isUnknownRpc(answer));
    const group = { others: others.map(({ nodeId }) => nodeId) };
    if (votes.length + silent.length < witnessesNeeded(group)) return false;
    if (replica.incarnation !== incarnation) return false;
    replica.clusterIdentity.takeOver(votes);
    return true;
  }

  /** Runs one ballot. Returns whether the identity was decided. */
  async #decide(): Promise<boolean> {
    const { replica, random } = this.options;
    const { version } = replica.memory;
    const ballot = ballotAbove(this.#highest, random.bytes(BALLOT_NONCE_BYTES));
    const promises = await this.#poll({ ballot, identity: '' });
    if (promises === undefined) return false;
    const identity =
      joinVotes(NO_VOTES, promises).identity || hexOf(random.bytes(CLUSTER_IDENTITY_BYTES));
    if ((await this.#poll({ ballot, identity })) === undefined) return false;
    // A member has lost data in the meantime, and its earlier vote may have been counted.
    if (replica.memory.version !== version) return false;
    replica.clusterIdentity.learn(identity);
    return true;
  }

  /**
   * The votes of members that accept the ballot. Undefined if they are no majority, or if the
   * identity is already known.
   */
  async #poll(ballot: IdentityBallot): Promise<readonly Votes[] | undefined> {
    const answers = await this.#all(this.#members.map((peer) => this.#ask(peer, ballot)));
    const votes = answers.filter((answer) => answer.kind === 'reply');
    for (const { promised } of votes) if (promised > this.#highest) this.#highest = promised;
    if (this.#learnFrom(votes)) return undefined;
    const given = votes.filter((vote) => isGiven(vote, ballot));
    return given.length < majority(this.#members.length) ? undefined : given;
  }

  #ask(peer: Peer, ballot: IdentityBallot): Promise<Votes | ReplicaFailure> {
    const deadlineMs = this.options.clock.monotonicMs() + TIMEOUT_MS;
    return peer.ask('vote-identity', ballot, deadlineMs);
  }

  #all<T>(answers: readonly Promise<T>[]): Promise<T[]> {
    return untilAborted(Promise.all(answers), this.signal);
  }

  #learnFrom(votes: readonly Votes[]): boolean {
    const decided = votes.find((vote) => vote.decided !== '')?.decided ?? '';
    if (decided !== '') this.options.replica.clusterIdentity.learn(decided);
    return decided !== '';
  }
}

function isUnknownRpc({ code }: ReplicaFailure): boolean {
  return code === 'INVALID_ARGUMENT' || code === 'NOT_SUPPORTED';
}

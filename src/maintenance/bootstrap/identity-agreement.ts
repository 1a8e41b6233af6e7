import { backoffMs, type Backoff } from '../../core/load/backoff.js';
import { majority } from '../../core/quorums/consistency.js';
import {
  ballotAbove,
  BALLOT_NONCE_BYTES,
  CLUSTER_IDENTITY_BYTES,
  isGranted,
  mergeVotes,
  NO_VOTES,
  type IdentityBallot,
} from '../../core/cluster/votes.js';
import { witnessesNeeded } from '../../core/cluster/replica-groups.js';
import { isReplicaFailure, type Peer, type ReplicaFailure } from '../../io/messages/peer.js';
import type { RpcResponse } from '../../io/messages/peer-rpcs.js';
import { toHex } from '../../core/bytes.js';
import { untilAborted, Task } from '../loop.js';
import type { PickDeps } from '../maintenance-deps.js';

const TIMEOUT_MS = 2_000;
/** Pauses are partly random, so that two proposers do not keep preempting each other. */
const RETRY_BACKOFF: Backoff = { baseMs: 50, maxMs: 5_000 };
/** An empty ballot, which only queries how a member has voted. */
const NO_BALLOT: IdentityBallot = { ballot: '', identity: '' };

export interface AgreementOptions extends PickDeps<
  'replica' | 'clock' | 'timers' | 'random' | 'log'
> {
  /** All members but the node itself. */
  readonly others: readonly Peer[];
}

type Votes = RpcResponse<'vote-identity'>;

/**
 * Runs single-decree Paxos (core/cluster/votes.ts) to choose the cluster identity, a random id that
 * distinguishes this cluster from others with the same name. In this file, '' stands for "no
 * identity" and "no ballot". From startup until this node knows the identity, `run` repeats:
 *
 * 1. Wait until a majority of the members is connected.
 * 2. If this node may have lost votes that it cast, `#recoverVotes` fetches them from the others.
 * 3. `#runBallot` runs the prepare and accept phases.
 *
 * Without step 2, n1 could vote for one identity, lose its disk, and then help to choose another.
 * So n1 first has other members record its new incarnation (an id that changes with each data loss)
 * and report their votes. It needs one member from every majority that it can have been part of: 2
 * others in a cluster of 3, or 3 in a cluster of 5. Say that member is n2:
 *
 * - If n2 has already voted, n1 adopts n2's vote.
 * - If n2 votes later, the proposer learns of n1's new incarnation from n2, and starts again.
 */
export class IdentityAgreement extends Task<AgreementOptions> {
  readonly #members: readonly Peer[] = [this.options.replica, ...this.options.others];
  #highestBallot = '';

  protected onFailure(err: unknown): void {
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
    while (!this.signal.aborted && clusterIdentity.id === '') {
      if (!this.#hasMajority()) {
        await this.wake.wait(RETRY_BACKOFF.maxMs);
        continue;
      }
      const mayVote = clusterIdentity.mayVote || (await this.#recoverVotes());
      const isDecided = mayVote && (await this.#runBallot());
      if (isDecided) return;
      const jitterFactor = 0.5 + random.fraction();
      await this.wake.wait(backoffMs(RETRY_BACKOFF, retry++, jitterFactor));
    }
  }

  #hasMajority(): boolean {
    const reached = this.#members.filter(({ connected }) => connected);
    return reached.length >= majority(this.#members.length);
  }

  /**
   * Collects and adopts the other members' votes. Returns whether this node may now vote itself.
   */
  async #recoverVotes(): Promise<boolean> {
    const { replica, others, clock } = this.options;
    const { incarnation } = replica;
    const request = { nodeId: replica.nodeId, incarnation };
    // A 'refilling' node has lost data and is waiting for its rebuild. Its previous folder may
    // still come back, and recording a new incarnation would mark that folder as outdated. So such
    // a node only reads the votes, to learn an identity that is already decided.
    const onlyReadsVotes = replica.servingState.state === 'refilling';
    const results = await this.#awaitAll(
      others.map(async (peer) => {
        if (onlyReadsVotes) return this.#requestVote(peer, NO_BALLOT);
        const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
        const recorded = await peer.callRpc('record-incarnation', request, deadlineMs);
        return isReplicaFailure(recorded) ? recorded : this.#requestVote(peer, NO_BALLOT);
      }),
    );
    const votes = results.filter((response) => response.kind === 'reply');
    const wasAlreadyDecided = this.#adoptDecidedIdentity(votes);
    if (wasAlreadyDecided || onlyReadsVotes) return false;
    // Enough members to include one of every majority that this node can have been part of.
    const reportsNeeded = witnessesNeeded({ others: others.map(({ nodeId }) => nodeId) });
    if (votes.length < reportsNeeded) return false;
    // The members have recorded an incarnation that this node has since replaced.
    if (replica.incarnation !== incarnation) return false;
    replica.clusterIdentity.adoptVotes(votes);
    return true;
  }

  /**
   * Runs one ballot: a prepare phase with an empty identity, then an accept phase. Returns whether
   * the identity was decided.
   */
  async #runBallot(): Promise<boolean> {
    const { replica, random } = this.options;
    // `peerMemory.version` grows whenever any member is found to have lost its data.
    const dataLossesBefore = replica.peerMemory.version;
    const ballot = ballotAbove(this.#highestBallot, random.bytes(BALLOT_NONCE_BYTES));
    const promises = await this.#collectVotes({ ballot, identity: '' });
    if (promises === undefined) return false;
    // As Paxos requires, propose an identity that was already accepted, if there is one.
    const identity =
      mergeVotes(NO_VOTES, promises).identity || toHex(random.bytes(CLUSTER_IDENTITY_BYTES));
    if ((await this.#collectVotes({ ballot, identity })) === undefined) return false;
    // If a member has lost data in the meantime, a vote that it has forgotten may have been
    // counted.
    if (replica.peerMemory.version !== dataLossesBefore) return false;
    replica.clusterIdentity.learn(identity);
    return true;
  }

  /**
   * Sends a ballot to all members, and returns the votes of those that granted it. Returns
   * undefined if they are not a majority, or if the identity turns out to be decided already.
   */
  async #collectVotes(ballot: IdentityBallot): Promise<readonly Votes[] | undefined> {
    const responses = await this.#awaitAll(
      this.#members.map((peer) => this.#requestVote(peer, ballot)),
    );
    const votes = responses.filter((response) => response.kind === 'reply');
    for (const { promised } of votes)
      if (promised > this.#highestBallot) this.#highestBallot = promised;
    if (this.#adoptDecidedIdentity(votes)) return undefined;
    const granted = votes.filter((vote) => isGranted(vote, ballot));
    return granted.length < majority(this.#members.length) ? undefined : granted;
  }

  #requestVote(peer: Peer, ballot: IdentityBallot): Promise<Votes | ReplicaFailure> {
    const deadlineMs = this.options.clock.monotonicMs() + TIMEOUT_MS;
    return peer.callRpc('vote-identity', ballot, deadlineMs);
  }

  #awaitAll<T>(responses: readonly Promise<T>[]): Promise<T[]> {
    return untilAborted(Promise.all(responses), this.signal);
  }

  /** Adopts the identity if any vote reports it as decided, and returns whether one did. */
  #adoptDecidedIdentity(votes: readonly Votes[]): boolean {
    const decided = votes.find((vote) => vote.decided !== '')?.decided ?? '';
    if (decided !== '') this.options.replica.clusterIdentity.learn(decided);
    return decided !== '';
  }
}

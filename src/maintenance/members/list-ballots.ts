import { BALLOT_NONCE_BYTES, ballotAbove, mergeVotes } from '../../core/cluster/votes.js';
import { invariant } from '../../core/invariant.js';
import type { Layout } from '../../core/members/layout.js';
import {
  blockingCount,
  idsOf,
  NO_LIST_VOTES,
  type ListBallot,
  type ListVotes,
  type MemberList,
} from '../../core/members/member-list.js';
import { majority } from '../../core/quorums/consistency.js';
import type { BlockedReason } from '../loop.js';
import type { ListExchange } from './list-exchange.js';
import type { MemberPorts } from './member-ports.js';

/**
 * The Paxos proposer for member lists. Every step of a membership change is a new version of the
 * list, which the voters of the previous version choose. This class runs those ballots, and lets a
 * node that has lost its data find the newest list. A `Layout` is a member list with its partition
 * placement.
 */
export class ListBallots {
  /**
   * The highest ballot that any voter has reported. Ballots sort as strings, and '' is the lowest.
   */
  #highestBallot = '';

  constructor(
    private readonly ports: MemberPorts,
    private readonly exchange: ListExchange,
  ) {}

  /**
   * Runs one ballot to choose the successor of `layout`'s list, and stores the result if one is
   * chosen. The proposal is `wanted`, unless a member has already accepted another. Rejects with a
   * KvError if the disk fails.
   */
  async propose(layout: Layout, wanted?: MemberList): Promise<void> {
    const { replica, random } = this.ports;
    const { list } = layout;
    invariant(
      wanted === undefined || wanted.version > list.version,
      'a proposed member list would reuse a version',
    );
    // A rescue is a forced change without a majority. It needs the vote of every remaining member.
    const isRescue = wanted !== undefined && wanted.rescues.length > list.rescues.length;
    const voters = layout.voters.filter((id) => !isRescue || !wanted.lost.includes(id));
    const needed = isRescue ? voters.length : majority(voters.length);
    // This version changes whenever a member is found to have lost its data.
    const incarnationsVersion = replica.peerMemory.version;
    const ballot = ballotAbove(this.#highestBallot, random.bytes(BALLOT_NONCE_BYTES));
    const runPhase = async (proposal?: MemberList): Promise<ListVotes[] | undefined> => {
      const granted = await this.#collectVotes(list, voters, needed, { ballot, proposal });
      // A member that has lost its data meanwhile may have forgotten a vote that was counted.
      return replica.peerMemory.version === incarnationsVersion ? granted : undefined;
    };
    // The prepare phase has no proposal. The accept phase follows.
    const promises = await runPhase();
    const proposal = promises && (mergeVotes(NO_LIST_VOTES, promises).proposal ?? wanted);
    if (proposal === undefined || (await runPhase(proposal)) === undefined) return;
    await replica.memberList.learn(proposal);
  }

  /**
   * Makes one attempt to find the newest list, for a node without data. On success, all its
   * partitions are marked as `lacking`, to be copied back.
   *
   * The node may have voted on lists that it has forgotten. At least one member of every majority
   * must therefore record its new incarnation (the id that changes with each data loss), and then
   * report its votes. If none of them has accepted a next list, none was chosen.
   */
  async findNewest(): Promise<BlockedReason | undefined> {
    const { replica, peerOf } = this.ports;
    const { nodeId, incarnation } = replica;
    const { layout } = replica.memberList;
    const { list, voters } = layout;
    await replica.servingState.persist();
    const others = voters.filter((id) => id !== nodeId);
    // The witnesses are the nodes that are asked for their votes: normally enough other voters to
    // overlap every majority (`blockingCount`). If this node was the only voter, any one of the
    // other nodes may alone know what it chose, so all that were not declared dead must respond.
    const witnesses =
      others.length > 0
        ? others
        : idsOf(layout.nodes).filter((id) => id !== nodeId && layout.mustWaitFor(id));
    const needed = others.length > 0 ? blockingCount(voters.length) : witnesses.length;
    const waiting = {
      blocked: `it needs ${needed} of ${witnesses.join(', ')} to confirm member list ${list.version}`,
    };
    // Do not record the new incarnation unless this attempt can succeed. The node's previous folder
    // may come back, and would then count as outdated.
    if (others.length > 0 && witnesses.filter((id) => peerOf(id)?.connected).length < needed) {
      // If an operator decides to trust this folder, the next start must find the list in it.
      await replica.memberList.persist();
      return waiting;
    }
    const recorded = await this.exchange.recordIncarnationAt(witnesses);
    // An empty ballot only reads a member's votes.
    const responses = await Promise.all(
      recorded.map((id) => this.exchange.vote(id, list, { ballot: '' })),
    );
    const reportedVotes = responses.filter((votes) => votes !== undefined);
    if (reportedVotes.length < needed || replica.incarnation !== incarnation) return waiting;
    // `recover` adopts the votes and marks the partitions as lacking. It returns false if the list
    // has changed, or data was lost again, in the meantime.
    if (!(await replica.memberList.recover(layout, reportedVotes))) return waiting;
    if (mergeVotes(NO_LIST_VOTES, reportedVotes).proposal === undefined) return undefined;
    // A witness has accepted a next list, so complete that ballot before trying again.
    await this.propose(layout);
    return {
      blocked: `it is waiting for the vote on the member list after version ${list.version}`,
    };
  }

  /**
   * Sends one phase of a ballot. Resolves as soon as `needed` voters have granted it, or to
   * undefined if it is preempted or too few do.
   */
  #collectVotes(
    list: MemberList,
    voters: readonly string[],
    needed: number,
    ballot: ListBallot,
  ): Promise<ListVotes[] | undefined> {
    return new Promise((resolve, reject) => {
      const granted: ListVotes[] = [];
      const requests = voters.map(async (id) => {
        const votes = await this.exchange.vote(id, list, ballot);
        if (votes === undefined) return;
        if (votes.promised > this.#highestBallot) this.#highestBallot = votes.promised;
        if (votes.promised !== ballot.ballot) {
          // The voter has promised another ballot, so this one is preempted.
          resolve(undefined);
          return;
        }
        granted.push(votes);
        if (granted.length === needed) resolve([...granted]);
      });
      Promise.all(requests).then(() => resolve(undefined), reject);
    });
  }
}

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
   * chosen. The proposal is `wanted`, unless a voter has already accepted another list. Without
   * `wanted`, the ballot only completes an earlier one. Rejects with a KvError if the disk fails.
   */
  async propose(layout: Layout, wanted?: MemberList): Promise<void> {
    const { replica, random } = this.ports;
    const { list } = layout;
    invariant(
      wanted === undefined || wanted.version > list.version,
      'a proposed member list would reuse a version',
    );
    // A rescue is a forced change without a majority. It needs the vote of every member that it
    // does not declare `lost`. A list records all rescues so far.
    const isRescue = wanted !== undefined && wanted.rescues.length > list.rescues.length;
    const voters = layout.voters.filter((id) => !isRescue || !wanted.lost.includes(id));
    const needed = isRescue ? voters.length : majority(voters.length);
    // This counter changes whenever a member is found to have lost its data.
    const dataLossesBefore = replica.peerMemory.version;
    const ballot = ballotAbove(this.#highestBallot, random.bytes(BALLOT_NONCE_BYTES));
    const runPhase = async (proposal?: MemberList): Promise<ListVotes[] | undefined> => {
      const granted = await this.#collectVotes(list, voters, needed, { ballot, proposal });
      // A member that has lost its data meanwhile may have forgotten a vote that was counted.
      return replica.peerMemory.version === dataLossesBefore ? granted : undefined;
    };
    // Prepare phase: collect promises, which also report any list that a voter has accepted.
    const promises = await runPhase();
    if (promises === undefined) return;
    const proposal = mergeVotes(NO_LIST_VOTES, promises).proposal ?? wanted;
    if (proposal === undefined) return;
    // Accept phase.
    const accepts = await runPhase(proposal);
    if (accepts === undefined) return;
    await replica.memberList.learn(proposal);
  }

  /**
   * Makes one attempt to find the newest list, for a node that has lost its data. Returns undefined
   * on success, or else what the node is waiting for.
   *
   * The node may have voted on a later list and forgotten it. So it consults *witnesses*, the nodes
   * that would know of such a list:
   *
   * 1. The witnesses record this node's new incarnation, the id that changes with each data loss.
   * 2. They report their votes on the next list.
   * 3. This node adopts those votes, and marks its partitions as lost, to be copied back.
   * 4. If no witness has accepted a next list, none was chosen, and this list is the newest.
   */
  async findNewest(): Promise<BlockedReason | undefined> {
    const { replica, peerOf } = this.ports;
    const { nodeId, incarnation } = replica;
    const { layout } = replica.memberList;
    const { list, voters } = layout;
    await replica.servingState.persist();
    const others = voters.filter((id) => id !== nodeId);
    const hasOtherVoters = others.length > 0;
    // Normally, the witnesses are the other voters, and enough of them must respond to overlap
    // every majority (`blockingCount`). If this node was the only voter, it may have told its
    // choice to just one other node. So all nodes that were not declared dead must respond.
    const witnesses = hasOtherVoters
      ? others
      : idsOf(layout.nodes).filter((id) => id !== nodeId && layout.mustWaitFor(id));
    const needed = hasOtherVoters ? blockingCount(voters.length) : witnesses.length;
    const waiting = {
      blocked: `it needs ${needed} of ${witnesses.join(', ')} to confirm member list ${list.version}`,
    };
    // Do not announce the new incarnation unless this attempt can succeed. The data may only seem
    // lost, as with a disk that is not mounted. After the announcement, the other nodes would treat
    // that data folder as outdated.
    if (hasOtherVoters && witnesses.filter((id) => peerOf(id)?.connected).length < needed) {
      // An operator may restart the node and declare its current folder trustworthy. That start
      // needs the list on disk.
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
    // `recover` is step 3. It returns false if the list has changed, or data was lost again, in the
    // meantime.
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

import { BALLOT_NONCE_BYTES, ballotAbove, joinVotes } from '../../core/cluster/votes.js';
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
import type { Obstacle } from '../loop.js';
import type { ListExchange } from './list-exchange.js';
import type { MemberPorts } from './member-ports.js';

/** Lets the members choose the next list, and finds the newest one after a data loss. */
export class ListBallots {
  #highest = '';

  constructor(
    private readonly ports: MemberPorts,
    private readonly exchange: ListExchange,
  ) {}

  /**
   * Runs one ballot on the list after `layout`, and records the list if one is chosen. That is
   * `wanted`, unless a member has accepted another one. Rejects with a KvError if the disk fails.
   */
  async propose(layout: Layout, wanted?: MemberList): Promise<void> {
    const { replica, random } = this.ports;
    const { list } = layout;
    invariant(
      wanted === undefined || wanted.version > list.version,
      'a proposed member list would reuse a version',
    );
    // A rescue has no majority. It needs the vote of every member that is left.
    const isRescue = wanted !== undefined && wanted.rescues.length > list.rescues.length;
    const voters = layout.voters.filter((id) => !isRescue || !wanted.lost.includes(id));
    const needed = isRescue ? voters.length : majority(voters.length);
    const incarnations = replica.memory.version;
    const ballot = ballotAbove(this.#highest, random.bytes(BALLOT_NONCE_BYTES));
    const poll = async (proposal?: MemberList): Promise<ListVotes[] | undefined> => {
      const given = await this.#poll(list, voters, needed, { ballot, proposal });
      // A member that has lost its data meanwhile may have forgotten a vote that was counted.
      return replica.memory.version === incarnations ? given : undefined;
    };
    const promises = await poll();
    const proposal = promises && (joinVotes(NO_LIST_VOTES, promises).proposal ?? wanted);
    if (proposal === undefined || (await poll(proposal)) === undefined) return;
    await replica.list.learn(proposal);
  }

  /**
   * One attempt of a node without data to find the newest list. If it succeeds, all its
   * partitions are marked as lacking.
   *
   * It may have voted on lists that it no longer knows. So one of every majority must record its
   * new incarnation, and then tell its votes. If none has accepted a next list, none was chosen.
   */
  async findNewest(): Promise<Obstacle | undefined> {
    const { replica, peerOf } = this.ports;
    const { nodeId, incarnation } = replica;
    const { layout } = replica.list;
    const { list, voters } = layout;
    await replica.servingState.persist();
    const others = voters.filter((id) => id !== nodeId);
    // If it was the only voter, any other node may be the only one that knows what it chose.
    const asked =
      others.length > 0
        ? others
        : idsOf(layout.nodes).filter((id) => id !== nodeId && layout.awaits(id));
    const needed = others.length > 0 ? blockingCount(voters.length) : asked.length;
    const waiting = {
      blocked: `it needs ${needed} of ${asked.join(', ')} to confirm member list ${list.version}`,
    };
    // The former folder may come back, and would count as outdated once this one is recorded.
    if (others.length > 0 && asked.filter((id) => peerOf(id)?.connected).length < needed) {
      // Should an operator trust this folder, its next start must find the list there.
      await replica.list.persist();
      return waiting;
    }
    const recorded = await this.exchange.recordAt(asked);
    const answers = await Promise.all(
      recorded.map((id) => this.exchange.vote(id, list, { ballot: '' })),
    );
    const told = answers.filter((votes) => votes !== undefined);
    if (told.length < needed || replica.incarnation !== incarnation) return waiting;
    if (!(await replica.list.recover(layout, told))) return waiting;
    if (joinVotes(NO_LIST_VOTES, told).proposal === undefined) return undefined;
    await this.propose(layout);
    return { blocked: `it waits for the vote on the member list after ${list.version}` };
  }

  /** Resolves as soon as enough have given their vote; with undefined if too few do. */
  #poll(
    list: MemberList,
    voters: readonly string[],
    needed: number,
    ballot: ListBallot,
  ): Promise<ListVotes[] | undefined> {
    return new Promise((resolve, reject) => {
      const given: ListVotes[] = [];
      const asked = voters.map(async (id) => {
        const votes = await this.exchange.vote(id, list, ballot);
        if (votes === undefined) return;
        if (votes.promised > this.#highest) this.#highest = votes.promised;
        if (votes.promised !== ballot.ballot) resolve(undefined);
        else if (given.push(votes) === needed) resolve([...given]);
      });
      Promise.all(asked).then(() => resolve(undefined), reject);
    });
  }
}

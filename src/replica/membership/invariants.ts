// Assertions about changes of a node's membership state. They run before a new state is stored.

import { invariant } from '../../core/invariant.js';
import type { ListVotes, MemberList } from '../../core/members/member-list.js';
import { isSource, isUnfilled, type PartitionState } from '../../core/members/partition-states.js';

interface MembershipState {
  readonly list: MemberList;
  /** The state of each partition on this node. The field's name is part of the disk format. */
  readonly places: readonly PartitionState[];
  readonly votes: ListVotes;
}

/** Throws if `next` takes back a vote, has an older list, or claims data that was never copied. */
export function assertMayFollow(current: MembershipState, next: MembershipState): void {
  const isSameList = next.list === current.list;
  if (isSameList) {
    invariant(
      next.votes.promised >= current.votes.promised &&
        next.votes.accepted >= current.votes.accepted,
      'a vote on the next member list would be taken back',
    );
  } else invariant(next.list.version > current.list.version, 'the member list would go back');

  for (const [partition, state] of next.places.entries()) {
    const previous = current.places[partition];
    // In a *source* state, the node has all of the partition's data, and others may copy from it.
    // In an *unfilled* state, it must still copy that data itself. It becomes a source only by
    // finishing that copy, which must begin and end under the same member list.
    invariant(
      !isSource(state) || isSource(previous) || (isSameList && isUnfilled(previous)),
      'a partition would be served without having been filled',
    );
  }
}

// What a node's membership state must never do. These checks run before a new state is stored.

import { invariant } from '../../core/invariant.js';
import type { ListVotes, MemberList } from '../../core/members/member-list.js';
import { isSource, isUnfilled, type PartitionState } from '../../core/members/partition-states.js';

interface MembershipState {
  readonly list: MemberList;
  readonly places: readonly PartitionState[];
  readonly votes: ListVotes;
}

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
    // Only a fill completes a partition, and only under the list for which it began.
    invariant(
      !isSource(state) || isSource(previous) || (isSameList && isUnfilled(previous)),
      'a partition would be served without having been filled',
    );
  }
}

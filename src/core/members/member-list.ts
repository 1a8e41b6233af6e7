// The cluster's member list, which the members agree on with Paxos, and the steps by which it
// advances during a membership change.

import { createPlacement, mapShared, PARTITIONS, type Member } from '../cluster/placement.js';
import type { Votes } from '../cluster/votes.js';
import { invariant } from '../invariant.js';
import { majority } from '../quorums/consistency.js';

/** The inputs to data placement: the members and the replication factor. */
export interface Roster {
  /** Ordered by id. */
  readonly members: readonly Member[];
  readonly replication: number;
}

/**
 * The agreed member list. A membership change takes three successive lists:
 *
 * 1. A *planned* list has `next`. Requests still go to the old replicas.
 * 2. A *switched* list has `before`. Requests go to the new replicas, which copy from the former
 *    ones.
 * 3. A *final* list has neither.
 *
 * Each list is built by spreading the previous one, so that fields added by later releases are
 * kept.
 */
export interface MemberList extends Roster {
  /**
   * 1 for the cluster's initial list. A list with version 0 only names nodes to request the real
   * list from.
   */
  readonly version: number;
  /** For each partition, the version of the list that gave it its current replicas. */
  readonly moved: readonly number[];
  /**
   * Nodes that were declared dead for this change. The change does not wait for them, but quorum
   * sizes include them.
   */
  readonly absent: readonly string[];
  /**
   * Nodes that were given up, along with any writes that only they had, by a rescue: a forced
   * change without a majority.
   */
  readonly lost: readonly string[];
  /** All rescues so far. Lists with different rescues have diverged, and cannot be merged. */
  readonly rescues: readonly { readonly id: string; readonly lost: readonly string[] }[];
  /** The roster that a planned change leads to. */
  readonly next?: Roster | undefined;
  /** The roster before the switch, while the new replicas are copying data. */
  readonly before?: PreviousRoster | undefined;
}

interface PreviousRoster extends Roster {
  readonly moved: readonly number[];
  /**
   * The *stand-ins*, by partition: earlier replicas to copy from, because all the partition's
   * replicas in this roster are lost.
   */
  readonly standIns?: Readonly<Record<number, readonly Member[]>>;
}

/**
 * One member's Paxos acceptor state for the next list. Each list version is a separate Paxos
 * instance.
 */
export interface ListVotes extends Votes {
  readonly proposal?: MemberList | undefined;
}

/** A prepare request if it has no proposal, and otherwise an accept request. */
export interface ListBallot {
  readonly ballot: string;
  readonly proposal?: MemberList | undefined;
}

export const NO_LIST_VOTES: ListVotes = { promised: '', accepted: '' };

/** The feature that must be finalized before the first membership change. */
export const MEMBER_LIST_FEATURE = 'member-list';
export const MAX_MEMBERS = 100;
export const MAX_REPLICATION = 9;
export const EVERY_PARTITION: readonly number[] = Array.from(
  { length: PARTITIONS },
  (_, index) => index,
);

export function createInitialList({ members, replication }: Roster, version = 1): MemberList {
  const moved = EVERY_PARTITION.map(() => version);
  return { version, members, replication, moved, absent: [], lost: [], rescues: [] };
}

export function idsOf(members: readonly { readonly id: string }[]): string[] {
  return members.map(({ id }) => id);
}

/** Computes the replicas of each partition. */
export function computeReplicas({ members, replication }: Roster): (readonly Member[])[] {
  const placement = createPlacement(members, replication);
  return mapShared(placement.preference, (list) =>
    list.map((index) => placement.members[index] as Member),
  );
}

/**
 * Computes the replicas of each partition before the switch. The result is empty unless the list is
 * a switched one.
 */
export function computeFormerReplicas({ before }: MemberList): (readonly Member[])[] {
  return before
    ? computeReplicas(before).map((replicas, index) => before.standIns?.[index] ?? replicas)
    : [];
}

/**
 * Returns the smallest number out of `count` nodes that overlaps every majority: 2 of 3, or 3 of 5.
 */
export function blockingCount(count: number): number {
  return count - majority(count) + 1;
}

/**
 * Returns the switched list that follows a planned one, or the final list that follows a switched
 * one.
 */
export function advanceChange(list: MemberList): MemberList {
  const { members, replication, moved, next, before, lost } = list;
  invariant((next ?? before) !== undefined, 'a member change would advance that has not begun');
  const version = list.version + 1;
  if (next === undefined) {
    // Switched to final. If a rescue has given up members meanwhile, their removal comes next.
    const final = { ...list, version, before: undefined };
    const hasLostMembers = members.some(({ id }) => lost.includes(id));
    if (!hasLostMembers) return { ...final, absent: [], lost: [] };
    const standIns = findStandIns(list);
    if (Object.keys(standIns).length === 0) return planLostRemoval(final);
    // Example: a partition was moving from n1 to n2 when n2 was lost. Only n1, the stand-in, still
    // has the data. Under a final list, n1 would delete its copy. So skip the final list: plan the
    // removal of the lost members, and switch to it in the same step.
    const switched = advanceChange(planLostRemoval(list));
    return { ...switched, before: { members, replication, moved, standIns } };
  }
  // Planned to switched. Each partition whose replicas change gets the new version in `moved`.
  const [oldReplicaKeys, newReplicaKeys] = [list, next].map((roster) =>
    mapShared(computeReplicas(roster), toMemberSetKey),
  );
  return {
    ...list,
    ...next,
    version,
    moved: moved.map((since, index) =>
      oldReplicaKeys?.[index] === newReplicaKeys?.[index] ? since : version,
    ),
    next: undefined,
    before: { members, replication, moved },
  };
}

/** Finds the surviving former replicas of each partition whose new replicas are all lost. */
function findStandIns(list: MemberList): Record<number, Member[]> {
  const { lost, absent } = list;
  const former = computeFormerReplicas(list);
  const standIns: Record<number, Member[]> = {};
  for (const [partition, replicas] of computeReplicas(list).entries()) {
    if (replicas.some(({ id }) => !lost.includes(id))) continue;
    const survivors = former[partition]?.filter(
      ({ id }) => !lost.includes(id) && !absent.includes(id),
    );
    if (survivors?.length) standIns[partition] = survivors;
  }
  return standIns;
}

/** Plans to remove the members that a rescue has given up. */
export function planLostRemoval(list: MemberList): MemberList {
  const members = list.members.filter(({ id }) => !list.lost.includes(id));
  return { ...list, next: { members, replication: list.replication } };
}

/**
 * Whether `later` includes all rescues of `own`. If not, the two lists have diverged permanently.
 */
export function descendsFrom(later: MemberList, own: MemberList): boolean {
  return own.rescues.every(({ id }, index) => later.rescues[index]?.id === id);
}

/** Whether a rescue that is in `later`, but not yet in `own`, has given up the node. */
export function isLostSince(own: MemberList, later: MemberList, nodeId: string): boolean {
  return later.rescues.slice(own.rescues.length).some(({ lost }) => lost.includes(nodeId));
}

/** Returns a string that is equal for two sets if they have the same nodes in the same zones. */
export function toMemberSetKey(members: readonly Member[]): string {
  return members
    .map(({ id, zone }) => `${id}/${zone}`)
    .sort()
    .join(' ');
}

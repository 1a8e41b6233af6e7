import { createPlacement, mapShared, PARTITIONS, type Member } from '../cluster/placement.js';
import type { Votes } from '../cluster/votes.js';
import { invariant } from '../invariant.js';
import { majority } from '../quorums/consistency.js';

/** What decides where keys are placed. */
export interface Roster {
  /** Ordered by id. */
  readonly members: readonly Member[];
  readonly replication: number;
}

/**
 * The agreed member list. A change takes three lists: a *planned* one has `next`, a *switched* one
 * has `before`, and a *final* one has neither. Each is made by spreading the one before, so fields
 * of later releases are kept.
 */
export interface MemberList extends Roster {
  /** 1 is the list of the first start. 0 only says whom to ask for the list. */
  readonly version: number;
  /** The placement version of each partition: the list since which it has its replicas. */
  readonly moved: readonly number[];
  /** Nodes declared dead for this change. They are not waited for, but quorums count them. */
  readonly absent: readonly string[];
  /** The nodes that a rescue has given up, with the writes that only they had. */
  readonly lost: readonly string[];
  /** All rescues so far. Lists with different rescues have diverged, and cannot be merged. */
  readonly rescues: readonly { readonly id: string; readonly lost: readonly string[] }[];
  readonly next?: Roster | undefined;
  readonly before?: Before | undefined;
}

interface Before extends Roster {
  readonly moved: readonly number[];
  /** By partition: nodes that stand in for its former replicas, because all of those are lost. */
  readonly standIns?: Readonly<Record<number, readonly Member[]>>;
}

/** The votes of one member on the list after its own. Each version is one decision. */
export interface ListVotes extends Votes {
  readonly proposal?: MemberList | undefined;
}

/** A ballot without a proposal asks for a promise. */
export interface ListBallot {
  readonly ballot: string;
  readonly proposal?: MemberList | undefined;
}

export const NO_LIST_VOTES: ListVotes = { promised: '', accepted: '' };

/** The feature that must be final before the first change. */
export const MEMBER_LIST = 'member-list';
export const MAX_MEMBERS = 100;
export const MAX_REPLICATION = 9;
export const EVERY_PARTITION: readonly number[] = Array.from({ length: PARTITIONS }, (_, at) => at);

export function firstList({ members, replication }: Roster, version = 1): MemberList {
  const moved = EVERY_PARTITION.map(() => version);
  return { version, members, replication, moved, absent: [], lost: [], rescues: [] };
}

export function idsOf(members: readonly { readonly id: string }[]): string[] {
  return members.map(({ id }) => id);
}

/** The replicas of each partition. */
export function replicasBy({ members, replication }: Roster): (readonly Member[])[] {
  const placement = createPlacement(members, replication);
  return mapShared(placement.preference, (list) =>
    list.map((at) => placement.members[at] as Member),
  );
}

/** The replicas of each partition before the switch. Empty unless the list is a switched one. */
export function formerBy({ before }: MemberList): (readonly Member[])[] {
  return before ? replicasBy(before).map((replicas, at) => before.standIns?.[at] ?? replicas) : [];
}

/** Enough of `count` that every majority has one of them: 2 of 3, 3 of 5. */
export function blockingCount(count: number): number {
  return count - majority(count) + 1;
}

/** The switched list after a planned one, or the final list after a switched one. */
export function stepAfter(list: MemberList): MemberList {
  const { members, replication, moved, next, before, lost } = list;
  invariant((next ?? before) !== undefined, 'a member change would advance that has not begun');
  const version = list.version + 1;
  if (next === undefined) {
    const final = { ...list, version, before: undefined };
    const hasLost = members.some(({ id }) => lost.includes(id));
    if (!hasLost) return { ...final, absent: [], lost: [] };
    const standIns = standInsAfter(list);
    if (Object.keys(standIns).length === 0) return withoutLost(final);
    // By a list without `before`, they would delete the last copies. So the next switch follows at once.
    const switched = stepAfter(withoutLost(list));
    return { ...switched, before: { members, replication, moved, standIns } };
  }
  const [from, to] = [list, next].map((roster) => mapShared(replicasBy(roster), nameOfSet));
  return {
    ...list,
    ...next,
    version,
    moved: moved.map((since, at) => (from?.[at] === to?.[at] ? since : version)),
    next: undefined,
    before: { members, replication, moved },
  };
}

/** The former replicas that are left of partitions whose new replicas are all lost. */
function standInsAfter(list: MemberList): Record<number, Member[]> {
  const { lost, absent } = list;
  const former = formerBy(list);
  const standIns: Record<number, Member[]> = {};
  for (const [partition, replicas] of replicasBy(list).entries()) {
    if (replicas.some(({ id }) => !lost.includes(id))) continue;
    const left = former[partition]?.filter(({ id }) => !lost.includes(id) && !absent.includes(id));
    if (left?.length) standIns[partition] = left;
  }
  return standIns;
}

/** Plans to remove the members that a rescue has given up. */
export function withoutLost(list: MemberList): MemberList {
  const members = list.members.filter(({ id }) => !list.lost.includes(id));
  return { ...list, next: { members, replication: list.replication } };
}

/** Whether `later` has all rescues of `own`. If not, the two have diverged for ever. */
export function descendsFrom(later: MemberList, own: MemberList): boolean {
  return own.rescues.every(({ id }, at) => later.rescues[at]?.id === id);
}

/** Whether a rescue after the list `own` has given up the node. */
export function isLostSince(own: MemberList, later: MemberList, nodeId: string): boolean {
  return later.rescues.slice(own.rescues.length).some(({ lost }) => lost.includes(nodeId));
}

/** Equal for the same nodes in the same zones. */
export function nameOfSet(members: readonly Member[]): string {
  return members
    .map(({ id, zone }) => `${id}/${zone}`)
    .sort()
    .join(' ');
}

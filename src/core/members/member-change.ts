// Validates an operator's membership change, and computes the member list to propose for it.
//
// A change is first *planned* (`next` is set), then *switched* (`before` is set, and data is copied
// to the new replicas), and then final. A *rescue* is a forced change that gives up on permanently
// `lost` nodes without a majority, and can lose data.

import { cellOf, dropSoleCell, formCells } from '../cluster/cells.js';
import { PARTITIONS, type Member } from '../cluster/placement.js';
import { invalidArgument, KvError } from '../errors.js';
import { invariant } from '../invariant.js';
import { majority } from '../quorums/consistency.js';
import type { Layout } from './layout.js';
import {
  blockingCount,
  EVERY_PARTITION,
  idsOf,
  MAX_MEMBERS,
  toMemberSetKey,
  computeReplicas,
  planLostRemoval,
  type MemberList,
  type Roster,
} from './member-list.js';

/**
 * An operator's request to change the member list.
 *
 * - `absent` lists nodes that are declared dead, so that the change does not wait for them.
 * - The address or zone of a new node may be empty, and is then filled in.
 * - `cells` makes the new nodes form cells, and `cell` makes the member's whole cell leave.
 */
export type MemberChange = { readonly absent: readonly string[] } & (
  | { readonly kind: 'add'; readonly nodes: readonly Member[]; readonly cells?: boolean }
  | { readonly kind: 'remove'; readonly id: string; readonly cell?: boolean }
  | { readonly kind: 'replace'; readonly id: string; readonly by: Member }
  | { readonly kind: 'zone'; readonly id: string; readonly zone: string }
  | { readonly kind: 'replication'; readonly replication: number }
  | { readonly kind: 'abort' }
  | { readonly kind: 'rescue'; readonly lost: readonly string[] }
);

/**
 * A rescue raises the list's version by this much, to exceed any versions that the lost members may
 * have chosen unnoticed.
 */
const RESCUE_VERSION_STEP = 1_000;

/** Whether the change adds or removes cells. */
export function isCellChange(change: MemberChange): boolean {
  return Boolean(change.kind === 'add' ? change.cells : change.kind === 'remove' && change.cell);
}

/**
 * Whether the change is already part of the list, or of the change that is in progress. The test is
 * that applying the change again makes no difference.
 */
export function includesChange(list: MemberList, change: MemberChange): boolean {
  if (change.kind === 'abort') return (list.next ?? list.before) === undefined;
  const targetRoster = list.next ?? list;
  if (change.kind === 'add' && change.cells) {
    const { members, replication } = targetRoster;
    // A cluster of a single cell stores no seats, so all its members count as being in a cell.
    const inCells = members.length === replication ? members : members.filter(cellOf);
    return change.nodes.every(({ id }) => idsOf(inCells).includes(id));
  }
  if (change.kind === 'replace' || change.kind === 'zone') {
    // `applyChange` ignores an unknown node, which must not look like a completed change.
    const { id } = change.kind === 'replace' ? change.by : change;
    if (!idsOf(targetRoster.members).includes(id)) return false;
  }
  const rosterWithChange = applyChange(targetRoster, change, list.version);
  return (
    toMemberSetKey(rosterWithChange.members) === toMemberSetKey(targetRoster.members) &&
    rosterWithChange.replication === targetRoster.replication
  );
}

/**
 * Returns the member list to propose for a change, or undefined if the current list already
 * includes the change. Throws a KvError if the change is not allowed. `nonce` distinguishes one
 * rescue from another.
 */
export function planMemberChange(
  layout: Layout,
  change: MemberChange,
  nonce: string,
): MemberList | undefined {
  const { list } = layout;
  const version = list.version + 1;
  if (change.kind === 'rescue') return planRescue(layout, change.lost, nonce);
  if (change.kind === 'abort') {
    if (!layout.isChanging) return undefined;
    // Only a change that is still in the planned phase, and is not part of a rescue, can be
    // aborted.
    if (list.before === undefined && list.lost.length === 0)
      return { ...list, version, next: undefined, absent: [] };
    throw createRefusedChangeError(
      'it is too late to abort',
      'Let the change complete, then undo it with another membership change.',
    );
  }
  const absent = [...new Set([...list.absent, ...change.absent])];
  if (!layout.isChanging) {
    if (includesChange(list, change)) return undefined;
    const next = applyChange(list, change, version);
    checkRoster(next);
    checkReplicaShrinkage(list, next);
    invariant(
      new Set(idsOf(next.members)).size === next.members.length,
      'a member would be listed twice, and so vote twice',
    );
    return requireCompletable({ ...list, version, next, absent });
  }
  // Another change is in progress. Example: adding n4 waits for n2, which has died, and n2 cannot
  // be removed until n4 is added. To break this deadlock, `remove n2 --dead` is accepted, but only
  // adds n2 to `absent`.
  const declaresNodeDead = 'id' in change && change.absent.includes(change.id);
  if (!declaresNodeDead && !includesChange(list, change)) {
    throw createRefusedChangeError(
      `another change is in progress: ${describeChange(list)}`,
      'See `kvctl cluster changes`.',
    );
  }
  return absent.length === list.absent.length
    ? undefined
    : requireCompletable({ ...list, version, absent });
}

/**
 * Returns the partitions that had a majority of their replicas among the `lost` nodes. Their
 * acknowledged writes may be gone.
 */
export function findEndangeredPartitions(layout: Layout, lost: readonly string[]): number[] {
  return EVERY_PARTITION.filter((partition) =>
    [layout.replicasOf(partition), layout.formerReplicasOf(partition)].some(
      (replicas) =>
        // `blockingCount(n)` is the fewest of n replicas that overlap every majority: 2 of 3.
        replicas.length > 0 && countWithout(replicas, lost) < blockingCount(replicas.length),
    ),
  );
}

/**
 * Returns the partitions whose replicas are all among the `lost` nodes. All their keys are gone.
 */
export function findLostPartitions(layout: Layout, lost: readonly string[]): number[] {
  return EVERY_PARTITION.filter(
    (partition) =>
      countWithout(
        [...layout.replicasOf(partition), ...layout.formerReplicasOf(partition)],
        lost,
      ) === 0,
  );
}

/**
 * Describes the change in progress, such as `n4 joins with 127 of 256 partitions, n2 leaves`.
 * Returns an empty string if there is none.
 */
export function describeChange(list: MemberList): string {
  const [from, to] = [list.before ?? list, list.next ?? list];
  if (from === to) return '';
  const phrases = to.members.flatMap((member) => {
    const { id, zone } = member;
    const old = from.members.find((one) => one.id === id);
    if (old !== undefined) return old.zone === zone ? [] : `${id} moves to zone ${zone}`;
    const replicaSets = computeReplicas(to).filter((set) => idsOf(set).includes(id));
    const cell = cellOf(member);
    return `${id} joins ${cell ? `${cell} ` : ''}with ${replicaSets.length} of ${PARTITIONS} partitions`;
  });
  for (const { id } of from.members)
    if (!idsOf(to.members).includes(id)) phrases.push(`${id} leaves`);
  if (from.replication !== to.replication)
    phrases.push(`the replication factor becomes ${to.replication}`);
  return phrases.join(', ');
}

export function createRefusedChangeError(message: string, advice: string): KvError {
  return new KvError('REFUSED', message, { advice: `Nothing was changed. ${advice}` });
}

/**
 * Returns the roster (the members and replication factor) after a change. Applying a change twice
 * has the same result as applying it once. `version` only serves to make a new seat name unique.
 *
 * A member's seat changes only while the member holds every partition. A change that breaks a cell
 * can therefore be undone, and releases that do not know of cells compute the same roster.
 */
export function applyChange(roster: Roster, change: MemberChange, version: number): Roster {
  const { replication } = roster;
  const members =
    change.kind === 'add' ? dropSoleCell(roster.members, replication) : roster.members;
  const byId = new Map(members.map((member) => [member.id, member]));
  if (change.kind === 'add') {
    for (const { id, address, zone } of change.nodes) {
      // A member's *seat* is the name that placement hashes to assign it partitions. It defaults to
      // the id, but a replacement inherits it. Example: n4 has replaced n1, and has the seat "n1".
      // A new node n1 would hash like n4, so it gets another seat.
      const isSeatTaken = members.some((member) => member.seat === id);
      const seat = isSeatTaken ? { seat: `${id}#${version}` } : {};
      if (!byId.has(id)) byId.set(id, { id, address, zone: zone || 'default', ...seat });
    }
    if (change.cells) {
      const added = [...byId.values()].slice(members.length);
      return { members: formCells(added, replication, members), replication };
    }
  }
  if (change.kind === 'rescue') for (const id of change.lost) byId.delete(id);
  const old = 'id' in change ? byId.get(change.id) : undefined;
  if (old !== undefined) {
    if (change.kind === 'remove' && change.cell)
      return { members: dropSoleCell(withoutCellOf(old, members), replication), replication };
    if (change.kind === 'replace') {
      const { id, address } = change.by;
      if (byId.has(id)) throw invalidArgument('with', `${id} is already a member`);
      byId.set(id, { id, address, zone: old.zone, seat: old.seat ?? old.id });
    }
    if (change.kind === 'zone') byId.set(old.id, { ...old, zone: change.zone });
    // For `remove` and `replace`, the old member leaves.
    else byId.delete(old.id);
  }
  return {
    members: [...byId.values()].sort((a, b) => (a.id < b.id ? -1 : 1)),
    replication: change.kind === 'replication' ? change.replication : replication,
  };
}

function withoutCellOf(member: Member, members: readonly Member[]): Member[] {
  const cell = cellOf(member);
  if (cell !== undefined) return members.filter(({ seat }) => seat !== cell);
  throw createRefusedChangeError(
    `${member.id} is not in a cell`,
    'To remove only this node, leave out --cell.',
  );
}

function checkRoster({ members }: Roster): void {
  if (members.length === 0)
    throw createRefusedChangeError(
      'the last member cannot be removed',
      'Replace it, or add another node first.',
    );
  if (members.length > MAX_MEMBERS)
    throw invalidArgument('members', `${members.length}, the limit is ${MAX_MEMBERS}`);
}

/**
 * Rejects a change that shrinks a partition's replica set by two or more, overall or in one zone. A
 * majority of the remaining replicas could then lack an acknowledged write.
 */
function checkReplicaShrinkage(from: Roster, to: Roster): void {
  const after = computeReplicas(to);
  for (const [partition, former] of computeReplicas(from).entries()) {
    // The empty zone stands for all zones together.
    for (const zone of ['', ...former.map((member) => member.zone)]) {
      const count = (replicas: readonly Member[] = []): number =>
        replicas.filter((member) => zone === '' || member.zone === zone).length;
      if (count(former) - count(after[partition]) < 2) continue;
      throw createRefusedChangeError(
        `partition ${partition} would lose two replicas at once${zone && ` in zone ${zone}`}`,
        'Make the change in smaller steps: one node, or one replica, at a time.',
      );
    }
  }
}

/**
 * Returns the list, or throws if its planned change could never complete without the nodes that
 * were declared dead.
 */
function requireCompletable(list: MemberList): MemberList {
  const { next, absent } = list;
  if (next === undefined || list.lost.length > 0) return list;
  // Each partition needs enough live old replicas to overlap every majority, so that all
  // acknowledged writes can be copied. The new roster needs live majorities.
  const isPossible =
    computeReplicas(list).every((set) => countWithout(set, absent) >= blockingCount(set.length)) &&
    hasMajorities(next, absent);
  if (isPossible) return list;
  throw createRefusedChangeError(
    `too few replicas are left without ${absent.join(', ')}`,
    'Start them, or abort the change if one is in progress. If they are permanently lost, see `kvctl cluster rescue --help`.',
  );
}

/**
 * Returns the list that gives up on the `namedIds` nodes, or undefined if none of them is still
 * active. `id` identifies this rescue.
 */
function planRescue(
  layout: Layout,
  namedIds: readonly string[],
  id: string,
): MemberList | undefined {
  const { list } = layout;
  if (!namedIds.some((nodeId) => layout.has(nodeId))) return undefined;
  const lost = [...new Set([...list.lost, ...namedIds])];
  if (countWithout(list.members, lost) === 0) {
    throw createRefusedChangeError(
      'no member would be left',
      'Start one under its old name, with an empty folder and --seeds.',
    );
  }
  // A rescue is allowed only if `remove --dead` would be refused. That happens if a majority is
  // missing in the current roster, in the planned one, or after the removal of any one lost node.
  const rostersAfterRemoval = lost.map((nodeId) =>
    applyChange(list, { kind: 'remove', id: nodeId, absent: [] }, /* version */ 0),
  );
  const isNeeded = [list, list.next ?? list, ...rostersAfterRemoval].some(
    (roster) => !hasMajorities(roster, lost),
  );
  if (!isNeeded && findEndangeredPartitions(layout, lost).length === 0) {
    throw createRefusedChangeError(
      'no rescue is needed: enough members are left',
      `Use \`kvctl cluster remove ${namedIds[0]} --dead${namedIds.length > 1 ? ` --absent ${namedIds.slice(1).join()}` : ''}\`.`,
    );
  }
  const rescues = [...list.rescues, { id, lost }];
  const rescuedList = { ...list, version: list.version + RESCUE_VERSION_STEP, lost, rescues };
  // A change that has been switched must complete first. Its final list then plans the removal.
  return list.before === undefined ? planLostRemoval(rescuedList) : rescuedList;
}

/**
 * Whether the members, and each partition's replicas, still have a majority without the given
 * nodes.
 */
function hasMajorities(roster: Roster, without: readonly string[]): boolean {
  return [roster.members, ...computeReplicas(roster)].every(
    (set) => countWithout(set, without) >= majority(set.length),
  );
}

function countWithout(members: readonly Member[], ids: readonly string[]): number {
  return members.filter(({ id }) => !ids.includes(id)).length;
}

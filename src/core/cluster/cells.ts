// Forms and lists cells. A cell is a set of members that hold the same partitions, and share none
// with other members. The members of a cell have the same seat, and so the same placement score for
// every partition. Placement therefore keeps them together without knowing of cells.

import { KvError } from '../errors.js';
import { createPlacement, type Member, type Placement } from './placement.js';

export interface Cell {
  /** The seat that its members share, such as `cell:2`. */
  readonly name: string;
  readonly members: readonly Member[];
}

/** No node id contains a colon, so no other seat starts like this. */
const SEAT_PREFIX = 'cell:';

/** Returns the name of the member's cell, or undefined if it is in none. */
export function cellOf({ seat }: Member): string | undefined {
  return seat !== undefined && isCellName(seat) ? seat : undefined;
}

export function isCellName(name: string): boolean {
  return name.startsWith(SEAT_PREFIX);
}

/** Lists the cells by number, including those that lack members. */
export function listCells(members: readonly Member[]): Cell[] {
  return [...new Set(members.flatMap((member) => cellOf(member) ?? []))]
    .sort(compareNaturally)
    .map((name) => ({ name, members: members.filter(({ seat }) => seat === name) }));
}

/** Whether each partition has several replicas, all in one cell. */
export function hasWholeCells(placement: Placement): boolean {
  return placement.replicas > 1 && listSplitSeats(placement).length === 0;
}

/** Returns the first replica's seat for each partition whose replicas do not share a seat. */
function listSplitSeats({ members, preference }: Placement): (string | undefined)[] {
  const seatAt = (index = 0): string | undefined => members[index]?.seat;
  const sharesSeat = (list: readonly number[]): boolean =>
    list.every((index) => seatAt(index) !== undefined && seatAt(index) === seatAt(list[0]));
  return preference.filter((list) => !sharesSeat(list)).map(([first]) => seatAt(first));
}

/**
 * Returns `existing` and `added` in whole cells, ordered by id. The added nodes first fill the
 * cells that lack members. Throws a REFUSED KvError with the reason if that is impossible.
 *
 * Each initial member computes this by itself, and all must agree. The result for a new cluster
 * must therefore never change between releases.
 */
export function formCells(
  added: readonly Member[],
  replication: number,
  existing: readonly Member[] = [],
): Member[] {
  // Existing members that all hold every partition become the first cell. Their new seat moves no
  // data.
  const seated =
    existing.length > replication
      ? existing
      : existing.map((member) => ({ ...member, seat: `${SEAT_PREFIX}1` }));
  checkCounts(seated, added.length, replication);
  const cells = new Map(listCells(seated).map(({ name, members }) => [name, [...members]]));
  const waiting = added.toSorted((a, b) => compareNaturally(a.id, b.id));
  const fill = (cell: Member[]): Member[] => {
    while (cell.length < replication) {
      // The members of all cells that are not full yet.
      const inUnfilledCells = [...cells.values()]
        .filter(({ length }) => length < replication)
        .flat();
      cell.push(takeNextMember(waiting, cell, inUnfilledCells));
    }
    return cell;
  };
  for (const cell of cells.values()) fill(cell);
  for (let number = 1; waiting.length > 0; number++)
    if (!cells.has(SEAT_PREFIX + number)) cells.set(SEAT_PREFIX + number, fill([]));
  const members = [...cells].flatMap(([seat, cell]) => cell.map((one) => ({ ...one, seat })));
  const placement = createPlacement(members, replication);
  if (hasWholeCells(placement)) return dropSoleCell(placement.members, replication);
  // Placement spreads replicas over zones, which has split the cells whose zones are uneven.
  const split = listSplitSeats(placement);
  const zones = [...cells]
    .filter(([seat]) => split.includes(seat))
    .map(([, cell]) => cell.map(({ id, zone }) => `${id}/${zone}`));
  throw cannotFormCells(
    `the zones of ${zones.map((cell) => `(${cell.join(', ')})`).join(', ')} are uneven`,
    `Spread the nodes of each cell evenly over ${[...new Set(members.map(({ zone }) => zone))].join(', ')}`,
    seated,
  );
}

/**
 * Removes the seats if the members form a single cell. Such a cluster is an ordinary one, and can
 * grow with or without cells.
 */
export function dropSoleCell(members: readonly Member[], replication: number): Member[] {
  if (members.length > replication || !members.some(cellOf)) return [...members];
  return members.map(({ seat: _seat, ...member }) => member);
}

/** Returns how many nodes it takes to fill the cells that lack members. */
export function countVacancies(members: readonly Member[], replication: number): number {
  return listCells(members).reduce(
    (sum, cell) => sum + Math.max(replication - cell.members.length, 0),
    0,
  );
}

function checkCounts(existing: readonly Member[], added: number, replication: number): void {
  if (replication === 1) throw cannotFormCells('the replication factor is 1', 'Raise it', existing);
  const outside = existing.filter((member) => cellOf(member) === undefined).map(({ id }) => id);
  if (outside.length > 0) {
    throw outside.length === existing.length
      ? cannotFormCells(
          `the cluster already has ${outside.length} members without cells`,
          `Shrink it to ${replication} members first`,
          existing,
        )
      : cannotFormCells(
          `no cell includes ${outside.join(', ')}`,
          'Remove each such member first',
          existing,
        );
  }
  const vacancies = countVacancies(existing, replication);
  if (added >= vacancies && (added - vacancies) % replication === 0) return;
  // The three smallest numbers of new nodes that would work, for the error message.
  const counts = [0, 1, 2].map((cells) => (vacancies || replication) + cells * replication);
  throw cannotFormCells(
    `whole cells of ${replication} take ${counts.join(', ')}, ... new nodes, not ${added}`,
    'Name that many',
    existing,
  );
}

/**
 * Removes from `waiting` the node that should join `cell` next, and returns it. It prefers the zone
 * with the fewest members in the cell, then the zone with the most nodes still to place, then the
 * first node. So if consecutive nodes have alternating zones, a cell gets consecutive nodes.
 */
function takeNextMember(
  waiting: Member[],
  cell: readonly Member[],
  inUnfilledCells: readonly Member[],
): Member {
  const unplaced = [...waiting, ...inUnfilledCells];
  const compare = (a: Member, b: Member): number =>
    countInZoneOf(a, cell) - countInZoneOf(b, cell) ||
    countInZoneOf(b, unplaced) - countInZoneOf(a, unplaced);
  const best = waiting.reduce((a, b) => (compare(a, b) > 0 ? b : a));
  waiting.splice(waiting.indexOf(best), 1);
  return best;
}

function countInZoneOf({ zone }: Member, members: readonly Member[]): number {
  return members.filter((member) => member.zone === zone).length;
}

/** Orders `n9` before `n10`. Unlike `Intl.Collator`, it is the same on every machine. */
function compareNaturally(a: string, b: string): number {
  return toSortKey(a) < toSortKey(b) ? -1 : 1;
}

function toSortKey(name: string): string {
  // Padding makes numbers compare by value. A node id has at most 64 characters.
  return `${name.replace(/\d+/g, (digits) => digits.padStart(64, '0'))} ${name}`;
}

function cannotFormCells(reason: string, remedy: string, existing: readonly Member[]): KvError {
  // In a cluster that has several cells, nodes that join without --cells would break them, so do
  // not advise that.
  const alternative = listCells(existing).length > 1 ? '' : ', or leave out --cells';
  return new KvError('REFUSED', `cells cannot be formed: ${reason}`, {
    advice: `Nothing was changed. ${remedy}${alternative}.`,
  });
}

import type { Member } from '../cluster/placement.js';
import type { Layout } from './layout.js';
import { EVERY_PARTITION, idsOf, type MemberList } from './member-list.js';

/**
 * What a node is for one partition.
 *
 * - `none`: no replica. Records that it still has are deleted.
 * - `ahead`: it will join at the switch, and copies ahead.
 * - `arriving`: it has joined, and is not filled yet. It has never answered for the partition.
 * - `lacking`: it is a replica, but has lost its data or missed a change.
 * - `held`: it serves.
 * - `left`: it has left at the switch, and is a source until the change is over.
 */
export type Place = (typeof PLACES)[number];
export const PLACES = ['none', 'ahead', 'arriving', 'lacking', 'held', 'left'] as const;

/** `place` for all partitions of which the node is a replica, and `none` for the others. */
export function placesOf(layout: Layout, nodeId: string, place: Place): Place[] {
  return EVERY_PARTITION.map((partition) =>
    idsOf(layout.replicasOf(partition)).includes(nodeId) ? place : 'none',
  );
}

/** The places of a node that goes from one list to a later one, however many it has missed. */
export function placesAfter(
  places: readonly Place[],
  from: MemberList,
  to: Layout,
  nodeId: string,
): Place[] {
  const isAmong = (members: readonly Member[]): boolean => idsOf(members).includes(nodeId);
  return places.map((place, partition) => {
    const since = from.moved[partition];
    const isMoving = to.isMoving(partition);
    if (since === to.list.moved[partition]) {
      if (place === 'ahead') return isAmong(to.plannedOf(partition)) ? place : 'none';
      if (place === 'left' && !isMoving) return 'none';
      return place === 'arriving' && !isMoving ? 'lacking' : place;
    }
    const standsIn = place === 'left' && isAmong(to.formerOf(partition));
    const hasHeld = (place === 'held' || standsIn) && since === to.list.before?.moved[partition];
    if (!isAmong(to.replicasOf(partition))) return hasHeld ? 'left' : 'none';
    if (hasHeld) return 'held';
    return isMoving && !isAmong(to.formerOf(partition)) ? 'arriving' : 'lacking';
  });
}

export function isUnfilled(place: Place | undefined): boolean {
  return place === 'arriving' || place === 'lacking';
}

export function isSource(place: Place | undefined): boolean {
  return place === 'held' || place === 'left';
}

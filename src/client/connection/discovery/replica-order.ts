import { cellOf } from '../../../core/cluster/cells.js';
import type { Placement } from '../../../core/cluster/placement.js';

/**
 * Returns, for each partition, the order in which the SDK tries its replicas. It applies to plain
 * requests, which any replica can coordinate equally well, and aims to spread them evenly.
 *
 * Without cells, the order is the partition's *preference list*: the indexes of its replicas in
 * `members`, as placement has ranked them.
 *
 * All preference lists of a cell start with the same member, which would get all requests. So the
 * lists are rotated, and the members take turns at being first. A cell with too few members borrows
 * replicas from another cell. Those come last, because they also serve their own cell.
 */
export function computeReplicaOrder({ members, preference }: Placement): Placement['preference'] {
  const cells = members.map(cellOf);
  const rotations = new Map<string, number>();
  return preference.map((list) => {
    const cell = cells[list[0] as number];
    if (cell === undefined) return list;
    const own = list.filter((index) => cells[index] === cell);
    const borrowed = list.filter((index) => cells[index] !== cell);
    const rotation = (rotations.get(cell) ?? 0) % own.length;
    rotations.set(cell, rotation + 1);
    return [...own.slice(rotation), ...own.slice(0, rotation), ...borrowed];
  });
}

import { cellOf } from '../../../core/cluster/cells.js';
import type { Placement } from '../../../core/cluster/placement.js';

/**
 * Returns, for each partition, the order in which the SDK tries its replicas for requests that need
 * no common coordinator. Without cells, that is the preference list.
 *
 * One member leads all the preference lists of its cell, so here the members take turns. A replica
 * that a short cell borrows from another comes last, because it has that cell's requests to serve.
 */
export function computeReplicaOrder({ members, preference }: Placement): Placement['preference'] {
  const cells = members.map(cellOf);
  const turns = new Map<string, number>();
  return preference.map((list) => {
    const cell = cells[list[0] as number];
    if (cell === undefined) return list;
    const own = list.filter((index) => cells[index] === cell);
    const borrowed = list.filter((index) => cells[index] !== cell);
    const turn = (turns.get(cell) ?? 0) % own.length;
    turns.set(cell, turn + 1);
    return [...own.slice(turn), ...own.slice(0, turn), ...borrowed];
  });
}

// What the preview of a membership change says about cells. These functions compare only the
// rosters (members and replication factor) before and after the change, so they work even if no
// node returns its status. Cells are whole if all replicas of each partition are in one cell.

import { cellOf, formCells, listCells } from '../../../src/core/cluster/cells.js';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import { KvError } from '../../../src/core/errors.js';
import type { MemberChange } from '../../../src/core/members/member-change.js';
import { computeReplicas, idsOf, type Roster } from '../../../src/core/members/member-list.js';
import { findCellProblem } from '../../admin/findings/cell-findings.js';

/** Warns if the change leaves cells that are not whole, and states the resulting load. */
export function listCellWarnings(before: Roster, after: Roster, change: MemberChange): string[] {
  const problem = findCellProblem(after);
  if (problem === undefined) return [];
  const warning = `The cells will not be whole: ${describeLoad(before, after)}`;
  // Every member is in a cell, but the new nodes are added without --cells.
  if (change.kind === 'add' && !change.cells && before.members.every(cellOf))
    return [
      `${warning} ${problem.sentence} Use \`kvctl cluster add --cells NODE...\` instead. If the change has already run, see \`kvctl doctor\`.`,
    ];
  // The cells are whole now, and the change removes a single node from one.
  const alternative =
    change.kind === 'remove' && !change.cell && findCellProblem(before) === undefined
      ? ` To keep the cells whole, use \`kvctl cluster replace ${change.id} --with NODE\` instead.`
      : '';
  return [`${warning}${alternative} After this change: ${problem.sentence} ${problem.advice}`];
}

/** Suggests `--cells` if the nodes that are added without it could form cells. */
export function suggestCells(before: Roster, after: Roster, change: MemberChange): string[] {
  if (change.kind !== 'add' || change.cells) return [];
  const added = after.members.filter(({ id }) => !idsOf(before.members).includes(id));
  try {
    const { length } = listCells(formCells(added, after.replication, before.members));
    if (length === 0) return [];
    return [
      `With --cells, the cluster would have ${length} whole cells, whose nodes hold the same partitions. A node can join a cell only when it is added. See \`kvctl cluster add --help\`.`,
    ];
  } catch (error) {
    // `formCells` throws if the added nodes cannot form cells.
    if (error instanceof KvError) return [];
    throw error;
  }
}

/** Names the fullest nodes after the change, and the empty ones. */
function describeLoad(before: Roster, after: Roster): string {
  const counts = countPartitionsByMember(after);
  const listHolders = (count: number): string =>
    idsOf(after.members.filter((_, index) => counts[index] === count)).join(', ');
  const most = Math.max(...counts);
  const empty = counts.includes(0) ? `, and ${listHolders(0)} none` : '';
  return `${listHolders(most)} would hold ${most} of ${PARTITIONS} partitions${empty} (the fullest node now holds ${Math.max(...countPartitionsByMember(before))}).`;
}

function countPartitionsByMember(roster: Roster): number[] {
  const holders = computeReplicas(roster).flatMap(idsOf);
  return roster.members.map(({ id }) => holders.filter((holder) => holder === id).length);
}

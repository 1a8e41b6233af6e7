// Describes cells that are not whole, for `doctor` and for the preview of a membership change.
// Cells are whole if all replicas of each partition are in one cell. That needs every member in a
// cell, and every cell with one member per replica, spread evenly over the zones. A roster is the
// members plus the replication factor.

import {
  cellOf,
  countVacancies,
  hasWholeCells,
  listCells,
} from '../../../src/core/cluster/cells.js';
import { createPlacement } from '../../../src/core/cluster/placement.js';
import { idsOf, type Roster } from '../../../src/core/members/member-list.js';
import { formatItems, joinNames } from '../../output/format.js';
import type { ClusterStatus } from '../cluster-status.js';
import type { Finding } from '../verdict.js';

const EFFECT = 'so partitions span cells, which makes load uneven and transactions slower';

export function checkCells({ cluster }: ClusterStatus): Finding[] {
  const problem = findCellProblem({
    members: cluster.members,
    replication: cluster.replicationFactor,
  });
  // `trouble` is the problem's code. `node` is empty, because no single node is at fault.
  return problem ? [{ trouble: 'cell-not-whole', node: '', ...problem }] : [];
}

/** Returns the problem that must be fixed first, or undefined if there is none. */
export function findCellProblem(roster: Roster): Pick<Finding, 'sentence' | 'advice'> | undefined {
  const placement = createPlacement(roster.members, roster.replication);
  // `replicas` is the number of replicas per partition. `preference` lists each partition's
  // replicas, as indexes into `members`.
  const { members, replicas, preference } = placement;
  const cells = listCells(members);
  // If every member holds every partition, cells make no difference.
  if (cells.length === 0 || members.length === replicas) return undefined;
  const outside = idsOf(members.filter((member) => cellOf(member) === undefined));
  if (outside.length > 0) {
    return {
      sentence: `No cell includes ${joinNames(outside)}, ${EFFECT}.`,
      advice: `Remove each such node, as in \`kvctl cluster remove ${outside[0]}\`. To grow, add nodes with --cells.`,
    };
  }
  const short = cells.filter((cell) => cell.members.length < replicas);
  if (short.length > 0) {
    const sizes = short.map((cell) => `${cell.name} has ${cell.members.length} of ${replicas}`);
    const removal =
      short.length < cells.length
        ? ` Or remove the rest of the cell: \`kvctl cluster remove ${short[0]?.members[0]?.id} --cell\`.`
        : '';
    return {
      sentence: `${joinNames(sizes)} members, ${EFFECT}.`,
      advice: `Add ${formatItems(countVacancies(members, replicas), 'node')} with \`kvctl cluster add --cells NODE...\`.${removal}`,
    };
  }
  if (replicas > 1 && !hasWholeCells(placement)) {
    const zones = cells.map(
      (cell) => `${cell.name} is in ${cell.members.map(({ zone }) => zone).join(', ')}`,
    );
    return {
      sentence: `A cell is not spread evenly over the zones, ${EFFECT}: ${zones.join('; ')}.`,
      advice: 'Give all cells the same zones with `kvctl cluster zone NODE ZONE`.',
    };
  }
  const idle = idsOf(
    members.filter((_, index) => !preference.some((list) => list.includes(index))),
  );
  if (idle.length === 0) return undefined;
  return {
    sentence: `No partition is on ${joinNames(idle)}, because a cell needs only ${formatItems(replicas, 'member')}.`,
    advice: `Remove each such node, as in \`kvctl cluster remove ${idle[0]}\`, or raise the replication factor.`,
  };
}

// What the preview of a membership change says about cells. It needs only the two rosters, so it
// does not depend on any node's status.

import { cellOf, formCells, hasWholeCells, listCells } from '../../../src/core/cluster/cells.js';
import { createPlacement, PARTITIONS } from '../../../src/core/cluster/placement.js';
import { KvError } from '../../../src/core/errors.js';
import type { MemberChange } from '../../../src/core/members/member-change.js';
import { computeReplicas, idsOf, type Roster } from '../../../src/core/members/member-list.js';

interface Defect {
  readonly problem: string;
  readonly advice: string;
}

/** Warns if the change leaves cells that are not whole, and states the resulting load. */
export function listCellWarnings(before: Roster, after: Roster, change: MemberChange): string[] {
  const defects = findDefects(after);
  if (defects.length === 0) return [];
  const problems = defects.map(({ problem }) => problem).join('; ');
  const advice = new Set(defects.map((defect) => defect.advice));
  if (change.kind === 'remove' && !change.cell && findDefects(before).length === 0)
    advice.add(
      `To keep the cells whole, use \`kvctl cluster replace ${change.id} --with NODE\` or \`kvctl cluster remove --cell ${change.id}\` instead.`,
    );
  return [
    [`The cells will not be whole: ${problems}.`, describeLoad(before, after), ...advice].join(' '),
  ];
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
    if (error instanceof KvError) return [];
    throw error;
  }
}

function findDefects({ members, replication }: Roster): Defect[] {
  const cells = listCells(members);
  // If every member holds every partition, seats make no difference.
  if (cells.length === 0 || members.length <= replication) return [];
  const defects = members
    .filter((member) => cellOf(member) === undefined)
    .map(({ id }) => ({
      problem: `${id} is in no cell`,
      advice: 'Remove each node that is in no cell, and add nodes only with --cells.',
    }));
  for (const { name, members: cell } of cells) {
    if (cell.length === replication) continue;
    defects.push({
      problem: `${name} has size ${cell.length} instead of ${replication}`,
      advice:
        cell.length < replication
          ? 'Afterwards, `kvctl cluster add --cells NODE...` fills the cells.'
          : 'Afterwards, remove each node that holds no partitions.',
    });
  }
  if (defects.length > 0 || replication === 1) return defects;
  if (hasWholeCells(createPlacement(members, replication))) return [];
  const advice = 'Use `kvctl cluster zone` to spread each cell evenly over the zones.';
  return [{ problem: 'their zones differ', advice }];
}

/** Names the fullest nodes after the change, and the empty ones. */
function describeLoad(before: Roster, after: Roster): string {
  const counts = countPartitions(after);
  const listHolders = (count: number): string =>
    idsOf(after.members.filter((_, index) => counts[index] === count)).join(', ');
  const most = Math.max(...counts);
  const empty = counts.includes(0) ? `, and ${listHolders(0)} none` : '';
  return `${listHolders(most)} would hold ${most} of ${PARTITIONS} partitions${empty} (the fullest node now holds ${Math.max(...countPartitions(before))}).`;
}

function countPartitions(roster: Roster): number[] {
  const holders = computeReplicas(roster).flatMap(idsOf);
  return roster.members.map(({ id }) => holders.filter((holder) => holder === id).length);
}

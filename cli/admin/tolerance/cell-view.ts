// Summarizes each cell for `kvctl cluster status` and the web console.

import { listCells } from '../../../src/core/cluster/cells.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { renderWrappedTable } from '../../output/fitted-table.js';
import { numberColumn } from '../../output/output.js';
import { listReplicaIdSets, type ClusterStatus } from '../cluster-status.js';
import type { CellRow } from '../view-types.js';

export function buildCellRows(status: ClusterStatus): CellRow[] {
  const serving = idsOf(status.nodes.filter(({ report }) => report?.state === 'serving'));
  const replicaIdSets = listReplicaIdSets(status);
  return listCells(status.cluster.members).map((cell) => {
    const members = idsOf(cell.members);
    // A complete cell has one member per replica, so a missing member counts as not serving.
    const completeSize = Math.max(members.length, status.cluster.replicationFactor);
    const partitionCounts = members.map(
      (id) => replicaIdSets.filter((ids) => ids.includes(id)).length,
    );
    const [fewest, most] = [Math.min(...partitionCounts), Math.max(...partitionCounts)];
    return {
      name: cell.name,
      members,
      serving: `${members.filter((id) => serving.includes(id)).length} of ${completeSize}`,
      partitions: fewest === most ? `${most}` : `${fewest} to ${most}`,
    };
  });
}

export function renderCells(rows: readonly CellRow[]): string {
  return renderWrappedTable<CellRow>(
    [
      { title: 'CELL', cell: ({ name }) => name },
      {
        title: 'MEMBERS',
        cell: ({ members }) => members.join(', '),
        items: ({ members }) => members,
      },
      numberColumn('SERVING', ({ serving }) => serving),
      numberColumn('PARTITIONS', ({ partitions }) => partitions),
    ],
    rows,
  );
}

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
    return {
      name: cell.name,
      members,
      serving: `${members.filter((id) => serving.includes(id)).length} of ${members.length}`,
      partitions: replicaIdSets.filter((ids) => ids.some((id) => members.includes(id))).length,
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
      numberColumn('PARTITIONS', ({ partitions }) => String(partitions)),
    ],
    rows,
  );
}

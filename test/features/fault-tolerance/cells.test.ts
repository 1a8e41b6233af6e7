// Tests what kvctl says about cells, on constructed statuses. With three replicas, a cell is whole
// if it has three members in different zones. `buildStatus('abcabc', 3)` describes six nodes, with
// one letter for the zone of each, and three replicas.

import { beforeAll, expect, test } from 'vitest';
import type { ClusterStatus } from '../../../cli/admin/cluster-status.js';
import { checkCells } from '../../../cli/admin/findings/cell-findings.js';
import { checkStop } from '../../../cli/admin/tolerance/stop-check.js';
import { renderStatus } from '../../../cli/commands/cluster/status.js';
import { formCells } from '../../../src/core/cluster/cells.js';
import { applyChange, type MemberChange } from '../../../src/core/members/member-change.js';
import { NO_REQUIRED_LEVEL, buildStatus, sampleRealStatus, withNodesDown } from './statuses.js';

beforeAll(sampleRealStatus);

/** The status of six nodes in the cells n1 to n3 and n4 to n6, after these membership changes. */
function twoCellsAfter(...changes: MemberChange[]): ClusterStatus {
  const { cluster, nodes } = buildStatus('abcabc', 3);
  let roster = { members: formCells(cluster.members, 3) as typeof cluster.members, replication: 3 };
  for (const change of changes) roster = applyChange(roster, change, /* version */ 2);
  return {
    cluster: { ...cluster, members: roster.members, replicationFactor: roster.replication },
    nodes,
  };
}

const add = (cells: boolean, ...ids: string[]): MemberChange => ({
  kind: 'add',
  nodes: ids.map((id) => ({ id, address: `${id}:1`, zone: 'c' })),
  cells,
  absent: [],
});
const remove = (id: string, cell = false): MemberChange => ({
  kind: 'remove',
  id,
  cell,
  absent: [],
});
const moveTo = (zone: string): MemberChange => ({ kind: 'zone', id: 'n6', zone, absent: [] });
const replicate = (replication: number): MemberChange => ({
  kind: 'replication',
  replication,
  absent: [],
});

test('status lists cells only if there are any', () => {
  // The columns are the cell, its members, how many of them are up, and the partitions per member.
  expect(renderStatus(withNodesDown(twoCellsAfter(), ['n5']))).toMatch(
    /cell:1 +n1, n2, n3 +3 of 3 +\d+\ncell:2 +n4, n5, n6 +2 of 3/,
  );
  expect(renderStatus(buildStatus('abcabc', 3))).not.toMatch(/CELL|has key groups/);
});

test('status shows that one cell lacks a member, and that the members of the other have uneven loads', () => {
  // cell:2 has 122 of the 256 partitions, and cell:1 has 134. The missing replicas of cell:2 go to
  // cell:1.
  expect(renderStatus(twoCellsAfter(remove('n6')))).toMatch(
    /3 of 3 +134 to 256\ncell:2 +n4, n5 +2 of 3 +122\n/,
  );
});

test('one node of each cell may stop, and a refusal names the cell', () => {
  expect(checkStop(twoCellsAfter(), ['n1', 'n5'], NO_REQUIRED_LEVEL).answer).toBe('yes');
  expect(
    checkStop(withNodesDown(twoCellsAfter(), ['n4']), ['n1', 'n5'], NO_REQUIRED_LEVEL).reason,
  ).toContain('of the keys (in cell:2), because n4');
});

// Each row has a part of the advice, the change that breaks the cells, and the advised changes.
test.for<[string, MemberChange, MemberChange[]]>([
  ['Add 1 node', remove('n6'), [add(/* cells */ true, 'n7')]],
  ['remove n4 --cell', remove('n6'), [remove('n4', /* cell */ true)]],
  ['remove n7', add(/* cells */ false, 'n7'), [remove('n7')]],
  ['cluster zone', moveTo('a'), [moveTo('c')]],
  ['Add 2 nodes', replicate(4), [add(/* cells */ true, 'n7', 'n8')]],
  ['remove n3', replicate(2), [remove('n3'), remove('n6')]],
  ['raise the replication factor', replicate(2), [replicate(3)]],
])('following the advice "%s" makes the cells whole again', ([advice, damage, remedy]) => {
  expect(checkCells(twoCellsAfter(damage))[0]?.advice).toContain(advice);
  expect(checkCells(twoCellsAfter(damage, ...remedy))).toEqual([]);
});

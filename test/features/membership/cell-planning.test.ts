// How membership changes form and keep cells, and what kvctl says about them. No cluster runs here.
// Zones are written as one letter per node: 'aab' means n1 and n2 in zone a, and n3 in zone b.
//
// Cells are *whole* if the members of each cell hold exactly the same partitions. `addingCells` is
// `kvctl cluster add --cells`, with each node as `ID` or `ID/ZONE`. `replicating` changes the
// replication factor.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { listCellWarnings, suggestCells } from '../../../cli/commands/cluster/cell-preview.js';
import { cellOf, formCells, hasWholeCells, listCells } from '../../../src/core/cluster/cells.js';
import { createPlacement, PARTITIONS, type Member } from '../../../src/core/cluster/placement.js';
import { KvError } from '../../../src/core/errors.js';
import { Layout } from '../../../src/core/members/layout.js';
import {
  includesChange,
  planMemberChange,
  type MemberChange,
} from '../../../src/core/members/member-change.js';
import {
  computeReplicas,
  createInitialList,
  idsOf,
  type Roster,
} from '../../../src/core/members/member-list.js';
import {
  adding,
  addingCells,
  removing,
  removingCell,
  replacing,
  replicating,
} from './changing-cluster.js';

/** The nodes n1, n2, ..., with one letter for the zone of each. */
const nodesIn = (zones: string): Member[] =>
  zones.split('').map((zone, at) => ({ id: `n${at + 1}`, address: '', zone }));
const withoutCells = (zones: string, replication = 3): Roster => ({
  members: nodesIn(zones),
  replication,
});
const inCells = (zones: string, replication = 3): Roster => ({
  members: formCells(nodesIn(zones), replication),
  replication,
});
const moving = (id: string, zone: string): MemberChange => ({ kind: 'zone', id, zone, absent: [] });
const isWhole = ({ members, replication }: Roster) =>
  hasWholeCells(createPlacement(members, replication));
const formatCells = ({ members }: Roster): string =>
  listCells(members)
    .map((cell) => idsOf(cell.members).join(' '))
    .join(' | ');

/** Returns the membership that results from the changes. */
function afterChanges(first: Roster, ...changes: MemberChange[]): Roster {
  return changes.reduce(
    (roster, change) =>
      planMemberChange(new Layout(createInitialList(roster)), change, '')?.next ?? roster,
    first,
  );
}

const TWO_CELLS = inCells('aaaaaa');

describe('forming cells', () => {
  // Initial members of different releases must agree, so these results can never change.
  test.each([
    ['aaa', ''],
    ['aaaaaaaaaaaa', 'n1 n2 n3 | n4 n5 n6 | n7 n8 n9 | n10 n11 n12'],
    ['abcdabcdabcd', 'n1 n2 n3 | n4 n5 n6 | n7 n8 n9 | n10 n11 n12'],
    ['abcabc', 'n1 n2 n3 | n4 n5 n6'],
    ['ababab', 'n1 n2 n3 | n4 n5 n6'],
    ['abcdef', 'n1 n2 n3 | n4 n5 n6'],
    ['aabbcc', 'n1 n3 n5 | n2 n4 n6'],
    ['aaaabb', 'n1 n2 n5 | n3 n4 n6'],
  ])('nodes in the zones %s form "%s", in whatever order they are named', (zones, cells) => {
    expect(formatCells(inCells(zones))).toBe(cells);
    expect(formCells(nodesIn(zones).toReversed(), 3)).toEqual(inCells(zones).members);
  });

  test('a cluster that grows gets the cells of one that starts at that size', () => {
    const grown = afterChanges(
      withoutCells('a'),
      addingCells('n2/b n3/c n4/a n5/b n6/c'),
      addingCells('n7/a n8/b n9/c'),
    );
    expect(grown).toEqual(inCells('abcabcabc'));
  });

  test('each new node fills the cell that lacks its zone', () => {
    const short = afterChanges(inCells('abcabd'), removing('n3'), removing('n5'));
    expect(formatCells(afterChanges(short, addingCells('n7/c n8/d')))).toBe('n1 n2 n8 | n4 n6 n7');
  });

  test.each([
    // n5 is named twice, and counts once.
    ['take 3, 6, 9, ... new nodes, not 2', withoutCells('aaa'), addingCells('n4 n5 n5')],
    [
      'take 1, 4, 7, ... new nodes, not 3',
      afterChanges(TWO_CELLS, removing('n6')),
      addingCells('n7 n8 n9'),
    ],
    ['zones of (n4/a, n6/b, n5/a) are uneven', withoutCells('abc'), addingCells('n4/a n5/a n6/b')],
    ['already has 6 members without cells', withoutCells('aaaaaa'), addingCells('n4 n5 n6')],
    ['no cell includes n7', afterChanges(TWO_CELLS, adding('n7')), addingCells('n8 n9')],
    ['the replication factor is 1', withoutCells('a', 1), addingCells('n2')],
    ['n4 is not in a cell', withoutCells('aaaa'), removingCell('n4')],
    ['too few replicas are left', TWO_CELLS, removingCell('n4', /* dead */ 'n4', 'n5')],
  ])('a change is refused with "%s"', (reason, roster, change) => {
    expect(() => afterChanges(roster, change)).toThrow(reason);
  });

  test.each([
    ['Name that many.', TWO_CELLS],
    ['Name that many, or leave out --cells.', withoutCells('aaa')],
  ])('a wrong count gets the advice "%s"', (advice, roster) => {
    expect(() => afterChanges(roster, addingCells('n7'))).toThrow(
      expect.objectContaining({ advice: `Nothing was changed. ${advice}` }),
    );
  });

  test('a cluster that shrinks to one cell becomes a cluster without cells', () => {
    expect(afterChanges(TWO_CELLS, removingCell('n5'))).toEqual(withoutCells('aaa'));
    const oneByOne = ['n4', 'n5', 'n6'].map((id) => removing(id));
    expect(afterChanges(TWO_CELLS, ...oneByOne, adding('n4', 'a'))).toEqual(withoutCells('aaaa'));
  });
});

describe('the preview of a change', () => {
  test('advises --cells to a cluster with cells that grows without it', () => {
    const change = adding('n7 n8 n9', 'a');
    const [warning] = listCellWarnings(TWO_CELLS, afterChanges(TWO_CELLS, change), change);
    expect(warning).toContain('`kvctl cluster add --cells NODE...` instead');
    expect(warning).not.toContain('Remove');
  });

  test.each([
    // Each row: a part of the warning, the change, and the changes that the warning advises.
    ['n1 would hold 256 of 256', removing('n6'), [addingCells('n7/a')]],
    ['No cell includes n7', adding('n7', 'a'), [removing('n7')]],
    ['not spread evenly over the zones', moving('n1', 'b'), [moving('n4', 'b')]],
    ['and n3, n6 none', replicating(2), [removing('n3'), removing('n6')]],
    ['n1, n4 would hold 256', replicating(4), [addingCells('n7/a n8/a')]],
  ])(
    'warns that "%s", and following its advice makes the cells whole again',
    (text, change, remedies) => {
      const broken = afterChanges(TWO_CELLS, change);
      expect(listCellWarnings(TWO_CELLS, broken, change)).toEqual([expect.stringContaining(text)]);
      const repaired = afterChanges(broken, ...remedies);
      expect(listCellWarnings(broken, repaired, change)).toEqual([]);
      expect(isWhole(repaired)).toBe(true);
    },
  );

  test.each([
    { zones: 'aaa', ids: 'n4 n5 n6', suggestions: 1 },
    { zones: 'aaa', ids: 'n4', suggestions: 0 },
    { zones: 'abc', ids: 'n4 n5 n6', suggestions: 0 },
    { zones: 'a', ids: 'n2 n3', suggestions: 0 },
    { zones: 'aaaaaa', ids: 'n7 n8 n9', suggestions: 0 },
  ])(
    'suggests --cells only if that would form cells, when $ids join the zones $zones',
    ({ zones, ids, suggestions }) => {
      const change = adding(ids, 'a');
      expect(
        suggestCells(withoutCells(zones), afterChanges(withoutCells(zones), change), change),
      ).toHaveLength(suggestions);
    },
  );
});

test('any sequence of changes keeps the cells whole, or warns first', () => {
  const id = fc.integer({ min: 1, max: 12 }).map((number) => `n${number}`);
  const zone = fc.constantFrom('a', 'b', 'c');
  const anyChange = fc.oneof(
    fc.tuple(id, zone).map((node) => addingCells(node.join('/'))),
    fc.tuple(id, fc.constantFrom('aaa', 'abc')).map(([name, zones]) =>
      addingCells(
        nodesIn(zones)
          .map((node) => `${name}${node.id}/${node.zone}`)
          .join(' '),
      ),
    ),
    fc.tuple(id, zone).map((args) => adding(...args)),
    fc.tuple(id, zone).map((args) => moving(...args)),
    fc.tuple(id, id).map((args) => replacing(...args)),
    id.map((one) => removing(one)),
    id.map((one) => removingCell(one)),
    fc.integer({ min: 2, max: 4 }).map((factor) => replicating(factor)),
    fc.tuple(id, id).map((lost): MemberChange => ({ kind: 'rescue', lost, absent: [] })),
  );
  const first = fc.constantFrom(withoutCells('abc'), TWO_CELLS, inCells('abcabcabc'));
  fc.assert(
    fc.property(first, fc.array(anyChange, { minLength: 6 }), (roster, changes) => {
      changes.reduce(expectWholeOrWarned, roster);
    }),
    { seed: 1, numRuns: 60 },
  );
});

/**
 * Applies a change, and checks that it gets a warning exactly if it leaves uneven cells. Returns
 * the new membership, or the old one if the change is refused.
 */
function expectWholeOrWarned(from: Roster, change: MemberChange): Roster {
  // A node rejects an unknown member before it plans.
  if ('id' in change && !idsOf(from.members).includes(change.id)) return from;
  let to: Roster;
  try {
    to = afterChanges(from, change);
  } catch (error) {
    if (error instanceof KvError && error.code !== 'INTERNAL') return from;
    throw error;
  }
  expect(includesChange(createInitialList(to), change)).toBe(true);
  if (to.members.length <= to.replication || !to.members.some(cellOf)) return to;
  const holders = new Set(computeReplicas(to).flatMap(idsOf));
  const sizes = listCells(to.members).map(({ members }) => members.length);
  const isEven =
    isWhole(to) &&
    holders.size === to.members.length &&
    sizes.every((size) => size === to.replication);
  expect(listCellWarnings(from, to, change)).toHaveLength(isEven ? 0 : 1);
  if (to !== from && change.kind === 'add' && change.cells && isWhole(from)) {
    // Data moves only to the new nodes.
    const former = computeReplicas(from).map(idsOf);
    const gainers = computeReplicas(to).flatMap((set, at) =>
      idsOf(set).filter((one) => !former[at]?.includes(one)),
    );
    expect(gainers.filter((one) => idsOf(from.members).includes(one))).toEqual([]);
  }
  return to;
}

/**
 * Returns two percentages: how many pairs of nodes cause a loss of quorum if both fail, and how
 * many keys such a failure affects on average.
 */
function measureDoubleFailures(roster: Roster): { pairs: number; keys: number } {
  const ids = idsOf(roster.members);
  const sets = computeReplicas(roster).map(idsOf);
  const shares = ids.flatMap((a, at) =>
    ids
      .slice(at + 1)
      .map((b) => sets.filter((set) => set.includes(a) && set.includes(b)).length / PARTITIONS),
  );
  const losses = shares.filter((share) => share > 0);
  return {
    pairs: Math.round(100 * (losses.length / shares.length)),
    keys: Math.round(100 * (losses.reduce((a, b) => a + b) / losses.length)),
  };
}

test.each([
  { nodes: 6, without: { pairs: 80, keys: 25 }, withCells: { pairs: 40, keys: 50 } },
  { nodes: 9, without: { pairs: 75, keys: 11 }, withCells: { pairs: 25, keys: 33 } },
  { nodes: 12, without: { pairs: 73, keys: 6 }, withCells: { pairs: 18, keys: 25 } },
])(
  'two failures among $nodes nodes have the effects that the manual states',
  ({ nodes, without, withCells }) => {
    const zones = 'abc'.repeat(nodes / 3);
    expect([withoutCells(zones), inCells(zones)].map(measureDoubleFailures)).toEqual([
      without,
      withCells,
    ]);
  },
);

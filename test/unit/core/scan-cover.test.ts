// A cover has one *part* for each node that it reads from. `assigned[partition]` lists the parts
// that serve a partition. The first returns full records, and the others only headers.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { hasPartition } from '../../../src/core/cluster/partition-set.js';
import { createPlacement, PARTITIONS } from '../../../src/core/cluster/placement.js';
import {
  coverPartitions,
  type CoverPart,
  type ScanCover,
  type UncoveredPartition,
} from '../../../src/core/scans/scan-cover.js';
import { countSlots } from '../../../src/core/quorums/slots.js';

/**
 * A cluster to scan. `needed` replicas of each partition must be read. `down` and `self`, the
 * coordinator, are member indexes, and `self` is -1 if the coordinator is not a member.
 */
interface Setting {
  readonly nodes: number;
  readonly replicas: number;
  readonly needed: number;
  readonly down: readonly number[];
  readonly self: number;
}

const settings: fc.Arbitrary<Setting> = fc.integer({ min: 1, max: 9 }).chain((nodes) =>
  fc.record({
    nodes: fc.constant(nodes),
    replicas: fc.integer({ min: 1, max: Math.min(nodes, 5) }),
    needed: fc.integer({ min: 1, max: 3 }),
    down: fc.uniqueArray(fc.nat(nodes - 1), { maxLength: 3 }),
    self: fc.integer({ min: -1, max: nodes - 1 }),
  }),
);

function coverOf(setting: Setting): {
  readonly cover: ScanCover | UncoveredPartition;
  readonly reachable: readonly (readonly number[])[];
} {
  const members = Array.from({ length: setting.nodes }, (_, i) => ({
    id: `n${i}`,
    address: `n${i}:1`,
    zone: `z${i % 3}`,
  }));
  const { preference } = createPlacement(members, setting.replicas);
  const reachable = preference.map((list) =>
    list.filter((member) => !setting.down.includes(member)),
  );
  const needed = preference.map(() => setting.needed);
  // The order in which ties between members are broken.
  const rank = members.map((_, member) => member);
  const self = setting.down.includes(setting.self) ? -1 : setting.self;
  return {
    cover: coverPartitions(reachable, needed, rank, self, /* keyGroups */ false),
    reachable,
  };
}

test('a cover reads each partition from exactly as many of its replicas as the level needs', () => {
  fc.assert(
    fc.property(settings, (setting) => {
      const { cover, reachable } = coverOf(setting);
      if (cover.kind === 'uncovered') {
        expect(reachable[cover.partition]?.length).toBeLessThan(setting.needed);
        return;
      }
      const wrong = reachable.flatMap((list, partition) => {
        const partIndexes = [...cover.parts.keys()];
        const holders = partIndexes.filter((partIndex) =>
          hasPartition((cover.parts[partIndex] as CoverPart).partitions, partition),
        );
        const fullRecordParts = partIndexes.filter((partIndex) =>
          hasPartition((cover.parts[partIndex] as CoverPart).fullRecordPartitions, partition),
        );
        const assigned = cover.assigned[partition] as readonly number[];
        const isRight =
          holders.length === setting.needed &&
          assigned.length === holders.length &&
          holders.every((partIndex) => assigned.includes(partIndex)) &&
          holders.every((partIndex) => list.includes(cover.parts[partIndex]?.member ?? -1)) &&
          fullRecordParts.length === 1 &&
          fullRecordParts[0] === assigned[0];
        return isRight ? [] : [partition];
      });
      expect(wrong).toEqual([]);
      const members = cover.parts.map(({ member }) => member);
      expect(new Set(members).size).toBe(members.length);
    }),
    { seed: 9, numRuns: 60 },
  );
});

/** The size of the smallest set of nodes that covers all partitions, found by trying all sets. */
function findSmallestCoverSize(
  reachable: readonly (readonly number[])[],
  needed: number,
  nodes: number,
): number {
  let best = Infinity;
  // Each bit of `chosen` stands for a node, and `countSlots` counts the bits.
  for (let chosen = 0; chosen < 2 ** nodes; chosen++) {
    const size = countSlots(chosen);
    const covers = reachable.every(
      (list) => list.filter((member) => (chosen & (1 << member)) !== 0).length >= needed,
    );
    if (covers) best = Math.min(best, size);
  }
  return best;
}

test('a cover has at most one node more than the smallest possible one, in clusters of up to seven', () => {
  fc.assert(
    fc.property(settings, (setting) => {
      if (setting.nodes > 7) return;
      const { cover, reachable } = coverOf({ ...setting, self: -1 });
      if (cover.kind === 'uncovered') return;
      const smallest = findSmallestCoverSize(reachable, setting.needed, setting.nodes);
      expect(cover.parts.length).toBeLessThanOrEqual(smallest + 1);
    }),
    { seed: 10, numRuns: 60 },
  );
});

test('if every node holds everything, a majority is asked and the coordinator itself returns the records', () => {
  const { cover } = coverOf({ nodes: 3, replicas: 3, needed: 2, down: [], self: 1 });
  if (cover.kind === 'uncovered') throw new Error('uncovered');
  expect(cover.parts.map(({ member }) => member)).toEqual([1, 0]);
  expect(cover.parts[0]?.fullRecordPartitions).toEqual(cover.parts[0]?.partitions);
  expect(cover.isMirrored).toBe(true);
});

function isMirrored(setting: Omit<Setting, 'down'>): boolean {
  const { cover } = coverOf({ ...setting, down: [] });
  return cover.kind === 'cover' && cover.isMirrored;
}

test('a cover is mirrored if all nodes answer for the same partitions and the coordinator returns all records', () => {
  expect(isMirrored({ nodes: 3, replicas: 3, needed: 3, self: 0 })).toBe(true);
  expect(isMirrored({ nodes: 3, replicas: 3, needed: 1, self: 0 })).toBe(true);
  expect(isMirrored({ nodes: 3, replicas: 3, needed: 2, self: -1 })).toBe(false);
  expect(isMirrored({ nodes: 5, replicas: 3, needed: 2, self: 0 })).toBe(false);
});

test('a node that holds nothing is not asked, even if it is the coordinator', () => {
  const reachable = Array.from({ length: PARTITIONS }, () => [1, 2]);
  const needed = reachable.map(() => 1);
  const cover = coverPartitions(
    reachable,
    needed,
    /* rank */ [0, 1, 2],
    /* self */ 0,
    /* keyGroups */ false,
  );
  if (cover.kind === 'uncovered') throw new Error('uncovered');
  expect(cover.parts.map(({ member }) => member)).toEqual([1]);
});

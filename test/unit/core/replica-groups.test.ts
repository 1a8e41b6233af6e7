// A replica group is a set of a node's partitions that have the same other replicas, `others`. A
// starting node has its incarnation stored by some of those, the *recorders*. At its next start it
// asks some, the *witnesses*, to learn whether it has lost data. If so, it rebuilds from *sources*.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { hasPartition } from '../../../src/core/cluster/partition-set.js';
import { createPlacement, PARTITIONS } from '../../../src/core/cluster/placement.js';
import {
  recordersNeeded,
  canRebuildFrom,
  buildReplicaGroups,
  witnessesNeeded,
  type ReplicaGroup,
} from '../../../src/core/cluster/replica-groups.js';
import { allowSlowTests } from './slow-tests.js';

allowSlowTests();

const clusters = fc
  .record({
    size: fc.integer({ min: 1, max: 9 }),
    replication: fc.integer({ min: 1, max: 5 }),
    zones: fc.integer({ min: 1, max: 4 }),
  })
  .map(({ size, replication, zones }) => ({
    replication,
    members: Array.from({ length: size }, (_, i) => ({
      id: `n${i}`,
      address: `n${i}:1`,
      zone: `z${i % zones}`,
    })),
  }));

const SEEDED = { seed: 6, numRuns: 60 };

const byName = (a = '', b = ''): number => (a < b ? -1 : 1);

/** All sets of `count` of these ids. */
function subsetsOf(ids: readonly string[], count: number): Set<string>[] {
  if (count === 0) return [new Set()];
  const [first, ...rest] = ids;
  if (first === undefined) return [];
  return [
    ...subsetsOf(rest, count - 1).map((chosen) => chosen.add(first)),
    ...subsetsOf(rest, count),
  ];
}

function overlap(a: ReadonlySet<string>, b: ReadonlySet<string>): boolean {
  return [...a].some((id) => b.has(id));
}

describe('the groups of a node', () => {
  test('contain each partition of the node once, with its other replicas', () => {
    fc.assert(
      fc.property(clusters, ({ members, replication }) => {
        const placement = createPlacement(members, replication);
        const groups = buildReplicaGroups(placement, 'n0');
        for (let partition = 0; partition < PARTITIONS; partition++) {
          const ids = placement.preference[partition]?.map((at) => placement.members[at]?.id) ?? [];
          const covering = groups.filter(({ partitions }) => hasPartition(partitions, partition));
          expect(covering).toHaveLength(ids.includes('n0') ? 1 : 0);
          if (covering[0] !== undefined) {
            expect(covering[0].others).toEqual(ids.filter((id) => id !== 'n0').toSorted(byName));
          }
        }
      }),
      SEEDED,
    );
  });

  test('need witnesses that overlap all recorders, and sources that overlap all write quorums', () => {
    fc.assert(
      fc.property(clusters, ({ members, replication }) => {
        const placement = createPlacement(members, replication);
        for (const group of buildReplicaGroups(placement, 'n0')) checkQuorums(group);
      }),
      SEEDED,
    );
  });
});

function checkQuorums(group: ReplicaGroup): void {
  const { others, zoneOthers } = group;
  // The replicas are the others and the node itself. A quorum with the node has `majority - 1`
  // others.
  const majority = ((others.length + 1) >> 1) + 1;
  const recorders = subsetsOf(others, recordersNeeded(group));
  // At least one of the others that are asked has recorded the old incarnation.
  if (recordersNeeded(group) > 0) {
    for (const witnesses of subsetsOf(others, witnessesNeeded(group))) {
      expect(recorders.every((recorded) => overlap(recorded, witnesses))).toBe(true);
    }
  }
  // If the node was part of a quorum for a write, at least one source has that write. This also
  // holds for quorums of a zone.
  const zoneMajority = ((zoneOthers.length + 1) >> 1) + 1;
  for (let count = 0; count <= others.length; count++) {
    for (const sources of subsetsOf(others, count)) {
      if (!canRebuildFrom(group, sources)) continue;
      expect(
        subsetsOf(others, majority - 1).every((rest) => rest.size === 0 || overlap(rest, sources)),
      ).toBe(true);
      expect(
        subsetsOf(zoneOthers, zoneMajority - 1).every(
          (rest) => rest.size === 0 || overlap(rest, sources),
        ),
      ).toBe(true);
    }
  }
  expect(canRebuildFrom(group, new Set(others))).toBe(true);
}

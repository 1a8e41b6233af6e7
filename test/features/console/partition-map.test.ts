// The web console compares the digests of each partition's replicas in two successive polls.
// Differing replicas are `changing` while writes in flight can explain that, and `differs` if they
// differed before and one has not changed. `unknown` means that not all replicas could be compared.

import { expect, test } from 'vitest';
import type { ClusterStatus } from '../../../cli/admin/cluster-status.js';
import { comparePartitions } from '../../../cli/ui/partition-map.js';
import { STATUS } from '../../support/fake-node.js';

/** The digest that a node reports for partition 0. Undefined means no response. */
type Held = number | undefined;

function buildStatus(held: readonly Held[]): ClusterStatus {
  const members = held.map((_, at) => ({
    id: `n${at + 1}`,
    address: `n${at + 1}:1`,
    zone: `z${at}`,
  }));
  const nodes = members.map((member, at) => {
    const one = held[at];
    // 8 bytes for each of the 256 partitions.
    const partitionDigests =
      typeof one === 'number' ? Buffer.alloc(2_048).fill(one, 0, 8) : undefined;
    return {
      ...member,
      report:
        one === undefined
          ? undefined
          : { ...STATUS, digest: `${one}`, partitionDigests, peers: [] },
    };
  });
  return { cluster: { members, replicationFactor: 3 }, nodes } as unknown as ClusterStatus;
}

test.each<[string, Held[], Held[], string]>([
  ['all replicas have the same data', [1, 1, 2], [2, 2, 2], 'equal'],
  ['a write has not reached all replicas yet', [1, 1, 1], [2, 2, 1], 'changing'],
  ['all replicas keep changing', [2, 2, 1], [4, 3, 3], 'changing'],
  ['one replica stays behind', [2, 2, 1], [3, 3, 1], 'differs'],
  ['two differ and one does not respond', [2, 1, undefined], [2, 1, undefined], 'differs'],
  ['two agree and one does not respond', [1, 1, 1], [1, 1, undefined], 'unknown'],
])(
  'if %s, so that the digests go from %j to %j, the partition is shown as "%s"',
  (_, before, now, state) => {
    const earlier = { ...buildStatus(before), partitions: comparePartitions(buildStatus(before)) };
    expect(comparePartitions(buildStatus(now), earlier)[0]?.state).toBe(state);
  },
);

test('a write changes the fingerprint of its own partition only', () => {
  // The page reloads a partition's keys when its fingerprint changes.
  const [before, now] = [buildStatus([1, 1, 1]), buildStatus([1, 2, 1])].map((status) =>
    comparePartitions(status),
  );
  expect(
    now?.flatMap(({ fingerprint }, at) => (fingerprint === before?.[at]?.fingerprint ? [] : at)),
  ).toEqual([0]);
});

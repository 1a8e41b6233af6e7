import { expect, test } from 'vitest';
import type { ClusterStatus } from '../../../cli/admin/cluster-status.js';
import { comparePartitions } from '../../../cli/ui/partition-map.js';

/** What a node holds in partition 0: a number, a text if it runs 0.2.0, or nothing if it is silent. */
type Held = number | string | undefined;

function lookAt(held: readonly Held[]): ClusterStatus {
  const members = held.map((_, at) => ({
    id: `n${at + 1}`,
    address: `n${at + 1}:1`,
    zone: `z${at}`,
  }));
  const nodes = members.map((member, at) => {
    const one = held[at];
    const partitionDigests =
      typeof one === 'number' ? Buffer.alloc(2_048).fill(one, 0, 8) : undefined;
    return {
      ...member,
      report: one === undefined ? undefined : { digest: `${one}`, partitionDigests, peers: [] },
    };
  });
  return { cluster: { members, replicationFactor: 3 }, nodes } as unknown as ClusterStatus;
}

test.each<[string, Held[], Held[], string]>([
  ['all hold the same', [1, 1, 2], [2, 2, 2], 'equal'],
  ['a write has not reached all yet', [1, 1, 1], [2, 2, 1], 'changing'],
  ['all take writes all the time', [2, 2, 1], [4, 3, 3], 'changing'],
  ['one stays behind', [2, 2, 1], [3, 3, 1], 'differs'],
  ['two differ and one is silent', [2, 1, undefined], [2, 1, undefined], 'differs'],
  ['two agree and one is silent', [1, 1, 1], [1, 1, undefined], 'unknown'],
  ['nodes of 0.2.0 agree on all data', [1, '1', '1'], [1, '1', '1'], 'equal'],
  ['nodes of 0.2.0 differ somewhere', [1, '1', '2'], [1, '1', '2'], 'unknown'],
])('where %s, from %j to %j, a partition is "%s"', (_, before, now, state) => {
  const earlier = { ...lookAt(before), partitions: comparePartitions(lookAt(before)) };
  expect(comparePartitions(lookAt(now), earlier)[0]?.state).toBe(state);
});

test('a write changes the fingerprint of its own partition only', () => {
  const [before, now] = [lookAt([1, 1, 1]), lookAt([1, 2, 1])].map((look) =>
    comparePartitions(look),
  );
  expect(
    now?.flatMap(({ fingerprint }, at) => (fingerprint === before?.[at]?.fingerprint ? [] : at)),
  ).toEqual([0]);
});

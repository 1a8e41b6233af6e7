import { mapShared, PARTITIONS, type Placement } from '../../core/cluster/placement.js';

/**
 * Returns, for each partition, the order in which the SDK tries its replicas as the coordinator of
 * LINEARIZABLE requests (Paxos rounds). Replicas are given as member indexes.
 *
 * Rounds with the same coordinator share messages and disk syncs. Partitions with the same replica
 * set therefore get the same order, with the least loaded replica first. With 3 members and 3
 * replicas, for example, one member coordinates everything. If there are more members than
 * replicas, a member coordinates only its fair share of partitions, and the set's remaining
 * partitions get a new order.
 *
 * The result depends only on the placement (the members and each partition's replicas). All clients
 * therefore pick the same coordinator for a key, and its rounds do not preempt each other.
 */
export function computeCoordinatorOrder(placement: Placement): Placement['preference'] {
  const { members, replicas: replicationFactor, preference } = placement;
  const fairShare = members.length > replicationFactor ? PARTITIONS / members.length : Infinity;
  // Group the partitions by replica set. `mapShared` is a `map` that converts each distinct list
  // once.
  const partitionsBySet = new Map<string, number[]>();
  const setKeys = mapShared(preference, (list) => list.toSorted((a, b) => a - b).join());
  setKeys.forEach((setKey, partition) =>
    partitionsBySet.set(setKey, [...(partitionsBySet.get(setKey) ?? []), partition]),
  );

  // `assigned` counts the partitions that a member coordinates so far. `expected` is its share of
  // those that have no coordinator yet.
  const loads = members.map((_, index) => ({ index, assigned: 0, expected: 0 }));
  type Load = (typeof loads)[number];
  const loadsOf = (partition: number) => (preference[partition] ?? []).map((i) => loads[i] as Load);
  for (const partition of preference.keys())
    for (const load of loadsOf(partition)) load.expected += 1 / replicationFactor;

  // Assign coordinators greedily, starting with the replica set that has the most partitions.
  const orders = [...preference];
  for (const partitions of [...partitionsBySet.values()].sort((a, b) => b.length - a.length)) {
    const set = loadsOf(partitions[0] as number);
    for (const load of set) load.expected -= partitions.length / replicationFactor;
    const isFull = ({ assigned }: Load): number => Number(assigned >= fairShare);
    let order: number[] | undefined;
    for (const partition of partitions) {
      if (order === undefined || isFull(set[0] as Load)) {
        // Put members below their fair share first, and order by total load within each class.
        set.sort(
          (a, b) => isFull(a) - isFull(b) || a.assigned + a.expected - b.assigned - b.expected,
        );
        order = set.map(({ index }) => index);
      }
      (set[0] as Load).assigned++;
      orders[partition] = order;
    }
  }
  return orders;
}

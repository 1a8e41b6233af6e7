import { mapShared, PARTITIONS, type Placement } from '../../../core/cluster/placement.js';

/**
 * Returns, for each partition, the order in which the SDK tries its replicas as the coordinator of
 * LINEARIZABLE requests (Paxos rounds). Replicas are given as member indexes.
 *
 * Rounds with the same coordinator share messages and disk syncs. Partitions with the same replica
 * set therefore get the same order, with the least loaded replica first:
 *
 * - With 3 members and 3 replicas, there is one replica set, and one member coordinates everything.
 * - With more members than replicas, each member has a *fair share* of the partitions. Once a
 *   coordinator has its share, the rest of the set's partitions get a new order.
 *
 * The result depends only on the placement (the members and each partition's replicas). All clients
 * therefore pick the same coordinator for a key, and its rounds do not preempt each other.
 */
export function computeCoordinatorOrder(placement: Placement): Placement['preference'] {
  // `preference` lists the replicas of each partition.
  const { members, replicas: replicationFactor, preference } = placement;
  const fairShare = members.length > replicationFactor ? PARTITIONS / members.length : Infinity;
  // Group the partitions by replica set. `mapShared` is a `map` that converts each distinct list
  // once.
  const partitionsBySet = new Map<string, number[]>();
  const setKeys = mapShared(preference, (list) => list.toSorted((a, b) => a - b).join());
  setKeys.forEach((setKey, partition) =>
    partitionsBySet.set(setKey, [...(partitionsBySet.get(setKey) ?? []), partition]),
  );

  // Per member: `assigned` counts the partitions that it coordinates so far. `expected` estimates
  // how many more it will get, if each remaining partition is split evenly among its replicas.
  const loads = members.map((_, index) => ({ index, assigned: 0, expected: 0 }));
  type Load = (typeof loads)[number];
  const loadsOf = (partition: number) => (preference[partition] ?? []).map((i) => loads[i] as Load);
  for (const partition of preference.keys())
    for (const load of loadsOf(partition)) load.expected += 1 / replicationFactor;

  // Assign coordinators greedily, starting with the replica set that has the most partitions.
  const orders = [...preference];
  for (const partitions of [...partitionsBySet.values()].sort((a, b) => b.length - a.length)) {
    const replicaLoads = loadsOf(partitions[0] as number);
    // These partitions are about to be assigned, so they no longer count as expected.
    for (const load of replicaLoads) load.expected -= partitions.length / replicationFactor;
    const hasFairShare = ({ assigned }: Load): boolean => assigned >= fairShare;
    let order: number[] | undefined;
    for (const partition of partitions) {
      // Keep the current order until its coordinator, the first replica, has its fair share.
      if (order === undefined || hasFairShare(replicaLoads[0] as Load)) {
        replicaLoads.sort(
          (a, b) =>
            Number(hasFairShare(a)) - Number(hasFairShare(b)) ||
            a.assigned + a.expected - b.assigned - b.expected,
        );
        order = replicaLoads.map(({ index }) => index);
      }
      (replicaLoads[0] as Load).assigned++;
      orders[partition] = order;
    }
  }
  return orders;
}

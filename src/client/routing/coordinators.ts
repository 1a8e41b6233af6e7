import { mapShared, PARTITIONS, type Placement } from '../../core/cluster/placement.js';

/**
 * For each partition, its replicas in the order in which they are asked to coordinate rounds.
 *
 * Rounds that one node coordinates share their messages and syncs. So partitions that have the same
 * replicas get the same order, with the least loaded replica first. In a cluster with more members
 * than replicas, a member that has its even share leaves the rest of the set to another one.
 *
 * The result depends on the placement alone. So all clients agree, and the rounds of a key do not
 * preempt each other.
 */
export function coordinatorsOf(placement: Placement): Placement['preference'] {
  const { members, replicas, preference } = placement;
  const share = members.length > replicas ? PARTITIONS / members.length : Infinity;
  const sets = new Map<string, number[]>();
  const names = mapShared(preference, (list) => list.toSorted((a, b) => a - b).join());
  names.forEach((name, partition) => sets.set(name, [...(sets.get(name) ?? []), partition]));

  // `ahead`: what a member must expect from the partitions that have no coordinator yet.
  const loads = members.map((_, index) => ({ index, given: 0, ahead: 0 }));
  type Load = (typeof loads)[number];
  const loadsOf = (partition: number) => (preference[partition] ?? []).map((i) => loads[i] as Load);
  for (const partition of preference.keys())
    for (const load of loadsOf(partition)) load.ahead += 1 / replicas;

  const orders = [...preference];
  for (const partitions of [...sets.values()].sort((a, b) => b.length - a.length)) {
    const set = loadsOf(partitions[0] as number);
    for (const load of set) load.ahead -= partitions.length / replicas;
    const isFull = ({ given }: Load): number => Number(given >= share);
    let order: number[] | undefined;
    for (const partition of partitions) {
      if (order === undefined || isFull(set[0] as Load)) {
        set.sort((a, b) => isFull(a) - isFull(b) || a.given + a.ahead - b.given - b.ahead);
        order = set.map(({ index }) => index);
      }
      (set[0] as Load).given++;
      orders[partition] = order;
    }
  }
  return orders;
}
